package rest

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/julienschmidt/httprouter"

	"pytasks/fsm"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// maxReusedBuffer is the largest answer buffer that the next request reuses, in bytes.
const maxReusedBuffer = 64 << 10

// Call is the state of one request. Calls are pooled, to reuse the buffer for the answer. The
// buffer for the request's body is not reused, because the queue may need parts of it after the
// request.
type Call struct {
	Server  *Server
	Writer  http.ResponseWriter
	Request *http.Request
	Query   url.Values // nil if there are no query parameters

	Wait        time.Duration // ?wait=; 0 means no waiting
	Consistency Consistency   // ?consistency=
	Exact       bool          // values in the answer keep their tags; see Values

	BodyLimit int64 // the largest body that readBody accepts; 0 means Options.MaxBody
	Reserved  int64 // bytes of Server.largeBodies that the body takes up
	uploading bool  // see BeginUpload

	access.Sender
	Entrance *Entrance // nil unless a light node has passed the request on

	Buf     []byte // the body of the answer
	encoded reply  // see Raw

	route   *Route
	passes  bool // another node answers; see PassOn
	params  httprouter.Params
	cancels []context.CancelFunc // of the contexts from Context
	status  int                  // of the answer; 0 until it is sent
}

func (c *Call) handle(rt *Route) {
	c.route = rt
	err := c.prepare(rt)
	if c.Task.GetProgram() && c.Entrance == nil { // it may wait for its calls in any language, and in any way
		defer c.Server.LendCPUs(c.Request.Context(), c.Task)()
	}
	reads := rt.reads()
	switch {
	case err != nil:
		c.Refuse(err)
	case c.Claims == nil || !reads && !c.Query.Has("wait") || c.guardedUpstream():
		c.respond(rt)
	default:
		g := &guard{ResponseWriter: c.Writer, recheck: c.rechecker(rt.Needs), confirms: !reads}
		g.run(c, rt)
	}
}

// prepare does what all routes have in common before their handler.
func (c *Call) prepare(rt *Route) error {
	if c.Server.Invited {
		return c.prepareAsInvited(rt)
	}
	if p := c.awaitStart(rt); p != nil {
		return p
	}
	c.readValuesHeader()
	if p := c.Authorize(rt.Needs); p != nil {
		return p
	}
	if p := c.checkChange(rt); p != nil {
		return p
	}
	if err := cmp.Or(c.readQuery(rt), c.readCommon()); err != nil {
		return err
	}
	c.passes = c.lostLog()
	if rt.CatchUp && !c.passes && c.Consistency != Stale {
		c.CatchUp()
	}
	return c.confirmCaller(rt)
}

// respond calls the handler of a route, and sends what it returns.
func (c *Call) respond(rt *Route) {
	var v any
	var err error
	switch {
	case c.Server.Invited && rt.Pattern == metricsPath:
		v, err = c.scrapeAsInvited()
	case c.passes:
		v, err = c.PassOn(nil)
	default:
		v, err = c.handleHere(rt)
	}
	a, ready := v.(*reply)
	if err == nil && v != nil && !ready {
		var text []byte
		text, err = json.Marshal(v)
		a = c.JSON(http.StatusOK, append(c.Buf[:0], text...))
	}
	switch {
	case err != nil && c.Began():
		panic(http.ErrAbortHandler) // closes the connection, so that the client does not mistake a part for the whole
	case err != nil:
		c.Refuse(err)
	case a != nil:
		c.send(a)
	}
	if c.uploading && c.Entrance == nil { // a light node stops sending, and discards the rest itself
		c.discardUpload()
	}
}

// Param returns a parameter in the path.
func (c *Call) Param(name string) string { return c.params.ByName(name) }

// Began reports whether the status of the answer was sent.
func (c *Call) Began() bool { return c.status != 0 }

// catchUpTimeout is how long a node tries to catch up before it answers with the data that it has.
const catchUpTimeout = time.Second

// CatchUp waits until this node has every change that any node confirmed before this request.
func (c *Call) CatchUp() {
	ctx, cancel := context.WithTimeout(c.Request.Context(), catchUpTimeout)
	defer cancel()
	if c.Server.CatchUp(ctx) != nil {
		c.Writer.Header()[wire.StaleHeader] = []string{"true"}
	}
}

// Context returns the context for a request to the leader. It ends after Options.WriteTimeout, or with
// the request.
func (c *Call) Context() context.Context {
	ctx, cancel := c.ContextFor(0)
	c.cancels = append(c.cancels, cancel)
	return ctx
}

// WriteContext is Context for a command, which the audit log attributes to the caller.
func (c *Call) WriteContext() context.Context { return c.WithActor(c.Context()) }

// ContextFor is Context with enough extra time to transfer a number of bytes. The caller cancels it.
func (c *Call) ContextFor(bytes int64) (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.Request.Context(), c.Server.WriteTimeout+time.Duration(bytes>>20)*time.Second/4)
}

// ExtendDeadline lets a slow request exceed the server's write timeout. work is how long the
// handler may take. After that, the client has a minute to read the answer.
func (c *Call) ExtendDeadline(work time.Duration) {
	// An error means that the connection supports no deadlines, or has closed.
	_ = http.NewResponseController(c.Writer).SetWriteDeadline(time.Now().Add(work + time.Minute))
}

// Header, WriteHeader and Write make a call an http.ResponseWriter, for handlers that write the
// answer themselves.
func (c *Call) Header() http.Header { return c.Writer.Header() }

// WriteHeader sends the status and the headers.
func (c *Call) WriteHeader(status int) {
	c.status = cmp.Or(c.status, status)
	c.Writer.WriteHeader(status)
}

// Write sends a part of the body.
func (c *Call) Write(b []byte) (int, error) {
	c.status = cmp.Or(c.status, http.StatusOK)
	return c.Writer.Write(b)
}

// Header values that many answers share, so that setting one does not allocate.
var (
	TypeJSON   = []string{"application/json"}
	TypeText   = []string{"text/plain; charset=utf-8"}
	TypeHTML   = []string{"text/html; charset=utf-8"}
	TypeBinary = []string{"application/octet-stream"}
	TypeLines  = []string{"application/x-ndjson"}
	TypeEvents = []string{"text/event-stream"}
	NoSniff    = []string{"nosniff"}
)

// reply is an answer whose body a handler has already encoded.
type reply struct {
	status      int
	contentType []string
	body        []byte
}

// Raw returns an answer with a body of any type.
func (c *Call) Raw(status int, contentType []string, body []byte) *reply {
	c.encoded = reply{status, contentType, body}
	return &c.encoded
}

// JSON returns an answer with a JSON text. If text was appended to c.Buf, later requests reuse its memory.
func (c *Call) JSON(status int, text []byte) *reply {
	c.Buf = append(text, '\n')
	return c.Raw(status, TypeJSON, c.Buf)
}

func (c *Call) send(a *reply) {
	if len(a.body) > 2000 { // for smaller ones, net/http sets the length at less cost
		c.Writer.Header()["Content-Length"] = []string{strconv.Itoa(len(a.body))}
	}
	c.BeginAnswer(a.status, a.contentType)
	c.Writer.Write(a.body) // an error means that the client has gone
}

// BeginAnswer sends the status and the headers.
func (c *Call) BeginAnswer(status int, contentType []string) {
	h := c.Writer.Header()
	h["Content-Type"] = contentType
	h["X-Content-Type-Options"] = NoSniff
	if rt := c.route; rt != nil && rt.reads() && c.Server.Leader != nil && strings.HasPrefix(rt.Pattern, "/task") {
		if _, known := c.Server.Leader(); !known { // other nodes may have deleted a task, and given its id to another one
			h[wire.StaleHeader] = []string{"true"}
		}
	}
	c.WriteHeader(status)
}

// NotNil returns an empty list for nil.
func NotNil[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}

// AppendWarnings adds the warnings to the JSON object at the end of b.
func (c *Call) AppendWarnings(b []byte) []byte {
	if c.Warnings == nil {
		return b
	}
	b = append(b[:len(b)-1], `,"warnings":`...)
	return append(jsonbuf.Strings(b, c.Warnings), '}')
}

// awaitStart holds back changes and streams of events until the node has caught up once. Before that, its state
// can be of any age, or empty. It would queue tasks for an old release or level, and refuse for good a repeated
// request that the cluster has accepted.
func (c *Call) awaitStart(rt *Route) *problem.Problem {
	s := c.Server
	if s.Started == nil || s.started.Load() || !rt.needsStart() {
		return nil
	}
	if !s.Started() && s.CatchUp(c.Context()) != nil {
		return problem.New(wire.CodeNoLeader, "This node has not caught up with a leader since it started. "+
			"Nothing was queued or changed; try again. If this lasts, `pytasks cluster status` says what to do.")
	}
	s.started.Store(true)
	return nil
}

// needsStart reports whether the route writes to the log, or follows it.
func (rt *Route) needsStart() bool {
	return rt.FollowsLog || !rt.reads() && slices.Contains(rt.AllErrors(), wire.CodeUnknown)
}

// This section decides whether arguments and results have tags; see wire.ValuesHeader.

var valuesExact = []string{wire.ValuesExact}

// readValuesHeader sets SendsTags and Exact.
func (c *Call) readValuesHeader() {
	header := c.Request.Header[wire.ValuesHeader]
	c.SendsTags = len(header) == 1 && strings.EqualFold(header[0], wire.ValuesExact)
	c.allowTags(c.Server.Level == nil || c.Server.Level() >= fsm.Level3)
}

// allowTags sets Exact if the caller wants that, and the cluster has level 3. A value with tags proves that it
// has, even if this node is behind and got the value from the leader.
func (c *Call) allowTags(hasLevel3 bool) {
	if hasLevel3 && c.SendsTags && !c.Exact {
		c.Exact = true
		c.Writer.Header()[wire.ValuesHeader] = valuesExact
	}
}

// Values returns stored arguments, a result or an item as the caller wants them. tagged says how they are stored:
// tasks from before cluster level 3 have plain JSON.
func (c *Call) Values(stored []byte, tagged bool) []byte {
	c.allowTags(tagged)
	switch {
	case tagged == c.Exact:
		return stored
	case tagged:
		return rawjson.Plain(stored)
	}
	return rawjson.Escape(stored)
}

// ValuesReader is Values for a large text. changed is false if the text keeps its length for sure.
func (c *Call) ValuesReader(stored io.Reader, tagged bool) (r io.Reader, changed bool, err error) {
	c.allowTags(tagged)
	if tagged == c.Exact {
		return stored, false, nil
	}
	if !tagged {
		return rawjson.EscapeReader(stored), true, nil
	}
	if file, ok := stored.(io.ReadSeeker); ok { // most results have no tags, and clients like to know the length
		found, err := rawjson.ReaderHasTags(file)
		if err == nil {
			_, err = file.Seek(0, io.SeekStart)
		}
		if err != nil || !found {
			return stored, false, err
		}
	}
	return rawjson.PlainReader(stored), true, nil
}

// maxTagDepth is how many times deeper than its plain view a text with tags may be nested.
const maxTagDepth = 4

// tooDeep reports whether a request is nested more than depth levels deep, apart from its tags.
func (c *Call) tooDeep(text []byte, depth int) bool {
	nested := rawjson.Depth(text)
	return nested > depth && (!c.SendsTags || nested > maxTagDepth*depth || rawjson.Depth(rawjson.Plain(text)) > depth)
}

// fixedMessages replace the texts of errors with these codes.
var fixedMessages = map[string]string{
	wire.CodeNameReserved: "This name is reserved for a removed user, whose tasks remain. Choose another name. " +
		"To add the same person again, run `pytasks user add NAME --restore`, or send `\"restore\": true`.",
	wire.CodeInternal: "Internal Server Error",
	wire.CodeNoPack:   "The pack changed during this request. Nothing was queued; try again.",
	wire.CodeNoLeader: "The cluster has no leader right now. Nothing was queued or changed; try again. " +
		"If this lasts, `pytasks cluster status` says what to do.",
	wire.CodeTimeout: "The cluster did not answer in time. Try again.",
	wire.CodeUnknown: problem.MaybeDone +
		"Check with GET /task/<id>, or send the request again with the same id or Idempotency-Key.",
}

// Refuse answers with an error. If it is not a *problem, it is that of a failed read.
func (c *Call) Refuse(err error) {
	p, ok := err.(*problem.Problem)
	if !ok {
		p = &problem.Problem{Err: err}
	}
	if errors.Is(p.Err, fsm.ErrRevoked) {
		p = c.explainRevoked()
	}
	body := wire.Error{Message: p.Message, Code: p.Code, Detail: p.Detail, Status: p.Status}
	if p.Err != nil {
		body.Code, body.Message = c.explainError(p)
	}
	if len(p.IDs) == 1 {
		body.ID = p.IDs[0]
	} else {
		body.IDs = p.IDs
	}
	switch {
	case p.Faults != nil:
		body.Errors = p.Faults
	case p.PartFaults != nil:
		body.Errors = p.PartFaults
	case p.Field != "":
		body.Errors = map[string]string{p.Field: p.Text}
	}
	if p.Challenge != "" {
		c.Writer.Header()["Www-Authenticate"] = []string{p.Challenge}
	}
	a, _ := wire.LookupError(body.Code)
	if a.Retry && c.Writer.Header()["Retry-After"] == nil {
		c.retryAfter(1)
	}
	body.RequestID = c.RequestID()
	// Not json.Marshal, because messages have parts such as <id>.
	text, _ := rawjson.Append(nil, body) // cannot fail for these types
	c.send(&reply{a.Status, TypeJSON, append(text, '\n')})
}

// explainError returns the code and the message for a problem that has an error of this node.
func (c *Call) explainError(p *problem.Problem) (code, message string) {
	code = problem.ForCallers(cmp.Or(p.Code, problem.CodeOf(p.Err)))
	if p.Code == "" && code == wire.CodeUnknown { // the connection to the leader broke, but repeating a read is safe
		code = wire.CodeTimeout
	}
	// An unknown code is a bug in this program: the answer is a 500, and the log has the details.
	if _, known := wire.LookupError(code); !known || code == wire.CodeInternal {
		c.Server.Logger.Error("request failed",
			"method", c.Request.Method, "path", c.Request.URL.Path, "request", c.RequestID(), "err", p.Err)
		code = wire.CodeInternal
	}
	switch {
	case fixedMessages[code] != "":
		return code, fixedMessages[code]
	case problem.TextOf(p.Err) == fsm.ErrQueueFull.Error(): // a leader of an earlier release gives no reason
		return code, "The queue is full. Try again later."
	}
	return code, problem.TextOf(p.Err)
}

// retryAfter tells the client to wait for some seconds before it tries again.
func (c *Call) retryAfter(seconds int) {
	c.Writer.Header()["Retry-After"] = []string{strconv.Itoa(seconds)}
}

// maxRequestID is the longest request id that a client can choose.
const maxRequestID = 64

// RequestID returns the id of the request: the X-Request-Id that the client or a proxy sent, or a
// new one. The answer has the same header.
func (c *Call) RequestID() string {
	h := c.Writer.Header()
	if id := h["X-Request-Id"]; len(id) == 1 {
		return id[0]
	}
	id := c.Request.Header.Get("X-Request-Id")
	if len(id) > maxRequestID || !admit.ValidID(id) {
		id = rand.Text()
	}
	h["X-Request-Id"] = []string{id}
	return id
}

var ErrNoPath = problem.New(wire.CodeNoPath,
	"There is nothing at this path. GET /docs shows the documentation of the API.")

var errWrongMethod = problem.New(wire.CodeMethod, "The method is not allowed for the requested URL.")

// FailFind returns the error for a failed read of one record. notFound is the answer if there is no such record.
func (c *Call) FailFind(err error, notFound *problem.Problem) error {
	switch {
	case problem.CodeOf(err) != wire.CodeNotFound:
		return err
	case c.TokenProblem != nil: // with a valid token, the caller might see the record
		return c.TokenProblem
	default:
		return notFound
	}
}

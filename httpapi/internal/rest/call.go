package rest

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/julienschmidt/httprouter"

	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/wire"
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
	if p := c.readQuery(rt); p != nil {
		return p
	}
	if p := c.readCommon(); p != nil {
		return p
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
	if c.passes {
		v, err = c.PassOn(nil)
	} else {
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
	if c.status == 0 {
		c.status = status
	}
	c.Writer.WriteHeader(status)
}

// Write sends a part of the body.
func (c *Call) Write(b []byte) (int, error) {
	if c.status == 0 {
		c.status = http.StatusOK
	}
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

package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/julienschmidt/httprouter"

	"pytasks/fsm"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
)

const (
	// maxReusedBuffer is the largest answer buffer that the next request reuses, in bytes.
	maxReusedBuffer = 64 << 10
	// maxWait is the longest ?wait=.
	maxWait = 10 * time.Minute
)

// call is the state of one request. Calls are pooled, to reuse the buffer for the answer. The
// buffer for the request's body is not reused, because the queue may need parts of it after the
// request.
type call struct {
	api    *api
	w      http.ResponseWriter
	r      *http.Request
	params httprouter.Params
	query  url.Values // nil if there are no query parameters

	bodyLimit int64 // the largest body that readBody accepts; 0 means api.MaxBody
	reserved  int64 // bytes of api.largeBodies that the body takes up
	uploading bool  // see beginUpload

	submitter

	buf       []byte // the body of the answer
	encoded   reply  // see json
	workflows map[fsm.Key]*fsm.Workflow
	gaps      []gap
	status    int // of the answer; 0 until it is sent
}

// serve returns the router's handler for a route.
func (a *api) serve(rt *route, m *routeMetrics) httprouter.Handle {
	return func(w http.ResponseWriter, r *http.Request, ps httprouter.Params) {
		start := a.Now()
		c := a.calls.Get().(*call)
		c.w, c.r, c.params = w, r, ps
		finished := false
		defer func() {
			if !finished { // the handler panicked, so the call does not go back to the pool
				c.releaseBody()
				m.done(http.StatusInternalServerError, a.Now().Sub(start))
			}
		}()
		c.handle(rt)
		finished = true
		c.releaseBody()
		m.done(c.status, a.Now().Sub(start))
		buf := c.buf[:0]
		if cap(buf) > maxReusedBuffer {
			buf = nil
		}
		*c = call{api: a, submitter: submitter{rules: &a.rules}, buf: buf}
		a.calls.Put(c)
	}
}

func (c *call) handle(rt *route) {
	err := c.prepare(rt)
	reads := rt.method == http.MethodGet || rt.reads
	switch {
	case err != nil:
		c.refuse(err)
	case c.claims == nil || !reads && !c.query.Has("wait"):
		c.respond(rt)
	default:
		g := &guard{ResponseWriter: c.w, recheck: c.rechecker(rt.needs), confirms: !reads}
		g.run(c, rt)
	}
}

// prepare does what all routes have in common before their handler.
func (c *call) prepare(rt *route) error {
	if p := c.authorize(rt.needs); p != nil {
		return p
	}
	if p := c.readQuery(rt); p != nil {
		return p
	}
	if !rt.catchUp {
		return nil
	}
	consistency, err := parseConsistency(c.query)
	if err == nil && consistency != Stale {
		c.catchUp()
	}
	return err
}

// respond calls the handler of a route, and sends what it returns.
func (c *call) respond(rt *route) {
	v, err := rt.handle(c)
	a, ready := v.(*reply)
	if err == nil && v != nil && !ready {
		var text []byte
		text, err = json.Marshal(v)
		a = c.json(http.StatusOK, append(c.buf[:0], text...))
	}
	switch {
	case err != nil && c.began():
		panic(http.ErrAbortHandler) // closes the connection, so that the client does not mistake a part for the whole
	case err != nil:
		c.refuse(err)
	case a != nil:
		c.send(a)
	}
	if c.uploading {
		c.discardUpload()
	}
}

// began reports whether the status of the answer was sent.
func (c *call) began() bool { return c.status != 0 }

const (
	// StaleHeader marks answers that may be out of date because the node could not reach a majority
	// of the cluster.
	StaleHeader = wire.StaleHeader
	// catchUpTimeout is how long a node tries to catch up before it answers with the data that it
	// has.
	catchUpTimeout = time.Second
)

// catchUp waits until this node has every change that any node confirmed before this request.
func (c *call) catchUp() {
	ctx, cancel := context.WithTimeout(c.r.Context(), catchUpTimeout)
	defer cancel()
	if c.api.Cluster.CatchUp(ctx) != nil {
		c.w.Header()[StaleHeader] = []string{"true"}
	}
}

// context returns the context for a request to the leader. It ends after api.WriteTimeout.
func (c *call) context() (context.Context, context.CancelFunc) { return c.contextFor(0) }

// contextFor is context with enough extra time to transfer a number of bytes.
func (c *call) contextFor(bytes int64) (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.r.Context(), c.api.WriteTimeout+time.Duration(bytes>>20)*time.Second/4)
}

// serveUnrouted is serve for requests that match no route.
func (a *api) serveUnrouted(err error, m *routeMetrics) http.Handler {
	handle := a.serve(&route{needs: public, handle: func(*call) (any, error) { return nil, err }}, m)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, nil) })
}

// handlePanic answers a request whose handler panicked.
func (a *api) handlePanic(w http.ResponseWriter, r *http.Request, v any) {
	if v == http.ErrAbortHandler {
		panic(v) // asks net/http to close the connection
	}
	c := &call{api: a, w: w, r: r}
	a.Logger.Error("request handler panicked",
		"method", r.Method, "path", r.URL.Path, "request", c.requestID(), "panic", v, "stack", string(debug.Stack()))
	c.refuse(&problem{code: wire.CodeInternal, message: "Internal Server Error"})
}

// extendDeadline lets a slow request exceed the server's write timeout. work is how long the
// handler may take. After that, the client has a minute to read the answer.
func (c *call) extendDeadline(work time.Duration) {
	// An error means that the connection supports no deadlines, or has closed.
	_ = http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(work + time.Minute))
}

// cacheBuster is the query parameter that browser libraries add to avoid caches. It is ignored.
const cacheBuster = "_"

// readQuery reads the query parameters and refuses unknown ones, because a filter with a typo would
// match everything. Public routes have no parameters, and ignore those that health checks and
// browsers add.
func (c *call) readQuery(rt *route) *problem {
	if c.r.URL.RawQuery == "" || rt.needs == public {
		return nil
	}
	bad := func(format string, args ...any) *problem {
		return &problem{code: wire.CodeBadRequest, message: fmt.Sprintf(format, args...)}
	}
	query, err := url.ParseQuery(c.r.URL.RawQuery)
	if err != nil {
		return bad("cannot read the query parameters: %v", err)
	}
	delete(query, cacheBuster)
	for name, values := range query {
		i := slices.IndexFunc(rt.params, func(p openapi.Param) bool {
			return p.In == openapi.InQuery && p.Name == name
		})
		switch {
		case i < 0:
			return bad("unknown query parameter %.80q: %s", name, rt.queryParams())
		case len(values) > 1 && !rt.params[i].Many:
			return bad("the query parameter %s is given more than once", name)
		}
	}
	c.query = query
	return nil
}

// queryParams lists the query parameters of a route, for an error message.
func (rt *route) queryParams() string {
	var names []string
	for _, p := range rt.params {
		if p.In == openapi.InQuery {
			names = append(names, p.Name)
		}
	}
	name := rt.method + " " + openAPIPath(rt.pattern)
	if names == nil {
		return name + " takes none"
	}
	return name + " takes " + strings.Join(names, ", ")
}

// parseWait reads ?wait=, the longest time to wait for the task to finish. 0 means no waiting.
func parseWait(q url.Values) (time.Duration, error) {
	text := q.Get("wait")
	if text == "" {
		return 0, nil
	}
	d, ok := parseDuration(text)
	if !ok || d < 0 || d > maxWait {
		return 0, badRequest("wait must be a time from 0 to 10m, such as 10s or 1.5 (seconds)")
	}
	return d, nil
}

// parseConsistency reads ?consistency=.
func parseConsistency(q url.Values) (Consistency, error) {
	switch v := Consistency(q.Get("consistency")); v {
	case "":
		return Default, nil
	case Default, Stale, Linearizable:
		return v, nil
	}
	return "", badRequest("consistency must be default, stale or linearizable")
}

// queryFlag reads a query parameter that is true or false; it is false if absent.
func (c *call) queryFlag(name string) (bool, error) {
	value, err := forms.Bool(cmp.Or(c.query.Get(name), "false"))
	if err != nil {
		return false, badRequest(name + " must be true or false")
	}
	return value, nil
}

// Header, WriteHeader and Write make a call an http.ResponseWriter, for handlers that write the
// answer themselves.
func (c *call) Header() http.Header { return c.w.Header() }

// WriteHeader sends the status and the headers.
func (c *call) WriteHeader(status int) {
	if c.status == 0 {
		c.status = status
	}
	c.w.WriteHeader(status)
}

// Write sends a part of the body.
func (c *call) Write(b []byte) (int, error) {
	if c.status == 0 {
		c.status = http.StatusOK
	}
	return c.w.Write(b)
}

// Header values that many answers share, so that setting one does not allocate.
var (
	typeJSON   = []string{"application/json"}
	typeText   = []string{"text/plain; charset=utf-8"}
	typeHTML   = []string{"text/html; charset=utf-8"}
	typeBinary = []string{"application/octet-stream"}
	typeLines  = []string{"application/x-ndjson"}
	typeEvents = []string{"text/event-stream"}
	noSniff    = []string{"nosniff"}
)

// reply is an answer whose body a handler has already encoded.
type reply struct {
	status      int
	contentType []string
	body        []byte
}

// json returns an answer with a JSON text. If text was appended to c.buf, later requests reuse its memory.
func (c *call) json(status int, text []byte) *reply {
	c.buf = append(text, '\n')
	c.encoded = reply{status, typeJSON, c.buf}
	return &c.encoded
}

func (c *call) send(a *reply) {
	if len(a.body) > 2000 { // for smaller ones, net/http sets the length at less cost
		c.w.Header()["Content-Length"] = []string{strconv.Itoa(len(a.body))}
	}
	c.beginAnswer(a.status, a.contentType)
	c.w.Write(a.body) // an error means that the client has gone
}

// beginAnswer sends the status and the headers.
func (c *call) beginAnswer(status int, contentType []string) {
	h := c.w.Header()
	h["Content-Type"] = contentType
	h["X-Content-Type-Options"] = noSniff
	c.WriteHeader(status)
}

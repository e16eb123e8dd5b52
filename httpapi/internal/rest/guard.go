package rest

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
)

// This file ends requests when their token does. A stream, a wait or a download can last for hours, and
// its caller must get nothing that a new request would not get.
//
// Requests that change something are guarded only while they wait: their callers must learn what has
// happened, even if they have just changed their own password.

// recheckEvery is how often a request that sends nothing checks its token.
const recheckEvery = time.Second

// rechecker returns a function that says why the caller may no longer get the answer to this request,
// or nil if they may. It reads only this node's memory, and is safe to call after the request.
func (c *Call) rechecker(needed Permission) func() *problem.Problem {
	api, caller, claims, task, token := c.Server, c.Caller, c.Claims, c.Task, Bearer(c.Request)
	key, taskOf, anonymous := c.APIKey, c.taskOf(), c.anonymous()
	return func() *problem.Problem {
		var err error
		switch {
		case task != nil:
			if t, _ := taskOf(token); t == nil {
				err = auth.ErrTaskEnded
			}
		case key != nil:
			if api.validKey(api.Users.User(caller.Sub), key.Hash) == nil {
				err = auth.ErrAPIKey
			}
		case caller == access.LocalAdmin:
			err = api.localKeys.Recheck(claims, api.Now())
		default:
			err = api.Keys.Set().Recheck(claims, api.Now())
		}
		if refused, ok := errors.AsType[*auth.Error](err); ok {
			return access.Unauthorized(refused)
		}
		if len(caller.Rights) < 2 { // the token names no user of the cluster: see verify
			return nil
		}
		u := api.Users.User(caller.Sub)
		if u == nil || claims.Epoch != 0 && u.Epoch != claims.Epoch || task != nil && !u.HadEpoch(task.OwnerEpoch) {
			return access.Unauthorized(auth.ErrRevoked)
		}
		now := principal(anonymous, caller.Sub, caller.Rights[0], access.RightsOf(u))
		for _, scope := range []string{string(needed), auth.TasksRead} {
			if caller.May(scope) && !now.May(scope) {
				return problem.Forbidden("The user of this token lost the `" + scope + "` scope during the request.")
			}
		}
		return nil
	}
}

// guard is the http.ResponseWriter of a guarded request. It checks the token before each write.
type guard struct {
	http.ResponseWriter
	recheck func() *problem.Problem
	ctx     context.Context // ends with the request, or soon after the token
	// confirms means that the request has changed something. The first part of its answer always passes,
	// because it has the id of the new task. await keeps results out of it.
	confirms bool

	// lastLine, if the handler sets it, returns the end of a stream of lines that says why it ends.
	lastLine func(*problem.Problem) []byte
	began    bool             // the headers were sent
	written  bool             // a part of the body was sent
	midLine  bool             // the last part did not end with a line break
	refused  *problem.Problem // why a write was refused
}

// run answers a request. If the token ends first, it ends the answer in a way that the client notices.
func (g *guard) run(c *Call, rt *Route) {
	request := c.Request
	ctx, cancel := context.WithCancel(request.Context())
	defer cancel()
	g.ctx = ctx
	watch := time.AfterFunc(recheckEvery, func() { g.watch(ctx, cancel) })
	defer watch.Stop()
	if c.Writer = g; !g.confirms {
		c.Request = request.WithContext(ctx)
	}
	aborted := catchAbort(func() { c.respond(rt) })
	c.Writer, c.Request = g.ResponseWriter, request

	p := g.refused
	if p == nil && ctx.Err() != nil && !g.confirms && (aborted || !g.began || g.lastLine != nil) {
		p = g.recheck()
	}
	switch {
	case p != nil && !g.began:
		for _, name := range []string{"Content-Length", "Content-Disposition", "Content-Range", "Etag", "Retry-After"} {
			c.Writer.Header().Del(name)
		}
		c.status = 0
		c.Refuse(p)
	case p != nil && g.lastLine != nil && !g.midLine:
		_, _ = c.Writer.Write(g.lastLine(p)) // an error means that the client has gone
	case p != nil || aborted:
		panic(http.ErrAbortHandler) // so that the client does not mistake a part for the whole answer
	}
}

// watch calls cancel when the token has ended, and stops when ctx ends. It keeps no goroutine between two
// checks, because each garbage collection would scan the stacks for thousands of streams.
func (g *guard) watch(ctx context.Context, cancel func()) {
	if ctx.Err() != nil || g.recheck() != nil {
		cancel()
		return
	}
	time.AfterFunc(recheckEvery, func() { g.watch(ctx, cancel) })
}

// catchAbort calls f, and reports whether it panicked to close the connection.
func catchAbort(f func()) (aborted bool) {
	defer func() {
		if v := recover(); v == http.ErrAbortHandler {
			aborted = true
		} else if v != nil {
			panic(v)
		}
	}()
	f()
	return false
}

// errAccessEnded is what a handler gets for a write that the guard refuses.
var errAccessEnded = errors.New("the token of the request has ended")

func (g *guard) allows() bool {
	if g.refused == nil && (!g.confirms || g.written) {
		g.refused = g.recheck()
	}
	return g.refused == nil
}

// WriteHeader sends the status and the headers, if the token is valid.
func (g *guard) WriteHeader(status int) {
	if g.allows() {
		g.began = true
		g.ResponseWriter.WriteHeader(status)
	}
}

// Write sends a part of the body, if the token is valid.
func (g *guard) Write(part []byte) (int, error) {
	if !g.allows() {
		return 0, errAccessEnded
	}
	g.began = true
	if len(part) > 0 {
		g.written, g.midLine = true, part[len(part)-1] != '\n'
	}
	return g.ResponseWriter.Write(part)
}

// FlushError sends what is in the server's buffer, unless that would begin an answer that was refused.
func (g *guard) FlushError() error {
	if g.refused != nil {
		return errAccessEnded
	}
	g.began = true
	return http.NewResponseController(g.ResponseWriter).Flush()
}

// Unwrap lets an http.ResponseController set deadlines.
func (g *guard) Unwrap() http.ResponseWriter { return g.ResponseWriter }

// ProblemLine returns a problem as a line of JSON.
func ProblemLine(p *problem.Problem) []byte {
	b := jsonbuf.String([]byte(`{"code":`), p.Code)
	return append(jsonbuf.Text(b, "message", p.Message), "}\n"...)
}

// ProblemEvent returns a problem as a server-sent event of the type "error".
func ProblemEvent(p *problem.Problem) []byte {
	return []byte("event: error\ndata: " + string(ProblemLine(p)) + "\n")
}

// Await calls read with a context that ends after ?wait=, or when the token does. In the second case, it
// returns context.Canceled. A task that waits lends its CPUs to other tasks.
func Await[T any](c *Call, read func(context.Context) (*T, error)) (*T, error) {
	c.ExtendDeadline(c.Wait)
	ctx := c.Request.Context()
	g, isGuarded := c.Writer.(*guard)
	if isGuarded {
		ctx = g.ctx
	}
	ctx, cancel := context.WithTimeout(ctx, c.Wait)
	defer cancel()
	record, err := func() (*T, error) {
		if c.Task != nil && c.Entrance == nil {
			resume := c.Server.LendCPUs(ctx, c.Task)
			defer resume()
		}
		return read(ctx)
	}()
	if isGuarded && g.recheck() != nil {
		return nil, context.Canceled
	}
	return record, err
}

// sendStep is how many bytes of a file are sent between two checks of the token.
const sendStep = 1 << 20

// ReadFrom sends a part of the body. If r is a file, the kernel can send it without a copy.
func (c *Call) ReadFrom(r io.Reader) (int64, error) {
	c.status = cmp.Or(c.status, http.StatusOK)
	return io.Copy(c.Writer, r)
}

// ReadFrom sends a part of the body, as long as the token is valid.
func (g *guard) ReadFrom(r io.Reader) (sent int64, err error) {
	rest, ok := r.(*io.LimitedReader) // package net finds a file behind one such reader, but not behind two
	if !ok {
		return io.Copy(struct{ io.Writer }{g}, r)
	}
	for rest.N > 0 {
		if !g.allows() {
			return sent, errAccessEnded
		}
		g.began, g.written, g.midLine = true, true, true
		n, err := io.CopyN(g.ResponseWriter, rest.R, min(rest.N, sendStep))
		sent, rest.N = sent+n, rest.N-n
		if err == io.EOF {
			break
		}
		if err != nil {
			return sent, err
		}
	}
	return sent, nil
}

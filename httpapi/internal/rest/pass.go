package rest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"maps"
	"net/http"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// A light node has no tasks in its state. It checks the caller, and passes the request on to a node that holds
// the log, unless the route is marked with NoLog. passed.go is the other side.

// Upstream leads from a light node to those that hold the log.
type Upstream interface {
	// IsLight reports whether this node does not hold the log now.
	IsLight() bool
	// Nodes returns the ids of the nodes to try, the best first.
	Nodes() iter.Seq[string]
	// RoundTrip sends a request to the node whose id is the host of the URL. If the error is fsm.ErrNoLeader,
	// nothing was sent.
	RoundTrip(*http.Request) (*http.Response, error)
}

// passPause is how long a request waits after no node has taken it.
const passPause = 100 * time.Millisecond

var (
	errNoUpstream = problem.New("no_leader", "This node reaches none of the nodes that hold the log. Try again.")
	errNoAnswer   = problem.New(wire.CodeUnknown, "This node passed the request on, but got no answer. It may or "+
		"may not have taken effect. Check that, or send it again with the same Idempotency-Key.")
)

// IsLight reports whether this node does not hold the log.
func (a *Server) IsLight() bool { return a.Upstream != nil && a.Upstream.IsLight() }

// lostLog reports whether the node has become light while it answered a request from its own log.
func (c *Call) lostLog() bool {
	return c.route != nil && !c.route.NoLog && !c.passes && c.Server.IsLight()
}

// guardedUpstream reports whether the other node ends the request when its token does. It can do so more
// politely than this one, but does not know the tokens that this node has made for its own machine.
func (c *Call) guardedUpstream() bool {
	return c.passes && c.Task == nil && c.Caller != access.LocalAdmin
}

// PassOn lets a node that holds the log answer the request. body is nil unless the handler has read it.
func (c *Call) PassOn(body []byte) (any, error) {
	c.passes = true
	p := &passing{Call: c, body: body}
	switch size := c.Request.ContentLength; {
	case body != nil || size == 0:
	case size > 0 && size < min(smallBody, c.Server.MaxBody) || c.route.reads():
		var refused *problem.Problem
		if p.body, refused = c.readBody(); refused != nil {
			return nil, refused
		}
	default:
		p.upload = &passedUpload{from: c.BeginUpload()}
		defer p.upload.detach()
	}
	c.ExtendDeadline(maxUpload) // the other node limits the time
	ctx, cancel := context.WithCancel(c.Request.Context())
	defer cancel()
	answer, err := p.await(ctx)
	c.ReleaseBody()
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	if answer.Header.Get("X-Accel-Buffering") != "" && c.route.reads() { // a stream, which its client resumes
		defer c.Server.OnStop(cancel)()
	}
	return nil, p.relay(answer)
}

// passing is a request on its way to another node.
type passing struct {
	*Call
	body   []byte
	upload *passedUpload // instead of body, if that is too large to keep
}

// await returns the beginning of the answer. As with a local wait, a task lends its CPUs, and the wait ends
// early if this node stops.
func (p *passing) await(ctx context.Context) (*http.Response, error) {
	if p.Wait == 0 {
		return p.send(ctx)
	}
	if p.Task != nil && p.route.Or202 {
		waiting, cancel := context.WithTimeout(ctx, p.Wait)
		defer cancel()
		defer p.Server.LendCPUs(waiting, p.Task)()
	}
	if !p.route.reads() {
		return p.send(ctx)
	}
	waiting, cancel := context.WithCancel(ctx)
	p.cancels = append(p.cancels, cancel)
	running := p.Server.OnStop(cancel)
	answer, err := p.send(waiting)
	if running() {
		return answer, err
	}
	if err == nil {
		answer.Body.Close()
	}
	p.Wait = time.Millisecond
	return p.send(ctx)
}

// send tries one node after the other, for as long as that cannot change anything twice.
func (p *passing) send(ctx context.Context) (*http.Response, error) {
	start := time.Now()
	giveUp, extended := start.Add(p.Server.WriteTimeout), false
	for {
		for node := range p.Server.Upstream.Nodes() {
			answer, err := p.sendTo(ctx, node, p.Wait-time.Since(start))
			switch {
			case err == nil && answer.StatusCode != http.StatusMisdirectedRequest:
				return answer, nil
			case err == nil:
				if answer.Body.Close(); p.upload != nil {
					return nil, errNoUpstream
				}
			case errors.Is(err, fsm.ErrNoLeader):
			case errors.Is(err, errUploadCut):
				return nil, bodyIncomplete
			case !p.route.reads():
				return nil, errNoAnswer
			case !extended: // the node was lost during the request
				giveUp, extended = time.Now().Add(p.Server.WriteTimeout), true
			}
			if ctx.Err() != nil || time.Now().After(giveUp) {
				return nil, errNoUpstream
			}
		}
		select {
		case <-time.After(passPause):
		case <-ctx.Done():
		}
		if ctx.Err() != nil || time.Now().After(giveUp) {
			return nil, errNoUpstream
		}
	}
}

// sendTo sends the request to one node. wait is what is left of ?wait=.
func (p *passing) sendTo(ctx context.Context, node string, wait time.Duration) (*http.Response, error) {
	entrance, err := p.entrance()
	if err != nil {
		return nil, err
	}
	url := *p.Request.URL
	url.Scheme, url.Host = "http", node
	if p.Wait > 0 {
		query := maps.Clone(p.Query)
		query.Set("wait", max(wait.Round(time.Millisecond), time.Millisecond).String())
		url.RawQuery = query.Encode()
	}
	r, err := http.NewRequestWithContext(ctx, p.Request.Method, url.String(), bytes.NewReader(p.body))
	if err != nil {
		return nil, err
	}
	if p.upload != nil {
		r.Body, r.GetBody, r.ContentLength = io.NopCloser(p.upload), nil, p.Request.ContentLength
	}
	r.Host, r.Header = p.Request.Host, p.Request.Header.Clone()
	for _, name := range []string{"Connection", "Keep-Alive", "Proxy-Connection", "Te", "Upgrade", "Expect"} {
		delete(r.Header, name) // these are about the client's connection
	}
	r.Header.Set(entranceHeader, entrance)
	return p.Server.Upstream.RoundTrip(r)
}

// relay copies an answer to the client, part by part.
func (p *passing) relay(answer *http.Response) error {
	for name, values := range answer.Header {
		if name == "Vary" {
			values = append(values, p.Header()[name]...)
		}
		p.Header()[name] = values
	}
	p.WriteHeader(answer.StatusCode)
	out := &Stream{c: p.Call, Buffered: answer.ContentLength >= 0}
	if out.Buffered {
		_, err := io.Copy(out, io.LimitReader(answer.Body, answer.ContentLength)) // which also limits the buffer
		return err
	}
	if err := out.Flush(); err != nil {
		return err
	}
	_, err := io.Copy(out, answer.Body)
	return err
}

// passedUpload is the body of a request that the transport reads on a goroutine of its own. That may go on
// after an early answer, but must end before the handler does.
type passedUpload struct {
	mu   sync.Mutex // held during Read
	from io.Reader
	err  error // guarded by mu
}

func (u *passedUpload) Read(b []byte) (n int, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.err == nil {
		n, u.err = u.from.Read(b)
	}
	return n, u.err
}

// detach waits for a running Read, which has a deadline, and refuses later ones.
func (u *passedUpload) detach() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.err = errUploadCut
}

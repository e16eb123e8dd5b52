package rest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// A light node has no tasks in its state. It checks the caller, and passes the request on to a node that holds
// the log, unless the route is marked with NoLog. passwait.go has waits and streams; passed.go is the other side.

// Upstream leads from a light node to those that hold the log.
type Upstream interface {
	// IsLight reports whether this node does not hold the log now.
	IsLight() bool
	// Applied returns the index of the last entry that this node has applied from a log of its own.
	Applied() uint64
	// Nodes returns the ids of the nodes to try, the best first.
	Nodes() iter.Seq[string]
	// RoundTrip sends a request to the node whose id is the host of the URL. If the error is fsm.ErrNoLeader,
	// nothing was sent.
	RoundTrip(*http.Request) (*http.Response, error)
}

// passPause is how long a request waits after no node has taken it.
const passPause = 100 * time.Millisecond

var (
	errNoUpstream = problem.New("no_leader", "This node reaches none of the nodes that hold the log. "+
		"Nothing was queued or changed; try again, or use another node.")
	errLostLog  = problem.New("no_leader", "This node stopped holding the log during the request. Try again.")
	errNoAnswer = problem.New(wire.CodeUnknown, "This node passed the request on, but got no answer. It may or "+
		"may not have taken effect. Check that, or send it again with the same Idempotency-Key.")
)

// IsLight reports whether this node does not hold the log.
func (a *Server) IsLight() bool { return a.Upstream != nil && a.Upstream.IsLight() }

// lostLog reports whether the node has become light while it answered a request from its own log.
func (c *Call) lostLog() bool {
	return c.route != nil && !c.route.NoLog && !c.passes && c.Server.IsLight()
}

// handleHere calls the handler of a route. If the node becomes light in the meantime, the handler may have read
// an outdated state, so another node answers.
func (c *Call) handleHere(rt *Route) (any, error) {
	var start time.Time
	if c.Wait > 0 {
		start = time.Now()
	}
	v, err := rt.Handle(c)
	switch {
	case !rt.reads() || !c.lostLog() || c.Began():
		return v, err
	case rt.Method != http.MethodGet: // the handler has used up the body
		return nil, errLostLog
	case c.Wait > 0:
		c.Wait = max(c.Wait-time.Since(start), time.Millisecond)
	}
	c.Header().Del(wire.StaleHeader)
	return c.PassOn([]byte{})
}

// guardedUpstream reports whether the other node ends the request when its token does. It can do so more
// politely than this one, but does not know the tokens that this node has made for its own machine.
func (c *Call) guardedUpstream() bool {
	return c.passes && c.Task == nil && c.Caller != access.LocalAdmin
}

// PassOn lets a node that holds the log answer the request. body is nil unless the handler has read it.
func (c *Call) PassOn(body []byte) (any, error) {
	if c.Entrance != nil { // this node has just become light, too
		return nil, errLostLog
	}
	c.passes, c.Warnings = true, nil // the other node finds them again
	p := &passing{Call: c, method: c.Request.Method, url: *c.Request.URL, reads: c.route.reads(), body: body}
	switch size := c.Request.ContentLength; {
	case body != nil || size == 0:
	case size > 0 && size < min(smallBody, c.Server.MaxBody) || p.reads:
		var refused *problem.Problem
		if p.body, refused = c.readBody(); refused != nil {
			return nil, refused
		}
	default:
		p.upload = &passedUpload{from: c.BeginUpload()}
		defer func(u *passedUpload) { // a client that still waits for "100 Continue" sends nothing to discard
			c.uploading = u.detach() || c.Request.Header.Get("Expect") == ""
		}(p.upload)
	}
	c.ExtendDeadline(maxUpload) // the other node limits the time
	ctx, cancel := context.WithCancel(c.Request.Context())
	defer cancel()
	if p.isEndless() {
		defer c.Server.OnStop(func() { p.endWhenQuiet(ctx, cancel) })()
	}
	get := p.send
	if c.Wait > 0 && p.reads {
		get = p.await
	} else if c.Wait > 0 {
		get = p.startAndAwait
	}
	answer, err := get(ctx)
	c.ReleaseBody()
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	return nil, p.relay(answer)
}

// passing is a request on its way to another node.
type passing struct {
	*Call
	method string
	url    url.URL
	reads  bool // sending it twice does no harm
	body   []byte
	upload *passedUpload // instead of body, if that is too large to keep
	until  time.Time     // when ?wait= ends; zero means that the other node does not wait

	midLine atomic.Bool // the client has got only a part of the answer's last line
}

// send tries one node after the other, for as long as that cannot change anything twice.
func (p *passing) send(ctx context.Context) (*http.Response, error) {
	giveUp, extended := time.Now().Add(p.Server.WriteTimeout), false
	for {
		for node := range p.Server.Upstream.Nodes() {
			answer, err := p.sendTo(ctx, node)
			switch {
			case err == nil && answer.StatusCode != http.StatusMisdirectedRequest:
				p.Server.noteShown(answer.Header)
				return answer, nil
			case err == nil:
				if answer.Body.Close(); p.upload != nil {
					return nil, errNoUpstream
				}
			case errors.Is(err, fsm.ErrNoLeader):
			case errors.Is(err, errUploadCut):
				return nil, bodyIncomplete
			case !p.reads:
				return nil, errNoAnswer
			case !extended || time.Now().Before(p.until): // the node was lost during the request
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

// sendTo sends the request to one node.
func (p *passing) sendTo(ctx context.Context, node string) (*http.Response, error) {
	entrance, err := p.entrance()
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, p.method, "http://"+node, bytes.NewReader(p.body))
	if err != nil {
		return nil, err
	}
	r.URL.Path, r.URL.RawPath, r.URL.RawQuery = p.url.Path, p.url.RawPath, p.url.RawQuery // parsing would cut at a #
	if p.Wait > 0 {
		query := p.url.Query()
		if query.Del("wait"); !p.until.IsZero() {
			query.Set("wait", max(time.Until(p.until).Round(time.Millisecond), time.Millisecond).String())
		}
		r.URL.RawQuery = query.Encode()
	}
	if p.upload != nil {
		r.Body, r.GetBody, r.ContentLength = io.NopCloser(p.upload), nil, p.Request.ContentLength
	}
	r.Host, r.Header = p.Request.Host, p.Request.Header.Clone()
	for _, name := range []string{"Connection", "Keep-Alive", "Proxy-Connection", "Te", "Upgrade"} {
		delete(r.Header, name) // these are about the client's connection
	}
	if p.upload == nil {
		delete(r.Header, "Expect") // the client has already sent its body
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
	if p.isEndless() && answer.StatusCode == http.StatusOK {
		return p.relayStream(answer)
	}
	body := io.Reader(answer.Body)
	if answer.ContentLength >= 0 {
		body = io.LimitReader(body, answer.ContentLength) // which also limits the buffer of io.Copy
	}
	// The client of a refused upload must get the answer even if it sends nothing more.
	_, err := io.Copy(&Stream{c: p.Call, Buffered: p.upload == nil}, body)
	return err
}

// passedUpload is the body of a request that the transport reads on a goroutine of its own. That may go on
// after an early answer, but must end before the handler does.
type passedUpload struct {
	mu    sync.Mutex // held during Read
	from  io.Reader
	err   error // guarded by mu
	began bool  // Read was called; guarded by mu
}

func (u *passedUpload) Read(b []byte) (n int, err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.err == nil {
		u.began = true
		n, u.err = u.from.Read(b)
	}
	return n, u.err
}

// detach waits for a running Read, which has a deadline, and refuses later ones. It reports whether there
// was any.
func (u *passedUpload) detach() (began bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.err = errUploadCut
	return u.began
}

package rest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// A light node has no tasks in its state. It checks the caller, and passes the request on to a node that holds
// the log, unless the route is marked with NoLog. The other node's side starts at Entrance.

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

// Waits and streams last long enough that this node or the other one may stop in the meantime. This section makes
// them end as they do on a node that holds the log.

// stopGrace is how long a stream goes on while this node shuts down. Tasks that still run there need the
// results that are ready.
const stopGrace = 500 * time.Millisecond

// maxRefusals is how often a wait for events is repeated after a 503. A node that shuts down gives that answer,
// and this one needs a moment to learn that it should use another.
const maxRefusals = 10

// goElsewhere is how the last line of a stream of results begins if its node shuts down.
const goElsewhere = `{"code":"no_leader"`

var errStreamEnded = problem.New("no_leader", "This node is shutting down. "+
	"Send the remaining ids again, to another node if possible.")

// await returns the beginning of the answer to a read with ?wait=. As with a local wait, a task lends its CPUs,
// and the wait ends early if this node stops, but not if the other one does.
func (p *passing) await(ctx context.Context) (*http.Response, error) {
	p.until = time.Now().Add(p.Wait)
	if p.Task != nil && p.route.Or202 {
		waiting, cancel := context.WithDeadline(ctx, p.until)
		defer cancel()
		defer p.Server.LendCPUs(waiting, p.Task)()
	}
	waiting, cancel := context.WithCancel(ctx)
	p.cancels = append(p.cancels, cancel)
	running := p.Server.OnStop(cancel)
	answer, err := p.send(waiting)
	for refusals := 0; err == nil && time.Until(p.until) > passPause; {
		if answer.StatusCode == http.StatusServiceUnavailable && refusals < maxRefusals && p.route.Streams {
			refusals++
		} else if answer.StatusCode != http.StatusAccepted {
			break
		}
		answer.Body.Close()
		time.Sleep(passPause)
		answer, err = p.send(waiting)
	}
	if running() {
		return answer, err
	}
	if err == nil {
		answer.Body.Close()
	}
	p.until = time.Now()
	return p.send(ctx)
}

// startAndAwait starts a task or a workflow, and waits for it with a second request. That one can be repeated at
// another node, and if it fails, the caller still gets the id.
func (p *passing) startAndAwait(ctx context.Context) (*http.Response, error) {
	first, err := p.send(ctx)
	if err != nil || first.StatusCode != http.StatusOK {
		return first, err
	}
	text, err := io.ReadAll(first.Body)
	first.Body.Close()
	var started struct {
		ID, Type string
		Warnings []string
	}
	if err != nil || json.Unmarshal(text, &started) != nil {
		return nil, errNoAnswer
	}
	first.StatusCode, first.Body = http.StatusAccepted, io.NopCloser(bytes.NewReader(text))
	p.ReleaseBody()
	location := first.Header.Get("Location") // every task has one
	p.method, p.url = http.MethodGet, url.URL{Path: cmp.Or(location, "/workflows/"+started.ID)}
	p.reads, p.body, p.upload, p.Warnings = true, nil, nil, started.Warnings
	g, isGuarded := p.Writer.(*guard)
	if isGuarded {
		ctx = g.ctx
	}
	answer, err := p.await(ctx)
	if err != nil {
		return first, nil
	}
	// An unfinished task is shown in full, an unfinished workflow only with its id.
	shows := answer.StatusCode == http.StatusOK || answer.StatusCode == http.StatusAccepted && started.Type != ""
	if !shows || isGuarded && g.recheck() != nil {
		answer.Body.Close()
		return first, nil
	}
	if location != "" {
		answer.Header.Set("Location", location)
	}
	return answer, nil
}

// isEndless reports whether the answer is a stream that waits for tasks or events.
func (p *passing) isEndless() bool {
	follow, _ := p.QueryFlag("follow") // the other node refuses an invalid one
	return follow || p.route.Reads || p.route.Streams && !p.Query.Has("wait")
}

// endWhenQuiet calls end after stopGrace, or later if the client is just getting a long line. It may run after
// the request.
func (p *passing) endWhenQuiet(ctx context.Context, end func()) {
	defer end()
	for waits := true; waits; waits = p.midLine.Load() {
		select {
		case <-time.After(stopGrace):
		case <-ctx.Done():
			return
		}
	}
}

// relayStream copies an endless answer. If that breaks off, it tells the client to resume, in the route's own way.
func (p *passing) relayStream(answer *http.Response) error {
	out := &Stream{c: p.Call}
	if err := out.Flush(); err != nil {
		return err
	}
	contentType := answer.Header.Get("Content-Type")
	if p.route.Streams && contentType == TypeEvents[0] {
		out.SetLastLine(ProblemEvent)
	} else if p.route.Streams || p.route.Reads {
		out.SetLastLine(ProblemLine)
	}
	var ended error
	for buf := make([]byte, 16<<10); ended == nil; {
		var n int
		if n, ended = answer.Body.Read(buf); n == 0 {
			continue
		}
		// That line is not true of this node. A client that knows no other one would give up, while it resumes
		// after a closed connection.
		last := bytes.LastIndexByte(buf[:n-1], '\n') + 1
		if p.route.Reads && (last > 0 || !p.midLine.Load()) && bytes.HasPrefix(buf[last:n], []byte(goElsewhere)) {
			_, err := out.Write(buf[:last])
			return cmp.Or(err, io.ErrUnexpectedEOF)
		}
		p.midLine.Store(buf[n-1] != '\n' && contentType != TypeText[0])
		if _, err := out.Write(buf[:n]); err != nil {
			return err
		}
	}
	p.ExtendDeadline(0) // the last part may have been sent long ago
	switch {
	case ended == io.EOF, p.route.Streams && !p.midLine.Load():
		return nil
	case p.route.Reads && !p.midLine.Load() && errors.Is(ended, context.Canceled):
		_, ended = out.Write(ProblemLine(errStreamEnded))
	}
	return ended
}

// entranceHeader carries an Entrance. Only ServePassed reads it, so clients cannot forge one.
const entranceHeader = "Pytasks-Entrance"

// Entrance describes the light node that has received a request and passed it on, and what only that node
// knows about the caller. All other tokens are checked by both nodes. For invited nodes, see checkEntrance.
type Entrance struct {
	Node       string           `json:"node"` // its name
	Addr       string           `json:"addr"` // of the client
	Anonymous  access.Anonymous `json:"anonymous"`
	MaxBody    int64            `json:"max_body"`
	MaxArgs    int64            `json:"max_args"`
	LocalAdmin bool             `json:"local_admin,omitempty"` // the caller has that node's LocalToken
	Task       []byte           `json:"task,omitempty"`        // the caller is this fsm.Task, which runs there
	TaskEnded  bool             `json:"task_ended,omitempty"`  // the token is that of a task that ran there
	Warnings   []string         `json:"warnings,omitempty"`    // of the submission that this request waits for
	// Shown is set for stale and linearizable reads: the log index that earlier ones have shown. A node that is
	// behind it refuses.
	Shown *uint64 `json:"shown,omitempty"`

	task    *fsm.Task
	invited *invitedNode // nil if the node has the cluster's secret
}

type entranceKey struct{}

// entrance returns the value of entranceHeader for this request.
func (c *Call) entrance() (string, error) {
	a := c.Server
	e := Entrance{
		Node: a.Node, Addr: c.Request.RemoteAddr, Anonymous: a.Anonymous, MaxBody: a.MaxBody, MaxArgs: a.MaxArgs,
		LocalAdmin: c.Caller == access.LocalAdmin, Warnings: c.Warnings,
	}
	if c.Consistency != Default {
		e.Shown = new(max(a.shown.Load(), a.Upstream.Applied()))
	}
	if c.TokenProblem != nil || a.Invited && c.Task == nil {
		t, ofTask := a.TaskOf(Bearer(c.Request))
		e.TaskEnded = ofTask && t == nil
	}
	if t := c.Task; t != nil {
		caller := &fsm.Task{
			Key: t.Key, CustomId: t.CustomId, Type: t.Type, Release: t.Release, Attempt: t.Attempt,
			Owner: t.Owner, OwnerEpoch: t.OwnerEpoch, Priority: t.Priority, Trace: t.Trace, Run: t.Run,
			ProgramStart: t.ProgramStart, Program: t.Program,
		}
		var err error
		if e.Task, err = caller.MarshalVT(); err != nil {
			return "", err
		}
	}
	text, err := json.Marshal(e)
	return base64.StdEncoding.EncodeToString(text), err
}

// ServePassed answers a request that a light node has passed on. That node has applied its own rules for
// proxies, origins and rates. Only members of the cluster may be able to reach this handler, and the requests
// of invited ones must have a context from FromInvitedNode.
func (a *Server) ServePassed(w http.ResponseWriter, r *http.Request) {
	e := new(Entrance)
	text, err := base64.StdEncoding.DecodeString(r.Header.Get(entranceHeader))
	if err == nil {
		err = json.Unmarshal(text, e)
	}
	if err == nil && e.Task != nil {
		e.task = new(fsm.Task)
		err = e.task.UnmarshalVT(e.Task)
	}
	if from, ok := r.Context().Value(invitedKey{}).(*invitedNode); ok && err == nil {
		// Like on any node, the requests of running tasks have no rate limit.
		if !from.runs(e.task) && !a.takeRate(w, r, "node "+from.id) {
			return
		}
		e, err = a.checkEntrance(r.Context(), from, e)
	}
	if err != nil || a.IsLight() || e.Shown != nil && a.Upstream.Applied() < *e.Shown {
		w.WriteHeader(http.StatusMisdirectedRequest)
		return
	}
	r = r.WithContext(context.WithValue(r.Context(), entranceKey{}, e))
	r.RemoteAddr = e.Addr
	r.Header.Set("Via", "pytasks") // see IsLocal
	if e.Shown != nil {
		w = indexWriter{w, a.Upstream}
	}
	a.router.ServeHTTP(patientWriter{w}, r)
}

// appliedHeader has the log index of the node that has answered such a read. With it, stale reads at a light
// node never go back in time, although different nodes answer them.
const appliedHeader = "Pytasks-Applied"

// indexWriter sets appliedHeader after the handler has read the state.
type indexWriter struct {
	http.ResponseWriter
	node Upstream
}

func (w indexWriter) WriteHeader(status int) {
	w.Header().Set(appliedHeader, strconv.FormatUint(w.node.Applied(), 10))
	w.ResponseWriter.WriteHeader(status)
}

func (w indexWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// noteShown takes appliedHeader out of an answer.
func (a *Server) noteShown(h http.Header) {
	text := h.Get(appliedHeader)
	if text == "" {
		return
	}
	h.Del(appliedHeader)
	index, _ := strconv.ParseUint(text, 10, 64) // 0 changes nothing
	for old := a.shown.Load(); index > old && !a.shown.CompareAndSwap(old, index); {
		old = a.shown.Load()
	}
}

// patientWriter ignores write deadlines. In HTTP/2, they also end an answer that only has nothing to send, such as
// the log of a quiet task. The light node has its own deadlines for slow clients.
type patientWriter struct{ http.ResponseWriter }

func (patientWriter) SetWriteDeadline(time.Time) error { return nil }

func (w patientWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// anonymous returns the caller without a token, by the rules of the node that the client has called.
func (c *Call) anonymous() *auth.Principal {
	if c.Entrance != nil {
		return c.Entrance.Anonymous.Principal()
	}
	return c.Server.anonymous
}

// taskOf returns the Options.TaskOf for this request. The node that runs a task ends the task's requests, but an
// invited one might not.
func (c *Call) taskOf() func(token string) (*fsm.Task, bool) {
	if e := c.Entrance; e != nil {
		return func(string) (*fsm.Task, bool) {
			if e.isInvited() && !e.invited.runs(e.task) {
				return nil, e.TaskEnded
			}
			return e.task, e.task != nil || e.TaskEnded
		}
	}
	return c.Server.TaskOf
}

package blob

import (
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/rpc"
)

const (
	// firstProbe is after how long a reader first tries whether the next source is faster. The pause doubles each time.
	firstProbe = time.Second
	// muchFaster is how many times faster that source must be. It has a follower already, so a little is not enough.
	muchFaster = 4
	// maxStall is how long a reader waits for one answer of a node that is not the origin.
	maxStall = 30 * time.Second
)

// RouteConfig is what NewRoute needs.
type RouteConfig struct {
	Origin string // id of the node to ask first, and last
	// Call runs the method that reads on a node with the secret.
	Call func(ctx context.Context, id, method string, body []byte) ([]byte, error)
	// Method reads a part of the content. Serve is this node's own handler for it, and all requests begin with Content.
	Method  string
	Serve   Handler
	Content []byte
	// Size is how many bytes the reader wants. Below minRelayed, it asks only the origin.
	Size int64
	// Ahead returns a request that the reader will make only several requests from now. If a node in the line is slow,
	// the one before it can answer that, and the ones after it cannot.
	Ahead func() []byte
	// Direct is used if this is an invited node. It may be nil.
	Direct *Direct
}

// Route reads large content from the line of an origin. It skips a node that fails, stalls or is slow, and ends up at
// the origin. From the first Read on, this node must answer requests with Mark.Follows. It is safe for concurrent use.
type Route struct {
	cfg      RouteConfig
	contact  string
	withdraw func()
	work     sync.WaitGroup
	arrived  atomic.Int64 // bytes since the last probe

	isPlain   atomic.Bool // it does not ask to join; hops no longer changes
	isForeign atomic.Bool // invited nodes may have sent some of the bytes, so a CRC proves nothing
	placed    sync.Once   // runs follow for the first referral
	hops      []*hop      // the nearest first, without the origin
}

// ask sends a request to one node.
type ask func(ctx context.Context, request []byte) ([]byte, error)

// hop is a node before this one in a line.
type hop struct {
	call    ask
	skipped context.Context // ends with skip
	skip    context.CancelFunc
}

// NewRoute returns a route that has not joined the line yet. The caller must close it.
func NewRoute(cfg RouteConfig) *Route {
	r := &Route{cfg: cfg, withdraw: func() {}}
	if cfg.Size < minRelayed {
		r.isPlain.Store(true)
	} else if cfg.Direct.isInvited() {
		r.contact, r.withdraw = cfg.Direct.offer(cfg.Content, cfg.Serve)
		r.isPlain.Store(r.contact == "")
	}
	return r
}

// Read passes the answer to a request to accept. If that returns false, it skips the node and asks the next one, unless
// the answer was the origin's. The error is always the origin's.
func (r *Route) Read(ctx context.Context, request []byte, accept func(answer []byte) bool) error {
	readOrigin := func(body []byte) error {
		answer, err := r.askOrigin(ctx, body)
		if err == nil {
			accept(answer)
		}
		return err
	}
	if !r.isPlain.Load() {
		err := readOrigin(marked(request, r.contact, markJoin))
		// Nodes before level 6 refuse the mark without a code.
		if code := rpc.CodeOf(err); err == nil || code != codeReferred && code != rpc.ErrInternal.Code() {
			return err
		}
		r.placed.Do(func() { r.follow(err, request) })
		r.isPlain.Store(true)
	}
	for _, h := range r.hops {
		if h.skipped.Err() != nil || ctx.Err() != nil {
			continue
		}
		if answer, err := h.read(ctx, request); err == nil && accept(answer) {
			r.arrived.Add(int64(len(answer)))
			return nil
		}
		h.skip()
	}
	return readOrigin(request)
}

func (r *Route) askOrigin(ctx context.Context, body []byte) ([]byte, error) {
	return r.cfg.Call(ctx, r.cfg.Origin, r.cfg.Method, body)
}

// follow takes the sources in the origin's error for a request, if that is a referral.
func (r *Route) follow(refusal error, request []byte) {
	var sources []string
	if coded, ok := errors.AsType[*rpc.Error](refusal); !ok || json.Unmarshal([]byte(coded.Error()), &sources) != nil {
		return
	}
	r.isForeign.Store(r.contact != "")
	var calls []ask
	for _, source := range sources {
		h := &hop{call: func(ctx context.Context, request []byte) ([]byte, error) {
			return r.cfg.Call(ctx, source, r.cfg.Method, marked(request, "", markFollow))
		}}
		if h.skipped, h.skip = context.WithCancel(context.Background()); r.contact != "" {
			h.call = r.cfg.Direct.caller(h.skipped, source, &r.work)
		}
		r.hops, calls = append(r.hops, h), append(calls, h.call)
	}
	calls = append(calls, r.askOrigin)
	r.work.Go(func() {
		for i, h := range r.hops {
			r.watch(h, calls[i+1], request)
		}
	})
}

func (h *hop) read(ctx context.Context, request []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, maxStall)
	defer cancel()
	defer context.AfterFunc(h.skipped, cancel)()
	return h.call(ctx, request)
}

// watch skips a node as soon as the next one proves to be much faster. In a line that flows, that one does not have the
// bytes of Ahead yet, so a probe costs nothing. If those are past the end, it has everything, and gets the first request.
func (r *Route) watch(h *hop, next ask, first []byte) {
	for pause := firstProbe; ; pause *= 2 {
		r.arrived.Store(0)
		if !loops.Sleep(h.skipped, pause) {
			return
		}
		ctx, cancel := context.WithTimeout(h.skipped, pause/muchFaster)
		began := time.Now()
		answer, err := next(ctx, r.cfg.Ahead())
		if err == nil && len(answer) == 0 {
			answer, err = next(ctx, first)
		}
		cancel()
		took := time.Since(began)
		expected := float64(r.arrived.Load()) * took.Seconds() / (pause + took).Seconds() // from h, in that time
		if err == nil && float64(len(answer)) > muchFaster*expected {
			h.skip()
		}
	}
}

// Close ends the connections of a route. No Read may be running.
func (r *Route) Close() {
	for _, h := range r.hops {
		h.skip()
	}
	r.work.Wait()
	r.withdraw()
}

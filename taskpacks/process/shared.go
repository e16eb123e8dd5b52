package process

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"pytasks/taskpacks"
)

const (
	// tokenVariable is the only entry of Request.Env that may differ between the calls of a shared worker.
	tokenVariable = "PYTASKS_TOKEN="
	// maxUnread is how many workers may die before they begin a call, until the call fails.
	maxUnread = 3
)

// errNoSeat means that a call must look for another worker. It has not been sent to this one.
var errNoSeat = errors.New("the worker takes no more calls")

// lease is the use of a worker by the calls of one reservation. It lasts from the first call, which gets the
// worker, until no call is left. Then the worker is idle like any other.
type lease struct {
	kind
	reservation uint64
	calls       int // guarded by the pool's mu

	ready chan struct{} // closed when one of the following is set
	mux   *mux          // set under the pool's mu
	err   error         // why there is no worker
}

// sharedKind returns the kind of a worker that many calls share. They also share its environment.
func sharedKind(k kind, req *Request) kind {
	env := slices.DeleteFunc(slices.Clone(req.Env), func(v string) bool { return strings.HasPrefix(v, tokenVariable) })
	slices.Sort(env)
	k.concurrency, k.callEnv = req.Concurrency, strings.Join(env, "\x00")
	return k
}

// sharedEnv returns the variables that a worker needs to run many calls at once.
func sharedEnv(concurrency int) []string {
	if concurrency == 0 {
		return nil
	}
	// By default, the C library has eight heaps for each CPU, and none uses what another has freed.
	return []string{"_PYTASKS_CONCURRENCY=" + strconv.Itoa(concurrency), "MALLOC_ARENA_MAX=2"}
}

// callShared runs a request in a worker that other calls use at the same time.
func (p *Pool) callShared(ctx context.Context, k kind, req *Request) (json.RawMessage, error) {
	for unread := 0; ; {
		result, err := p.callOnLease(ctx, k, *req)
		switch {
		case errors.Is(err, errUnread) && unread < maxUnread:
			unread++
		case !errors.Is(err, errNoSeat):
			return result, err
		}
		if ctx.Err() != nil {
			return nil, stoppedError(ctx, nil)
		}
	}
}

func (p *Pool) callOnLease(ctx context.Context, k kind, req Request) (json.RawMessage, error) {
	call, _ := taskpacks.CallFrom(ctx)
	l, isFirst, err := p.join(k, call.Reservation)
	if err != nil {
		return nil, err
	}
	defer p.leave(l)
	if isFirst {
		if err := p.begin(ctx, l); err != nil {
			return nil, err
		}
	}
	select {
	case <-l.ready:
	case <-ctx.Done():
		return nil, stoppedError(ctx, nil)
	}
	if l.err != nil {
		return nil, copyError(l.err)
	}
	result, err := l.mux.call(ctx, &req)
	if why := l.mux.afterCall(err != nil); why != "" {
		p.replace(l, why)
	}
	return result, err
}

// join adds a call to a lease that has room, or else to a new one.
func (p *Pool) join(k kind, reservation uint64) (l *lease, isFirst bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, false, taskpacks.ErrClosed
	}
	version := p.host.cfg.Sandbox.Version()
	for _, l := range p.leases {
		isUsable := l.mux == nil || !l.mux.draining.Load() && l.mux.w.version == version
		if l.kind == k && l.reservation == reservation && l.calls < k.concurrency && isUsable {
			l.calls++
			return l, false, nil
		}
	}
	l = &lease{kind: k, reservation: reservation, calls: 1, ready: make(chan struct{})}
	p.leases = append(p.leases, l)
	return l, true, nil
}

// begin gets the worker of a new lease. If that fails, it fails for all calls that wait for it, unless only
// this call was stopped.
func (p *Pool) begin(ctx context.Context, l *lease) error {
	defer close(l.ready)
	w, err := p.get(ctx, taskpacks.Log(ctx), l.kind)
	if err == nil {
		if w.mux == nil {
			w.mux = newMux(w)
		}
		p.host.watcher.add(w.group)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		l.mux = w.mux
		return nil
	}
	if l.err = copyError(err); ctx.Err() != nil {
		l.err = errNoSeat
	}
	p.removeLease(l)
	return err
}

// leave removes a call from a lease. The last one returns the worker to the pool.
func (p *Pool) leave(l *lease) {
	p.mu.Lock()
	l.calls--
	isLast := l.calls == 0
	if isLast {
		p.removeLease(l)
	}
	m := l.mux
	p.mu.Unlock()
	if isLast && m != nil {
		p.host.watcher.remove(m.w.group)
		p.keep(m.w, m.draining.Load())
	}
}

// removeLease keeps new calls from joining a lease. mu is held.
func (p *Pool) removeLease(l *lease) {
	p.leases = slices.DeleteFunc(p.leases, func(other *lease) bool { return other == l })
}

// replace lets the worker of a lease end after its calls, unless its predecessor still has calls. Each
// such worker takes memory that nobody has reserved.
func (p *Pool) replace(l *lease, why string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	isEnding := func(other *lease) bool {
		return other.kind == l.kind && other.reservation == l.reservation && other.mux != nil && other.mux.draining.Load()
	}
	if !slices.ContainsFunc(p.leases, isEnding) {
		p.host.log.Debug("a worker is replaced", "why", why)
		l.mux.draining.Store(true)
	}
}

// copyError returns an error for one of several calls. Their callers may add to its message.
func copyError(err error) error {
	failed, ok := errors.AsType[*taskpacks.Error](err)
	switch {
	case !ok:
		return err
	case taskpacks.IsPermanent(err):
		return taskpacks.Permanent(new(*failed))
	}
	return new(*failed)
}

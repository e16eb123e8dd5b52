package process

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/workers"
)

// maxOthers limits the idle workers of a pool whose resources or owner differ from those of the next call. If
// each call asks for a different amount of memory, for example, these workers are never used again.
const maxOthers = 8

// spareAfter is how long a worker is idle before the kernel is told to kill it first if memory runs out. Telling
// it before and after each call would take longer than a short call.
const spareAfter = 50 * time.Millisecond

var errSharedFolder = taskpacks.Permanent(&taskpacks.Error{
	Reason: taskpacks.ReasonError, Type: "FileError", Aborted: true,
	Message: "calls that share a process cannot have a folder, because the node could not tell whose files are whose: " +
		"remove the option concurrency, or call the task with options(folder=False)",
})

// Pool keeps worker processes for one program. It starts a worker when a call finds none idle, a few
// at a time, until there are as many as there are calls. If a call leaves child processes, they are
// killed together with the worker, so code that always does this gets a new worker for each call. A
// Pool is safe for concurrent use. Calls with a Request.Concurrency share their workers.
type Pool struct {
	keeper  *keeper
	program Program

	mu     sync.Mutex
	idle   []*worker    // sorted by last use; the last one is used next; guarded by mu
	leases []*lease     // of the shared workers that have calls, oldest first; guarded by mu
	busy   map[kind]int // the number of running calls that do not share their worker; guarded by mu
	warm   *warmth      // nil unless it keeps a worker warm; guarded by mu
	closed bool         // guarded by mu

	templates map[kind]*template     // guarded by mu
	reports   map[int]workers.Report // of the last template that could not load all, by its threads; guarded by mu
}

// Call runs a request in an idle worker, or starts a new one, and returns the result. The worker's
// output goes to the log of ctx's call, and its progress to taskpacks.Progress. It calls
// taskpacks.Ready when it has the worker.
//
// The error is one of these:
//   - a *taskpacks.Error from the worker, permanent if the worker says so
//   - a *taskpacks.Error with ReasonCrash or ReasonMemory if the worker died
//   - a *StartError
//   - the error of taskpacks.Ready
//   - taskpacks.ErrClosed
//   - an error that wraps ctx.Err(). In this case, Call returns only when the processes are gone,
//     up to Soft plus Term later.
func (p *Pool) Call(ctx context.Context, req Request) (json.RawMessage, error) {
	return p.CallFor(ctx, "", req)
}

// CallFor is Call for a request that must not share its process with those of other owners. A worker
// only runs calls for the owner of its first one.
func (p *Pool) CallFor(ctx context.Context, owner string, req Request) (json.RawMessage, error) {
	if err := p.keeper.groups.BeginCall(); err != nil {
		return nil, err
	}
	defer p.keeper.groups.EndCall()
	if ctx.Err() != nil {
		return nil, workers.StoppedError(ctx, nil)
	}
	kind := kindOf(ctx, owner, &req)
	kind.account = p.program.Cache.AccountOf(ctx, req.RunsCode)
	if req.Concurrency > 1 && kind.folder != "" {
		return nil, errSharedFolder
	}
	if req.Concurrency > 1 {
		return p.callShared(ctx, sharedKind(kind, &req), &req)
	}
	log, used := taskpacks.Log(ctx), taskpacks.UsageFrom(ctx)
	p.addBusy(kind, 1)
	defer p.addBusy(kind, -1)
	for {
		began := time.Now()
		w, err := p.get(ctx, log, kind, &req)
		if waited := time.Since(began); waited > time.Millisecond { // otherwise a worker was idle
			used.Import += waited
		}
		if err != nil {
			return nil, err
		}
		isNew, sent := w.idleAt.IsZero(), req // call changes the request
		result, err := w.Call(ctx, log, &sent, used)
		p.put(w)
		switch {
		case errors.Is(err, taskpacks.ErrOldFile) && !isNew: // no code has run, and the worker is gone
			kind.explainOldFile(log)
		case !errors.Is(err, workers.ErrUnread):
			return result, err
		case isNew:
			return nil, w.CrashError("")
		}
	}
}

// get returns an idle worker, or else a new one.
func (p *Pool) get(ctx context.Context, log io.Writer, k kind, req *Request) (*worker, error) {
	for {
		if w, err := p.getOnce(ctx, log, k, req); err != errAgain {
			return w, err
		}
	}
}

func (p *Pool) getOnce(ctx context.Context, log io.Writer, k kind, req *Request) (*worker, error) {
	if w, err := p.take(k); w != nil || err != nil {
		return w, err
	}
	if p.awaitWarm(ctx, k) {
		if w, err := p.take(k); w != nil || err != nil {
			return w, err
		}
	}
	turn, err := p.keeper.starts.awaitTurn(ctx, p, p.keeper.groups.Closing)
	if err != nil {
		return nil, err
	}
	defer turn.end()
	if w, err := p.take(k); w != nil || err != nil { // another call may have finished in the meantime
		return w, err
	}
	p.keeper.freeFolder(ctx)
	p.keeper.makeRoom(k.Memory)
	if k.isKept {
		p.keeper.checkSoon()
	}
	return p.newWorker(ctx, log, turn, k, req)
}

// newWorker starts a worker and waits until it is ready. Its output goes to log. It ends the turn
// early if the worker is slow.
func (p *Pool) newWorker(ctx context.Context, log io.Writer, turn *turn, k kind, req *Request) (_ *worker, err error) {
	spec := workers.Spec{
		Spec: launch.NewSpec(ctx, p.program), Account: k.account, Concurrency: k.concurrency, Loading: turn.holdWhileBusy,
		Echo: req.RunsCode && k.concurrency == 0,
	}
	spec.Resources = k.Resources
	spec.Env = slices.Concat(k.env(), spec.Env) // the runner's own variables, such as PATH, count more
	var w *workers.Worker
	if of, ok := p.templateKind(ctx, k, req); ok {
		w, err = p.fork(ctx, log, turn, spec, of, req)
	}
	if w == nil && err == nil {
		w, err = workers.Start(ctx, p.keeper.workers, spec, log)
	}
	if err != nil {
		return nil, err
	}
	return &worker{Worker: w, kind: k}, nil
}

// Close ends each worker as soon as its call has finished, and does not wait for that. Later calls
// return taskpacks.ErrClosed.
func (p *Pool) Close() error {
	p.KeepWarm(nil)
	p.mu.Lock()
	p.closed = true
	idle := p.idle
	p.idle = nil
	p.mu.Unlock()
	for _, w := range idle {
		w.Retire()
	}
	p.retireTemplates()
	p.keeper.mu.Lock()
	defer p.keeper.mu.Unlock()
	delete(p.keeper.pools, p)
	return nil
}

// take returns the idle worker that suits a call best, or nil if there is none.
func (p *Pool) take(k kind) (*worker, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, taskpacks.ErrClosed
	}
	for n := p.findIdle(k); n >= 0; n = p.findIdle(k) {
		w := p.idle[n]
		p.idle = slices.Delete(p.idle, n, n+1)
		if w.spare {
			w.spare = false
			w.SetIdle(false)
		}
		if p.warm != nil && p.warm.startsLike(k) {
			p.warm.pause, p.warm.notBefore = 0, time.Time{}
		}
		if w.kind != k {
			w.moveTo(k)
		}
		if !w.IsOutdated() {
			return w, nil
		}
		w.Retire()
	}
	if len(p.idle) >= maxOthers {
		if n := slices.IndexFunc(p.idle, func(w *worker) bool { return !p.keeps(w) }); n >= 0 {
			p.removeIdle(n)
		}
	}
	return nil, nil
}

// findIdle returns the index of the last idle worker of this kind, or else of one that is kept from an earlier start,
// or -1. mu is held.
func (p *Pool) findIdle(k kind) int {
	var other *worker
	for n := len(p.idle) - 1; n >= 0; n-- {
		w := p.idle[n]
		if w.IsUnused() && w.startsLike(k) && w.kind.folder == k.folder && w.watchedFor == k.watchedFor {
			w.kind = k
		}
		switch {
		case w.kind == k:
			return n
		case k.replaces(w.kind):
			p.removeIdle(n)
		case other == nil && w.mayMoveTo(k):
			other = w
		}
	}
	return slices.Index(p.idle, other)
}

// removeIdle retires an idle worker. mu is held.
func (p *Pool) removeIdle(i int) *worker {
	w := p.idle[i]
	p.idle = slices.Delete(p.idle, i, i+1)
	w.idle.Stop()
	w.Retire()
	return w
}

// put returns a worker to the pool after a call, or retires it if it should not run another one.
func (p *Pool) put(w *worker) {
	if !w.Reusable {
		return // call has already ended it
	}
	p.keep(w, w.IsDone())
}

// keep makes a worker idle, or retires it if it is done.
func (p *Pool) keep(w *worker, done bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || done {
		w.Retire()
		return
	}
	w.idleAt = time.Now()
	p.idle = append(p.idle, w)
	if wait := min(spareAfter, p.keeper.idle); w.idle == nil {
		w.idle = time.AfterFunc(wait, func() { p.expire(w) })
	} else {
		w.idle.Reset(wait)
	}
}

// addBusy changes the number of running calls.
func (p *Pool) addBusy(k kind, calls int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.busy[k] += calls; p.busy[k] == 0 {
		delete(p.busy, k)
	}
}

// Workers returns the number of idle workers, and of those that run calls or are starting.
func (p *Pool) Workers() (idle, busy int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, calls := range p.busy {
		busy += calls
	}
	return len(p.idle), busy + len(p.leases)
}

// expire marks an idle worker as spare, and retires it after Config.Idle, unless the pool keeps it.
func (p *Pool) expire(w *worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch i, left := slices.Index(p.idle, w), p.keeper.idle-time.Since(w.idleAt); {
	case i < 0:
	case p.isUnwanted(w):
		p.removeIdle(i)
	default:
		w.spare = true
		w.SetIdle(true)
		if left > 0 {
			w.idle.Reset(left)
		}
	}
}

// maxUnread is how many workers may die before they begin a call, until the call fails.
const maxUnread = 3

// lease is the use of a worker by the calls of one reservation. It lasts from the first call, which gets the
// worker, until no call is left. Then the worker is idle like any other.
type lease struct {
	kind
	reservation uint64
	calls       int // guarded by the pool's mu

	ready chan struct{} // closed when one of the following is set
	w     *worker       // set under the pool's mu
	err   error         // why there is no worker
}

// callShared runs a request in a worker that other calls use at the same time.
func (p *Pool) callShared(ctx context.Context, k kind, req *Request) (json.RawMessage, error) {
	for unread := 0; ; {
		result, err := p.callOnLease(ctx, k, *req)
		switch {
		case errors.Is(err, workers.ErrUnread) && unread < maxUnread:
			unread++
		case !errors.Is(err, workers.ErrNoSeat):
			return result, err
		}
		if ctx.Err() != nil {
			return nil, workers.StoppedError(ctx, nil)
		}
	}
}

func (p *Pool) callOnLease(ctx context.Context, k kind, req Request) (json.RawMessage, error) {
	call, _ := taskpacks.CallFrom(ctx)
	began, used := time.Now(), taskpacks.UsageFrom(ctx)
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
		return nil, workers.StoppedError(ctx, nil)
	}
	used.Import += time.Since(began)
	if l.err != nil {
		return nil, workers.CopyError(l.err)
	}
	result, err := l.w.Mux.Call(ctx, &req, used)
	l.w.Measure(used)
	if why := l.w.Mux.AfterCall(err != nil); why != "" {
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
	for _, l := range p.leases {
		isUsable := l.w == nil || !l.w.Mux.Draining.Load() && !l.w.IsOutdated()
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
	w, err := p.get(ctx, taskpacks.Log(ctx), l.kind, &Request{})
	if err == nil {
		if w.Mux == nil {
			w.Share()
		}
		w.WatchMemory()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		l.w = w
		return nil
	}
	if l.err = workers.CopyError(err); ctx.Err() != nil {
		l.err = workers.ErrNoSeat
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
	w := l.w
	p.mu.Unlock()
	if isLast && w != nil {
		w.UnwatchMemory()
		p.keep(w, w.Mux.Draining.Load())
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
		return other.kind == l.kind && other.reservation == l.reservation && other.w != nil && other.w.Mux.Draining.Load()
	}
	if !slices.ContainsFunc(p.leases, isEnding) {
		p.keeper.log.Debug("a worker is replaced", "why", why)
		l.w.Mux.Draining.Store(true)
	}
}

package process

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks"
)

// maxOthers limits the idle workers of a pool whose resources or owner differ from those of the next call. If
// each call asks for a different amount of memory, for example, these workers are never used again.
const maxOthers = 8

// spareAfter is how long a worker is idle before the kernel is told to kill it first if memory runs out. Telling
// it before and after each call would take longer than a short call.
const spareAfter = 50 * time.Millisecond

// Pool keeps worker processes for one program. It starts a worker when a call finds none idle, a few
// at a time, until there are as many as there are calls. If a call leaves child processes, they are
// killed together with the worker, so code that always does this gets a new worker for each call. A
// Pool is safe for concurrent use. Calls with a Request.Concurrency share their workers.
type Pool struct {
	host    *Host
	program Program

	mu     sync.Mutex
	idle   []*worker    // sorted by last use; the last one is used next; guarded by mu
	leases []*lease     // of the shared workers that have calls, oldest first; guarded by mu
	busy   map[kind]int // the number of running calls that do not share their worker; guarded by mu
	warm   *warmth      // nil unless it keeps a worker warm; guarded by mu
	closed bool         // guarded by mu
}

// NewPool returns a Pool. It starts the first worker with the first call.
func (h *Host) NewPool(program Program) *Pool {
	p := &Pool{host: h, program: program, busy: map[kind]int{}}
	h.mu.Lock()
	defer h.mu.Unlock()
	p.closed = h.closed
	if !p.closed {
		h.pools[p] = struct{}{}
	}
	return p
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
	if err := p.host.beginCall(); err != nil {
		return nil, err
	}
	defer p.host.endCall()
	if ctx.Err() != nil {
		return nil, stoppedError(ctx, nil)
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
		w, err := p.get(ctx, log, kind)
		if waited := time.Since(began); waited > time.Millisecond { // otherwise a worker was idle
			used.Import += waited
		}
		if err != nil {
			return nil, err
		}
		isNew, sent := w.idleAt.IsZero(), req // call changes the request
		result, err := w.call(ctx, log, &sent, used)
		p.put(w)
		switch {
		case errors.Is(err, taskpacks.ErrOldFile) && !isNew: // no code has run, and the worker is gone
			kind.explainOldFile(log)
		case !errors.Is(err, errUnread):
			return result, err
		case isNew:
			return nil, w.crashError("")
		}
	}
}

// kind is what a worker was started for. It runs only calls of the same kind.
type kind struct {
	resources
	owner       string // see Pool.CallFor
	account     string // whose ~/.cache it has; "" unless each user has their own
	startEnv    string // Request.StartEnv, each followed by a zero byte
	concurrency int    // 0 if it runs one call at a time
	folder      string // taskpacks.Folder.Group; "" without one
	family      string // taskpacks.Folder.Family; "" without one
	callEnv     string // what all Request.Env of a shared or kept worker have in common
	start       string // Request.Start
	watchedFor  string // taskpacks.Outside.Group; "" without one
	isKept      bool   // Request.Keep
}

func kindOf(ctx context.Context, owner string, req *Request) kind {
	k := kind{resources: resourcesOf(ctx), owner: owner, start: req.Start, isKept: req.Keep}
	if req.Keep { // it may have loaded something with a secret
		k.callEnv = commonEnv(req)
	}
	call, _ := taskpacks.CallFrom(ctx)
	if call.Folder != nil {
		k.folder, k.family = call.Folder.Group(), call.Folder.Family()
	}
	if call.Outside != nil {
		k.watchedFor = call.Outside.Group
	}
	if len(req.StartEnv) > 0 {
		k.startEnv = strings.Join(slices.Sorted(slices.Values(req.StartEnv)), "\x00") + "\x00"
	}
	return k
}

// env returns the variables that a worker of this kind has from its start.
func (k kind) env() []string {
	return strings.FieldsFunc(k.startEnv, func(r rune) bool { return r == 0 })
}

// replaces reports whether k has the same variables as old, but with other values.
func (k kind) replaces(old kind) bool {
	return k.startEnv != old.startEnv && k.owner == old.owner && slices.EqualFunc(k.env(), old.env(), func(a, b string) bool {
		name, _, _ := strings.Cut(a, "=")
		return strings.HasPrefix(b, name+"=")
	})
}

// get returns an idle worker, or else a new one.
func (p *Pool) get(ctx context.Context, log io.Writer, k kind) (*worker, error) {
	w, err := p.take(k)
	if err != nil {
		return nil, err
	}
	if w != nil {
		return w, nil
	}
	if p.awaitWarm(ctx, k) {
		if w, err := p.take(k); w != nil || err != nil {
			return w, err
		}
	}
	turn, err := p.host.awaitTurn(ctx, p)
	if err != nil {
		return nil, err
	}
	defer turn.end()
	if w, err := p.take(k); w != nil || err != nil { // another call may have finished in the meantime
		return w, err
	}
	p.host.freeFolder(ctx)
	p.host.makeRoom(k.memory)
	if k.isKept {
		p.host.checkSoon()
	}
	return p.newWorker(ctx, log, turn, k)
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
		w.retire()
	}
	p.host.mu.Lock()
	defer p.host.mu.Unlock()
	delete(p.host.pools, p)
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
			w.setIdle(false)
		}
		if p.warm != nil && p.warm.startsLike(k) {
			p.warm.pause, p.warm.notBefore = 0, time.Time{}
		}
		if w.kind != k {
			w.moveTo(k)
		}
		if w.version == p.host.cfg.Sandbox.Version() {
			return w, nil
		}
		w.retire()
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
		if w.isUnused() && w.startsLike(k) && w.kind.folder == k.folder && w.watchedFor == k.watchedFor {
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
	w.retire()
	return w
}

// removeIdle retires the idle workers of all pools that match, and returns them.
func (h *Host) removeIdle(match func(*worker) bool) (ended []*worker) {
	for _, p := range h.allPools() {
		p.mu.Lock()
		for i := len(p.idle) - 1; i >= 0; i-- {
			if match(p.idle[i]) {
				ended = append(ended, p.removeIdle(i))
			}
		}
		p.mu.Unlock()
	}
	return ended
}

func (h *Host) allPools() []*Pool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Collect(maps.Keys(h.pools))
}

// put returns a worker to the pool after a call, or retires it if it should not run another one.
func (p *Pool) put(w *worker) {
	if !w.reusable {
		return // call has already ended it
	}
	p.keep(w, w.spent || w.calls == p.host.cfg.MaxCalls || w.isTooLarge() || w.isLeaking())
}

// keep makes a worker idle, or retires it if it is done.
func (p *Pool) keep(w *worker, done bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed || done {
		w.retire()
		return
	}
	w.idleAt = time.Now()
	p.idle = append(p.idle, w)
	if wait := min(spareAfter, p.host.cfg.Idle); w.idle == nil {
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
	switch i, left := slices.Index(p.idle, w), p.host.cfg.Idle-time.Since(w.idleAt); {
	case i < 0:
	case p.isUnwanted(w):
		p.removeIdle(i)
	default:
		w.spare = true
		w.setIdle(true)
		if left > 0 {
			w.idle.Reset(left)
		}
	}
}

const (
	// tokenVariable is the only entry of Request.Env that may differ between the calls of a shared or kept worker.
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
	k.concurrency, k.callEnv = req.Concurrency, commonEnv(req)
	return k
}

// commonEnv returns the entries of Request.Env that do not differ for each call.
func commonEnv(req *Request) string {
	env := slices.DeleteFunc(slices.Clone(req.Env), func(v string) bool { return strings.HasPrefix(v, tokenVariable) })
	slices.Sort(env)
	return strings.Join(env, "\x00")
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
		return nil, stoppedError(ctx, nil)
	}
	used.Import += time.Since(began)
	if l.err != nil {
		return nil, copyError(l.err)
	}
	result, err := l.mux.call(ctx, &req, used)
	l.mux.w.measure(used)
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

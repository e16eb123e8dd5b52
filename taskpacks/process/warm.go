package process

import (
	"context"
	"io"
	"maps"
	"slices"
	"time"

	"pytasks/taskpacks"
)

const (
	// warmCheck is how often the Host looks at its warm workers and at the memory that is left for them.
	warmCheck = time.Second
	// After the start of a warm worker, the next start waits for firstWarmPause. The pause doubles until a call gets
	// such a worker, so a program that keeps dying is started less and less often.
	firstWarmPause, maxWarmPause = 2 * time.Second, 10 * time.Minute
	// leastWarmSize is how many bytes a worker is expected to need before it has been measured.
	leastWarmSize = 32 << 20
)

// Warm describes the calls for which a Pool keeps a worker ready.
type Warm struct {
	CPU         float64  // as in taskpacks.Call, above 0
	Memory      int64    // likewise
	Concurrency int      // as in Request
	StartEnv    []string // likewise
}

// warmth is what a pool knows about its warm worker. The pool's mu guards it.
type warmth struct {
	kind
	size      int64 // the memory that the worker had when it was last measured, in bytes
	isCrowded bool  // tasks need that memory
	pause     time.Duration
	notBefore time.Time  // of the next start
	start     *warmStart // nil unless the worker is starting
}

// warmStart is the start of a worker that no call has asked for.
type warmStart struct {
	cancel    context.CancelFunc
	done      chan struct{}
	isAwaited bool // a call waits for it; guarded by the pool's mu
}

// KeepWarm makes the pool start a worker before a call needs it, keep it past Config.Idle, and replace it when it ends.
// The worker only gets memory that tasks leave free. nil ends all that. KeepWarm does not wait.
func (p *Pool) KeepWarm(want *Warm) {
	var next *warmth
	if want != nil {
		ctx := taskpacks.WithCall(context.Background(), taskpacks.Call{CPU: want.CPU, Memory: want.Memory})
		next = &warmth{kind: kindOf(ctx, "", &Request{StartEnv: want.StartEnv}), size: leastWarmSize}
		if want.Concurrency > 1 {
			next.concurrency = want.Concurrency
		}
	}
	p.mu.Lock()
	old := p.warm
	if old == next || old != nil && next != nil && old.kind == next.kind {
		p.mu.Unlock()
		return
	}
	if old != nil && old.start != nil {
		old.start.cancel()
	}
	p.warm = next
	p.removeMatching(p.isUnwanted)
	p.mu.Unlock()
	p.keeper.checkSoon()
}

// checkSoon wakes keepWarm.
func (kp *keeper) checkSoon() {
	select {
	case kp.warmChanged <- struct{}{}:
	default:
	}
}

// startsLike reports whether workers of both kinds are the same until their first call.
func (k kind) startsLike(other kind) bool {
	return k.Resources == other.Resources && k.startEnv == other.startEnv && k.concurrency == other.concurrency &&
		k.account == other.account
}

// covers reports whether a worker of a kind counts as the warm one. m may be nil.
func (m *warmth) covers(k kind) bool {
	return m != nil && k.owner == "" && m.startsLike(k)
}

// warmWorker returns the idle worker that the pool keeps, or nil. mu is held.
func (p *Pool) warmWorker() *worker {
	for _, w := range slices.Backward(p.idle) {
		if p.warm.covers(w.kind) && !p.warm.isCrowded {
			return w
		}
	}
	return nil
}

// isUnwanted reports whether an idle worker should end. mu is held.
func (p *Pool) isUnwanted(w *worker) bool {
	return isClosed(w.Exited) || w.IsOutdated() ||
		(w.IsUnused() || time.Since(w.idleAt) >= p.keeper.idle) && !p.keeps(w)
}

// keeps reports whether an idle worker stays past Config.Idle. mu is held.
func (p *Pool) keeps(w *worker) bool { return w.isKept || w == p.warmWorker() }

// removeMatching retires the idle workers that match, and returns them. mu is held.
func (p *Pool) removeMatching(match func(*worker) bool) (ended []*worker) {
	for i := len(p.idle) - 1; i >= 0; i-- {
		if match(p.idle[i]) {
			ended = append(ended, p.removeIdle(i))
		}
	}
	return ended
}

// awaitWarm waits for a warm worker that is starting, because a second import would only slow it down. It returns false at
// once if that worker does not suit the call, or if another call waits for it.
func (p *Pool) awaitWarm(ctx context.Context, k kind) bool {
	p.mu.Lock()
	if p.warm == nil || p.warm.start == nil || p.warm.start.isAwaited || !p.warm.startsLike(k) {
		p.mu.Unlock()
		return false
	}
	start := p.warm.start
	start.isAwaited = true
	p.mu.Unlock()
	select {
	case <-start.done:
	case <-ctx.Done():
		p.mu.Lock()
		defer p.mu.Unlock()
		start.isAwaited = false
	}
	return true
}

// keepWarm looks after the warm workers of all pools, and the kept ones, until the Host is closed. It sleeps while
// there are none.
func (kp *keeper) keepWarm() {
	var tick <-chan time.Time
	for {
		select {
		case <-kp.groups.Closing:
			return
		case <-kp.warmChanged:
		case <-tick:
		}
		pools := slices.DeleteFunc(kp.allPools(), func(p *Pool) bool { return !p.wantsWarm() && p.Models() == 0 })
		if tick = nil; len(pools) == 0 {
			continue
		}
		room := kp.trimKept(pools, kp.idle, kp.groups.SpareMemory())
		for _, p := range pools {
			room -= p.checkWarm(room)
		}
		tick = time.After(warmCheck)
	}
}

func (p *Pool) wantsWarm() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.warm != nil
}

// checkWarm starts the warm worker if it is missing and fits into room, and gives it up if room is negative. It returns
// how many bytes that takes, or a negative number for those that it frees.
func (p *Pool) checkWarm(room int64) int64 {
	p.mu.Lock()
	m := p.warm
	if m == nil || p.closed {
		p.mu.Unlock()
		return 0
	}
	m.isCrowded = false
	p.removeMatching(p.isUnwanted)
	w := p.warmWorker()
	p.mu.Unlock()
	var size int64
	if w != nil {
		size = w.Size()
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	m.isCrowded = room < 0
	switch {
	case p.warm != m:
	case w != nil:
		m.size = max(size, leastWarmSize)
		if p.removeMatching(p.isUnwanted); m.isCrowded {
			return -size
		}
	case m.start != nil:
		if m.isCrowded && !m.start.isAwaited {
			m.start.cancel()
		}
	case room >= m.size && !time.Now().Before(m.notBefore) && !p.hasWorkerFor(m):
		ctx, cancel := context.WithCancel(context.Background())
		m.start = &warmStart{cancel: cancel, done: make(chan struct{})}
		p.keeper.groups.Go(func() { p.startWarm(ctx, m) })
		return m.size
	}
	return 0
}

// hasWorkerFor reports whether the pool has a worker that is the warm one, or will be after its calls. mu is held.
func (p *Pool) hasWorkerFor(m *warmth) bool {
	return p.warmWorker() != nil || slices.ContainsFunc(slices.Collect(maps.Keys(p.busy)), m.covers) ||
		slices.ContainsFunc(p.leases, func(l *lease) bool { return m.covers(l.kind) })
}

// startWarm starts a worker and makes it idle. If that fails, the next call starts its own, and gets the error.
func (p *Pool) startWarm(ctx context.Context, m *warmth) {
	var w *worker
	turn, err := p.keeper.starts.awaitTurn(ctx, p.keeper, p.keeper.groups.Closing) // one owner for all pools, so that calls get their turns first
	if err == nil {
		w, err = p.newWorker(ctx, io.Discard, turn, m.kind, &Request{})
		turn.end()
	}
	p.mu.Lock()
	m.pause = min(max(2*m.pause, firstWarmPause), maxWarmPause)
	pause, start := m.pause, m.start
	m.notBefore = time.Now().Add(pause)
	p.mu.Unlock()
	if err == nil {
		w.DetachLog()
		p.keep(w, false)
	} else if ctx.Err() == nil && !p.keeper.groups.IsClosed() { // the error is not logged: it may show the pack's variables
		p.keeper.log.Warn("could not start a warm worker, will retry", "pack", p.program.Name, "in", pause)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	m.start = nil
	start.cancel()
	close(start.done)
}

package cluster

import (
	"context"
	"sync"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
)

// proposalGate counts proposals in flight. It refuses new ones during a transfer of leadership and
// after Close.
type proposalGate struct {
	mu       sync.Mutex
	inFlight int           // guarded by mu
	paused   bool          // guarded by mu
	closed   bool          // guarded by mu
	idle     chan struct{} // closed when no proposal is in flight; nil if nothing waits for that; guarded by mu
}

// enter admits a proposal, which must call leave when it is done. It returns ErrNotLeader while the
// gate is paused, and ErrClosed after close.
func (g *proposalGate) enter() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.closed:
		return wire.ErrClosed
	case g.paused:
		return wire.ErrNotLeader
	}
	g.inFlight++
	return nil
}

func (g *proposalGate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.inFlight--; g.inFlight == 0 && g.idle != nil {
		close(g.idle)
		g.idle = nil
	}
}

// pause refuses new proposals until resume is called. The returned channel is closed when no
// proposal is in flight any more.
func (g *proposalGate) pause() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.paused = true
	return g.whenIdle()
}

func (g *proposalGate) resume() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.paused = false
}

// close refuses new proposals for good. It returns the same channel as pause.
func (g *proposalGate) close() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	return g.whenIdle()
}

// whenIdle returns a channel that is closed when no proposal is in flight. The caller holds mu.
func (g *proposalGate) whenIdle() <-chan struct{} {
	if g.idle == nil {
		g.idle = make(chan struct{})
	}
	idle := g.idle
	if g.inFlight == 0 {
		close(g.idle)
		g.idle = nil
	}
	return idle
}

const readTimeout = 5 * time.Second // for one round, independent of its callers' contexts

// rounds lets concurrent readers share one request to the leader. A reader only joins a round that
// has not started: the answer of a running round may be older than the read.
type rounds struct {
	life *loops.Group
	ask  func(context.Context) (uint64, error)

	mu      sync.Mutex
	next    *round // guarded by mu: the next round, which readers can still join; nil means none
	running bool   // guarded by mu
}

type round struct {
	done  chan struct{}
	index uint64
	err   error
}

// join returns the round that answers a reader, or nil if the node is closing.
func (rs *rounds) join() *round {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.next == nil {
		rs.next = &round{done: make(chan struct{})}
	}
	if rs.running = rs.running || rs.life.TryGo(rs.run); !rs.running {
		return nil
	}
	return rs.next
}

func (rs *rounds) run() {
	for {
		rs.mu.Lock()
		r := rs.next
		rs.next = nil
		rs.running = r != nil
		rs.mu.Unlock()
		if r == nil {
			return
		}
		ctx, cancel := context.WithTimeout(rs.life, readTimeout)
		r.index, r.err = rs.ask(ctx)
		cancel()
		close(r.done)
	}
}

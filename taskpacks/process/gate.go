package process

import (
	"context"
	"slices"
	"sync"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/internal/workers"
)

const (
	// A worker that is still starting gives up its turn when it is found asleep twice in a row, for
	// example because it downloads something, or after maxTurn.
	turnCheck = 100 * time.Millisecond
	maxTurn   = 10 * time.Second
)

// startGate limits how many processes start at the same time. Hundreds of interpreters that load their
// modules at once are no faster than a few after each other, but they leave no CPU and no disk for the
// node.
//
// Each start belongs to an owner, such as a pool. An owner that has no start in progress never waits, so a
// pack with a slow import does not hold up other packs.
type startGate struct {
	limit int

	mu      sync.Mutex
	total   int         // turns in progress; guarded by mu
	active  map[any]int // the same, by owner; guarded by mu
	waiting []*turn     // oldest first; guarded by mu
}

// turn is the permission to start a process.
type turn struct {
	gate    *startGate
	owner   any
	granted chan struct{}
	once    sync.Once
}

func newStartGate(limit int) *startGate { return &startGate{limit: limit, active: map[any]int{}} }

// awaitTurn waits until owner may start a process. The caller must end the turn.
func (s *startGate) awaitTurn(ctx context.Context, owner any, closing <-chan struct{}) (*turn, error) {
	t := s.request(owner)
	select {
	case <-t.granted:
		return t, nil
	case <-ctx.Done():
		t.end()
		return nil, workers.StoppedError(ctx, nil)
	case <-closing:
		t.end()
		return nil, taskpacks.ErrClosed
	}
}

func (s *startGate) request(owner any) *turn {
	t := &turn{gate: s, owner: owner, granted: make(chan struct{})}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting = append(s.waiting, t)
	s.grant()
	return t
}

// grant gives turns to the owners that have the fewest. mu is held.
func (s *startGate) grant() {
	for len(s.waiting) > 0 {
		next := slices.MinFunc(s.waiting, func(a, b *turn) int { return s.active[a.owner] - s.active[b.owner] })
		if s.total >= s.limit && s.active[next.owner] > 0 {
			return
		}
		s.waiting = slices.DeleteFunc(s.waiting, func(t *turn) bool { return t == next })
		s.total++
		s.active[next.owner]++
		close(next.granted)
	}
}

// end ends the turn, or stops waiting for it. It may be called twice.
func (t *turn) end() {
	t.once.Do(func() {
		s := t.gate
		s.mu.Lock()
		defer s.mu.Unlock()
		if i := slices.Index(s.waiting, t); i >= 0 {
			s.waiting = slices.Delete(s.waiting, i, i+1)
			return
		}
		s.total--
		if s.active[t.owner]--; s.active[t.owner] == 0 {
			delete(s.active, t.owner)
		}
		s.grant()
	})
}

// holdWhileBusy ends the turn when ctx ends, or when the process no longer needs a CPU or a disk.
func (t *turn) holdWhileBusy(ctx context.Context, pid int) {
	defer t.end()
	tick := time.NewTicker(turnCheck)
	defer tick.Stop()
	for began, asleep := time.Now(), 0; asleep < 2 && time.Since(began) < maxTurn; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if asleep++; procfs.IsBusy(pid) {
			asleep = 0
		}
	}
}

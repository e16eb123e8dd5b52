package scheduler

import (
	"time"

	"pytasks/scheduler/internal/placement"
)

// FirstArrival is how long a machine is expected to take from its order until it works, before one has arrived.
const FirstArrival = placement.FirstArrival

// Waiting is a number of equal tasks that wait for a node.
type Waiting = placement.Waiting

// Unplaced returns the tasks that would start at once on more nodes, nil if this node is not the leader.
func (s *Scheduler) Unplaced() []Waiting {
	t := s.term.Load()
	if t == nil || t.isPaused() {
		return nil
	}
	nowMs := s.state.Now()
	if t.clockReady() { // before that, the clock would start with this node's own time, which may be wrong
		nowMs = t.clock.now()
	}
	runs, _ := s.cfg.State.(placement.Runs)
	return t.placer.Unplaced(t.workers.list(), time.Now(), nowMs-s.state.ClockOffset(), runs)
}

// DiskBudget returns how many bytes the voter with the least space has for tasks, including those that finished work
// would give up. It is 0 if that is unknown, or this node is not the leader.
func (s *Scheduler) DiskBudget() int64 {
	t := s.term.Load()
	if t == nil {
		return 0
	}
	budget, _ := t.workers.smallestBudget()
	return budget.bytes
}

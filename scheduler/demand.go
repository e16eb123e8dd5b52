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
	return t.placer.Unplaced(t.workers.list(), time.Now(), t.peekNow()-s.state.ClockOffset())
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

package scheduler

import (
	"time"

	"pytasks/fsm"
	"pytasks/scheduler/internal/placement"
)

// Preparation is a release that one boot of a node prepares.
type Preparation = placement.Preparation

// ToPrepare returns which nodes should prepare which scripts now, nil if this node is not the leader. queued has
// examples of the scripts' tasks that have come since the last call. asked says when nodes were asked, and ToPrepare
// adds its result.
func (s *Scheduler) ToPrepare(
	isScript func(release string) bool, queued []*fsm.Task, asked map[Preparation]time.Time,
) []Preparation {
	t := s.term.Load()
	if t == nil {
		return nil
	}
	return t.placer.ToPrepare(t.workers.list(), time.Now(), isScript, queued, asked)
}

// FirstArrival is how long a machine is expected to take from its order until it works, before one has arrived.
const FirstArrival = placement.FirstArrival

// unplaced is Unplaced for a term.
func (s *Scheduler) unplaced(t *term) []Waiting {
	runs, ok := s.cfg.State.(placement.Runs)
	if !ok {
		runs = noRuns{}
	}
	nowMs := max(s.Time(), s.state.Now())
	if t.clockReady() { // before that, the clock would start with this node's own time, which may be wrong
		nowMs = t.clock.now()
	}
	return t.placer.Unplaced(t.workers.list(), time.Now(), nowMs-s.state.ClockOffset(), runs)
}

// noRuns stands for a State without runs.
type noRuns struct{}

func (noRuns) Run(_, _ string) (*fsm.RunState, error) { return nil, fsm.ErrNotFound }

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

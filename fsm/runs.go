package fsm

import (
	"pytasks/fsm/internal/runs"
	"pytasks/fsm/store"
)

// This file connects tasks with package runs.

// MaxIdleRuns limits the runs without unfinished tasks that a user keeps, once for those that can be resumed and once
// for the others.
const MaxIdleRuns = runs.MaxIdle

// maxResume limits a Resume, in bytes.
const maxResume = 64 << 10

func validRun(n *NewTask) bool {
	return n.Run == "" && n.Resume == nil && !n.Program || runs.ValidName(n.Run) && n.Resume.SizeVT() <= maxResume
}

func (c *contents) loadRuns(tx store.Tx) (err error) {
	c.runs, err = runs.Load(tx, c.mem.Runs)
	return err
}

// joinRun prepares a new task for its run. If that is cancelled, the task ends at once: a refusal would fail the other
// tasks of its batch, too.
func (a *applier) joinRun(t *Task, n *NewTask) error {
	var isCancelled bool
	if t.RunStart, isCancelled = a.runs.Join(t); isCancelled && !t.Program {
		t.Attempt, t.NodeBoot, t.AssignedMs = 0, nil, 0
		endTask(t, a.clock(), Status_REVOKED, ReasonRunCancelled)
	}
	if len(n.RetryOf) == 0 {
		return nil
	}
	old, _, err := a.findTask(n.RetryOf)
	if old.GetStatus().Final() && old.Owner == t.Owner && old.Run == t.Run && a.runs.Replace(a.input(), old) {
		t.RunStart = old.RunStart // the program of a later start has sent this call itself
	}
	return err
}

// cancelReason returns the reason of a task that is cancelled now.
func (a *applier) cancelReason(t *Task) string {
	if _, isCancelled := a.runs.Join(t); isCancelled {
		return ReasonRunCancelled
	}
	return ReasonCancelled
}

// Run returns a run. The error is ErrNotFound if there is none.
func (s *State) Run(owner, name string) (*RunState, error) {
	if s.IsExcerpt() {
		return nil, ErrNoLog
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if r := s.runs.Get(owner, name); r != nil && name != "" {
		return r, nil
	}
	return nil, ErrNotFound
}

// Runs returns the runs that match, in a random order. Each user also has one with the name "", whose Used is about
// all of their tasks.
func (s *State) Runs(match func(owner, name string) bool) ([]*RunState, error) {
	if s.IsExcerpt() {
		return nil, ErrNoLog
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.runs.Select(match), nil
}

// Scan calls found for the tasks that match a filter, newest first, until it returns false. It reads as many records
// as Count, and returns the Filter.Cursor of the rest, or "". found must not keep any part of its argument.
func (s *State) Scan(f Filter, found func(*Task) (more bool)) (next string, err error) {
	if s.IsExcerpt() {
		return "", ErrNoLog
	}
	key, err := s.visit(f, maxCountScan, func(t *Task, _ []byte) (bool, error) { return found(t), nil })
	return cursorBelow(key), err
}

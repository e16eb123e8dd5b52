package executor

import (
	"slices"
	"time"

	"pytasks/fsm"
)

// This file keeps the attempts that wait for room in order, and gives them back if they wait too long.

const (
	// stuckAfter is how long attempts may wait while none can start. After that they go back to the
	// queue, because another node may have room for them.
	stuckAfter = 250 * time.Millisecond
	// maxWait is how long an attempt may wait while others start. The leader has expected a fraction of that,
	// so their function has become slower.
	maxWait = 2 * time.Second
	// yieldEvery says how often an urgent attempt lets a less urgent one go first, so that none waits for ever.
	yieldEvery = 16
)

// addWaiting puts an attempt behind those of the same or a higher priority. mu is held.
func (e *Executor) addWaiting(a *attempt) {
	at := len(e.waiting)
	for at > 0 && e.waiting[at-1].task.Priority < a.task.Priority {
		at--
	}
	if at < len(e.waiting) {
		if e.overtakes++; e.overtakes%yieldEvery == 0 {
			at++
		}
	}
	e.waiting = slices.Insert(e.waiting, at, a)
}

// requeueStuck requeues the waiting attempts if there has been no room for stuckAfter, or if one has waited
// for maxWait. Below level 4, only the first counts, because each requeue skips the number of an attempt.
func (e *Executor) requeueStuck() {
	e.mu.Lock()
	defer e.mu.Unlock()
	isStuck, isFree := time.Since(e.lastStart) >= stuckAfter, e.hasLevel(fsm.Level4)
	isLate := func(a *attempt) bool {
		return (isStuck || isFree && !a.dropped && time.Since(a.accepted) >= maxWait) && e.canStart(a)
	}
	if slices.ContainsFunc(e.waiting, isLate) {
		e.requeueWaiting()
	}
}

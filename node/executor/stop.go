package executor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
)

// drainGrace is how long Drain waits for code that it has told to stop. Processes are killed after
// 4 s. That leaves 2 s to commit the requeue.
const drainGrace = 6 * time.Second

// A program is saved after it has been stopped. lastSaveTimeout limits that, and drainSaveGrace does if its node shuts
// down, which service managers allow 90 s for.
const lastSaveTimeout, drainSaveGrace = 10 * time.Minute, 30 * time.Second

// failOverdue fails the attempts whose code does not stop after its timeout. Their tasks are not
// retried, because the next attempt would run at the same time as this one. The attempts keep their
// CPUs, memory and GPUs until the code returns. An attempt that shares a process is not overdue before its
// neighbours are, because the process is killed only after them.
func (e *Executor) failOverdue() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, a := range e.attempts {
		limit := a.unlessProgram(stopTimeout, lastSaveTimeout)
		if e.wantsOutcome(a) && !a.returned && a.startTimer == nil && time.Since(a.held.lastEnd) > limit {
			f := a.timedOut()
			f.Permanent = true
			f.Error.Message += fmt.Sprintf(", and its code does not stop; the task will not be retried, "+
				"because the code is still running on node %s", e.cfg.Node)
			e.reportOutcome(a, f)
		}
	}
}

func (a *attempt) unlessProgram(usual, ofProgram time.Duration) time.Duration {
	if a.task.Program {
		return ofProgram
	}
	return usual
}

// stopIfCancelled stops an attempt if the newest record of its task asks for that. mu is held.
func (e *Executor) stopIfCancelled(a *attempt, t *fsm.Task) {
	switch {
	case !t.IsStopping() || t.Attempt != a.task.Attempt:
	case a.state == attemptWaiting:
		e.waiting = slices.DeleteFunc(e.waiting, func(other *attempt) bool { return other == a })
		e.requeueAttempt(a, fsm.ReasonNotStarted)
	default:
		e.stopAttempt(a, fsm.ReasonCancelled)
	}
}

// RequeueWaiting requeues all attempts that have not started.
func (e *Executor) RequeueWaiting() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.requeueWaiting()
}

// requeueWaiting is RequeueWaiting with mu held.
func (e *Executor) requeueWaiting() {
	for _, a := range e.waiting {
		if !a.dropped {
			e.requeueAttempt(a, fsm.ReasonNotStarted)
		}
	}
	e.waiting = nil
	e.prefetchInputs()
}

// StopRunning tells all running code to stop. It requeues each attempt for the given reason, but
// only after the code has returned: before that, another node must not start the task.
func (e *Executor) StopRunning(reason string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, a := range e.attempts {
		e.stopAttempt(a, reason)
	}
}

// stopAttempt is StopRunning for one attempt. It returns false if there was nothing to stop. mu is held.
func (e *Executor) stopAttempt(a *attempt, reason string) bool {
	switch {
	case a.state == attemptLoading:
		e.requeueAttempt(a, fsm.ReasonNotStarted)
	case a.state == attemptRunning && a.requeue == "":
		a.requeue = reason
	default:
		return false
	}
	a.cancel()
	return true
}

// Abandon stops and requeues all attempts, because the cluster may have assigned their tasks to
// other nodes. The cluster receives the reports when this node is connected again.
func (e *Executor) Abandon() {
	e.RequeueWaiting()
	e.StopRunning(fsm.ReasonCutOff)
}

// Idle returns a channel that is closed when this node has no attempts left. It returns nil if it
// has none now.
func (e *Executor) Idle() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.attempts) == 0 {
		return nil
	}
	if e.idle == nil {
		e.idle = make(chan struct{})
	}
	return e.idle
}

// IdleFor returns for how long this node has had no attempts, at most since it registered. It returns 0 if
// it has some now. An attempt whose code does not run counts only until its lease ends, because the cluster
// may be gone for good.
func (e *Executor) IdleFor() time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.room.held > 0 {
		return 0
	}
	idle := time.Since(e.idleSince)
	for _, a := range e.attempts {
		idle = min(idle, time.Since(e.lastLeaderContact)-a.lease.length)
	}
	return max(0, idle)
}

// Leave is Drain for a node that shuts down. No attempt starts afterwards: a log that is behind may still bring
// assignments, whose tasks other nodes get as soon as this one has declared itself down.
func (e *Executor) Leave(ctx context.Context) (running []string) {
	e.mu.Lock()
	e.leaving = true
	e.mu.Unlock()
	return e.Drain(ctx)
}

// Drain requeues the attempts that have not started, and tells the others that they have until ctx ends.
// Then it stops them and waits for at most drainGrace, or drainSaveGrace for programs. It returns the ids
// of the tasks whose code did not stop.
func (e *Executor) Drain(ctx context.Context) (running []string) {
	_ = e.cfg.Fault.At("executor.handback.before")
	e.RequeueWaiting()
	e.AnnounceStop()
	idle := e.Idle()
	if idle == nil || loops.Wait(ctx, idle) {
		return nil
	}
	grace := drainGrace
	e.mu.Lock()
	for _, a := range e.attempts {
		e.stopAttempt(a, fsm.ReasonDrain)
		grace = a.unlessProgram(grace, drainSaveGrace)
	}
	e.mu.Unlock()
	select {
	case <-idle:
	case <-time.After(grace):
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, a := range e.attempts {
		if a.state == attemptRunning {
			running = append(running, a.task.ID())
		}
	}
	return running
}

// This section keeps the attempts that wait for room in order, and gives them back if they wait too long.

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

// A lease stops an attempt before the leader gives its task to another node; see fsm.Task.Lease.

// Contact is a heartbeat that a leader has answered.
type Contact struct {
	// Sent is when the node sent it. The leader counts from its arrival, so a late answer gains no time.
	Sent time.Time
	// Applied is the log index that the leader had applied.
	Applied uint64
	// Verified means that this leader still had a majority. Otherwise the contact counts only for LeaderTimeout.
	Verified bool
	// ProofAge is how long before Sent the node asked for the proof of that. Long leases count from then.
	ProofAge time.Duration
}

// lease is the lease of an attempt. The executor's mu guards it.
type lease struct {
	length    time.Duration // from the last verified contact
	asked     time.Duration // the longest that the node has asked for
	granted   time.Duration // the longest that the log has
	grantedAt time.Time
}

// LeaderAnswered records a response from a leader that had applied the log up to an index. Unlike Renew,
// it neither ends nor extends leases.
func (e *Executor) LeaderAnswered(applied uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.noteContact(Contact{Sent: time.Now(), Applied: applied})
}

// Renew renews the leases of all attempts, and asks for longer ones for those that have run long enough.
// It first stops those whose leases have ended: Run has not noticed that if the process was frozen.
func (e *Executor) Renew(c Contact) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stopExpired()
	if c.Verified {
		e.lastVerified = c.Sent.Add(-c.ProofAge)
		for _, a := range e.attempts {
			// Before this heartbeat, the leader may have decided to move the task under its shorter lease.
			if !e.lastVerified.Before(a.lease.grantedAt) {
				a.lease.length = max(a.lease.length, a.lease.granted)
			}
			e.extendLease(a)
		}
	}
	e.noteContact(c)
}

// noteContact lets attempts start for another LeaderTimeout. mu is held.
func (e *Executor) noteContact(c Contact) {
	e.leaderApplied = max(e.leaderApplied, c.Applied)
	if !e.hasContact() && !e.lastLeaderContact.IsZero() {
		e.returnIndex = e.leaderApplied
	}
	e.lastLeaderContact = c.Sent
	e.startAttempts()
}

// Suspended counts time against the leases for which the machine was suspended. Go's clock leaves it out.
func (e *Executor) Suspended(d time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lastLeaderContact, e.lastVerified = e.lastLeaderContact.Add(-d), e.lastVerified.Add(-d)
	e.stopExpired()
}

// extendLease asks the cluster for a longer lease if an attempt is due for one. mu is held.
func (e *Executor) extendLease(a *attempt) {
	// Begin would also confirm an attempt whose code is not ready yet.
	if !e.wantsOutcome(a) || a.startTimer != nil || a.task.LostAfterMs > 0 {
		return
	}
	want := fsm.DefaultLease(time.Since(a.started))
	if want <= max(a.lease.length, a.lease.asked) || e.cfg.Begin == nil || !e.hasLevel(fsm.Level3) {
		return
	}
	a.lease.asked = want
	e.wg.Go(func() {
		err := e.cfg.Begin(e.base, &fsm.Begin{Key: a.task.Key, Attempt: a.task.Attempt, LeaseMs: want.Milliseconds()})
		if err != nil {
			return // the attempt is over, or the node is closing
		}
		e.mu.Lock()
		defer e.mu.Unlock()
		a.lease.granted, a.lease.grantedAt = max(a.lease.granted, want), time.Now()
	})
}

// hasContact reports whether even the shortest lease still holds. mu is held.
func (e *Executor) hasContact() bool { return time.Since(e.lastLeaderContact) <= LeaderTimeout }

// checkLeases is stopExpired for callers that do not hold mu.
func (e *Executor) checkLeases() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stopExpired()
}

// stopExpired stops the attempts whose leases have ended. Those that wait stay, because canStart holds
// them back. mu is held.
func (e *Executor) stopExpired() {
	if e.hasContact() && time.Since(e.lastVerified) <= LeaderTimeout {
		return
	}
	stopped := 0
	for _, a := range e.attempts {
		limit := fsm.StopAfter(a.lease.length)
		// An answer without proof may come from a leader that was replaced, so it does not stretch a long lease.
		usedUp := a.lease.length > fsm.MinLease && a.state == attemptRunning && time.Since(a.started) > limit
		if (usedUp || !e.hasContact()) && time.Since(e.lastVerified) > limit && e.stopAttempt(a, fsm.ReasonCutOff) {
			stopped++
		}
	}
	if stopped > 0 {
		e.log.Warn("stopping tasks whose leases have ended", "tasks", stopped,
			"after", time.Since(e.lastLeaderContact).Round(time.Second))
	}
}

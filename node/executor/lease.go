package executor

import (
	"time"

	"pytasks/fsm"
)

// This file stops attempts before the leader gives their tasks to other nodes; see fsm.Task.Lease.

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

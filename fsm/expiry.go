package fsm

import (
	"bytes"
	"fmt"
)

// A waiting task can end without running: it expires if its first attempt does not start in time, and it
// fails at its deadline. The index sorts such tasks by these times, and Tick ends them. While a task
// runs, its node watches the deadline.

// Start returns m with its timer set, for a task that is queued now. A duration becomes a point in time.
// now is the cluster's time, and clock the time by the members' clocks. A nil m stays nil.
func (m *Moment) Start(now, clock int64) *Moment {
	if m == nil {
		return nil
	}
	at := m.AtMs
	if m.AfterMs != 0 {
		at = clock + m.AfterMs
	}
	return &Moment{AfterMs: m.AfterMs, AtMs: at, TimerMs: at + now - clock}
}

// Again returns m for a task that will be queued again, or whose turn in its workflow comes later. A
// duration then starts from the beginning. A point in time stays the same, but Again returns nil if it
// has passed. clock is the time by the members' clocks.
func (m *Moment) Again(clock int64) *Moment {
	switch {
	case m.GetAfterMs() != 0:
		return &Moment{AfterMs: m.AfterMs}
	case m.GetAtMs() > clock:
		return m
	}
	return nil
}

// startTimers sets when a waiting task expires, and its deadline. For a step of a workflow, it is called
// again when it is the step's turn.
func (a *applier) startTimers(t *Task) {
	t.Expires, t.Deadline = t.Expires.Start(a.now, a.clock()), t.Deadline.Start(a.now, a.clock())
}

// EndsAt returns when a waiting task expires or reaches its deadline, whichever comes first, by the
// cluster's time. It returns 0 for never, and for a task that runs or has finished.
func (t *Task) EndsAt() int64 {
	expires, deadline := t.Expires.GetTimerMs(), t.Deadline.GetTimerMs()
	if len(t.PastAttempts) > 0 { // it has run before; the list leaves out attempts that have not started
		expires = 0
	}
	switch {
	case t.Status == Status_STARTED || t.Status.Final():
		return 0
	case expires == 0 || deadline != 0 && deadline < expires:
		return deadline
	}
	return expires
}

// IsOver reports whether a waiting task has to end now, by the cluster's time.
func (t *Task) IsOver(now int64) bool {
	ends := t.EndsAt()
	return ends != 0 && ends <= now
}

// endOverdue ends up to limit waiting tasks that have expired or reached their deadline. It returns their
// number.
func (a *applier) endOverdue(limit uint32) (ended uint32, err error) {
	for ; ended < limit; ended++ {
		l, ok := a.index.ending.Min()
		if !ok || l.endsMs > a.now {
			break
		}
		old, err := a.task(l.Key)
		if err != nil {
			return ended, err
		}
		t := old.clone()
		if l.endsMs == t.Deadline.GetTimerMs() {
			t.Error = missedDeadline(t)
			t.finish(a.clock(), Status_FAILURE, ReasonDeadline)
		} else {
			t.finish(a.clock(), Status_REVOKED, ReasonExpired)
		}
		a.putTask(old, t)
	}
	return ended, nil
}

// DeadlineError is Failure.Type of tasks that did not finish before their deadline.
const DeadlineError = "DeadlineExceeded"

// missedDeadline returns the error of a task whose deadline passed while it waited.
func missedDeadline(t *Task) *Failure {
	// These texts are part of the replicated state, so changing one needs a higher cluster level.
	message := "the deadline passed before the task could start"
	if n := len(t.PastAttempts); n > 0 {
		last := t.PastAttempts[n-1]
		message = fmt.Sprintf(
			"the deadline passed before another attempt could start; attempt %d ended with the reason %s",
			last.Number(), last.Reason,
		)
		if last.Message != "" {
			message += ": " + last.Message
		}
	}
	return &Failure{Type: DeadlineError, Message: message}
}

// endsBefore orders the waiting tasks by when they end.
func endsBefore(a, b *unfinishedTask) bool {
	if a.endsMs != b.endsMs {
		return a.endsMs < b.endsMs
	}
	return bytes.Compare(a.Key[:], b.Key[:]) < 0
}

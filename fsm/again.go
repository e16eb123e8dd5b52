package fsm

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
)

// maxAgainDelayMs limits Again.DelayMs, so that adding it to a time cannot overflow.
const maxAgainDelayMs = 100 * 365 * 24 * 3600_000

func (c *Again) replacesArgs() bool { return len(c.Args) > 0 || c.ArgsBlob != nil }

// problem says why t cannot run again like this, "" if it can. These texts are part of the replicated state, so
// changing one needs a higher cluster level.
func (c *Again) problem(t *Task) string {
	switch {
	case slices.Contains(c.After, t.ID()):
		return "a task cannot wait for itself"
	case !validAfter(c.After, t.ID()):
		return fmt.Sprintf("after must have at most %d valid ids", MaxAfter)
	case c.replacesArgs() && t.Step != nil:
		return "a step of a workflow cannot change its arguments"
	case !c.ArgsBlob.valid() || c.ArgsBlob != nil && len(c.Args) > 0:
		return "its new arguments are invalid"
	case c.DelayMs < 0 || c.DelayMs > maxAgainDelayMs || c.TimeoutMs < 0:
		return "its delay or timeout is out of range"
	case c.Priority > MaxPriority:
		return fmt.Sprintf("its priority must be from 0 to %d", MaxPriority)
	case !validWhere(c.Where):
		return "its labels are invalid"
	}
	return ""
}

// runAgain ends an attempt whose code has asked for another one. That does not count as a failure. If the
// request is invalid, the task fails: refusing the command would leave it running for ever.
func (a *applier) runAgain(t *Task, f *Finish) {
	c := f.Again
	if problem := c.problem(t); problem != "" {
		t.Failures++
		t.Error = f.Error.withReason("the task cannot run again: " + problem)
		t.finish(a.clock(), Status_FAILURE, ReasonInput)
		return
	}
	if a.retryLater(t, f.Error, ReasonAgain, c.DelayMs); t.Status.Final() {
		return
	}
	t.Error = f.Error.clone() // until the next outcome, so that callers can see why it runs again
	if c.replacesArgs() || c.SetPriority || c.SetWhere || len(c.After) > 0 {
		a.leaveCache(t) // it is no longer equal to the tasks that wait for it
	}
	if c.replacesArgs() {
		if t.FirstArgs == nil && t.CustomId != "" {
			t.FirstArgs = argsDigest(t.Args, t.ArgsBlob)
		}
		if !bytes.Equal(argsDigest(t.Args, t.ArgsBlob), argsDigest(c.Args, c.ArgsBlob)) {
			t.Saved = nil // it belongs to another call
		}
		t.Args, t.ArgsBlob = bytes.Clone(c.Args), c.ArgsBlob.clone()
	}
	if len(c.After) > 0 {
		t.After = cloneStrings(c.After)
	}
	if c.SetPriority {
		t.Priority = c.Priority
	}
	if c.SetWhere {
		t.Where = strings.Clone(c.Where)
	}
	if c.TimeoutMs > 0 {
		t.TimeoutMs = c.TimeoutMs
	}
}

// retryLater ends the current attempt, and lets the next one start after a delay. The task ends instead if it
// was cancelled, or if the delay would pass its deadline.
func (a *applier) retryLater(t *Task, failure *Failure, reason string, delayMs int64) {
	switch {
	case t.Cancelled:
		t.finish(a.clock(), Status_REVOKED, ReasonCancelled)
	case t.Deadline != nil && a.now+delayMs >= t.Deadline.TimerMs:
		t.Error = failure.withReason("the deadline leaves no time for another attempt")
		t.finish(a.clock(), Status_FAILURE, ReasonDeadline)
	default:
		t.Error = nil
		t.endAttempt(a.clock(), reason, failure.Message)
		if a.Level() >= Level2 {
			past := t.PastAttempts[len(t.PastAttempts)-1]
			past.Log = bytes.Clone(t.Log[max(0, len(t.Log)-MaxPastLog):])
		}
		t.Status, t.DueMs, t.ClockOffsetMs = Status_RETRY, a.clock()+delayMs, a.clockOffset
		t.Log = bytes.Clone(t.Log) // see newTask
	}
}

// clone returns a copy that shares no memory with the log entry.
func (f *Failure) clone() *Failure {
	return &Failure{
		Type: strings.Clone(f.Type), Message: strings.Clone(f.Message), Traceback: strings.Clone(f.Traceback),
		Exception: strings.Clone(f.Exception),
	}
}

func argsDigest(args []byte, blob *Blob) []byte {
	if blob != nil {
		return blob.Digest
	}
	sum := sha256.Sum256(args)
	return sum[:]
}

// wasSubmittedWith reports whether t had the arguments of n when it was submitted.
func (t *Task) wasSubmittedWith(n *NewTask) bool {
	if t.FirstArgs != nil {
		return bytes.Equal(t.FirstArgs, argsDigest(n.Args, n.ArgsBlob))
	}
	return bytes.Equal(t.Args, n.Args) && t.ArgsBlob.equal(n.ArgsBlob)
}

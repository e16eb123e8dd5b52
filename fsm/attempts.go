package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"pytasks/fsm/internal/record"
)

// This file has the commands that end an attempt without its outcome, and Begin, which decides what that
// costs the task.

func (a *applier) begin(c *Begin) (*Outcome, error) {
	old, out, err := a.runningTask(c.Key, c.Attempt)
	if old == nil {
		return out, err
	}
	if old.Unconfirmed || c.LeaseMs > old.LeaseMs {
		t := record.CopyTask(old)
		t.Unconfirmed, t.LeaseMs = false, max(old.LeaseMs, c.LeaseMs)
		a.putTask(old, t)
	}
	return &Outcome{Status: old.Status}, nil
}

func (a *applier) requeue(c *Requeue) (*Outcome, error) {
	old, out, err := a.runningTask(c.Key, c.Attempt)
	if old == nil {
		return out, err
	}
	if len(c.Lost) > 0 && len(old.Inputs()) > 0 {
		return a.awaitLost(old, c.Lost)
	}
	if c.Unchanged && old.Cache != nil && !old.IsStopping() && !old.Cancelled {
		t, err := a.takeOffered(old)
		return &Outcome{Status: t.GetStatus()}, err
	}
	t := a.requeueTask(old, c.Reason)
	return &Outcome{Status: t.Status}, nil
}

// requeueTask ends the current attempt of a task without an outcome. The task keeps its position in
// the queue. It fails if it has lost too many nodes, or must not run again.
func (a *applier) requeueTask(old *Task, reason string) *Task {
	t := record.CopyTask(old)
	if t.Unconfirmed && reason != ReasonRestored { // the Begin may have come after the snapshot
		reason = ReasonNotStarted
	}
	if reason == ReasonWorkerLost {
		t.Lost++
	}
	if reason == ReasonNotStarted && a.Level() >= Level4 {
		t.GivenBack++
	}
	switch {
	case old.IsStopping():
		endTask(t, a.clock(), Status_REVOKED, old.Reason)
	case !mayRunAgain(t, reason):
		t.Error = notAgain(reason)
		endTask(t, a.clock(), Status_FAILURE, ReasonWorkerLost)
	case t.Lost >= maxNodesLost:
		// The text is part of the replicated state, so changing it needs a higher cluster level.
		t.Error = &Failure{Type: workerLost, Message: fmt.Sprintf(
			"the node that ran it was lost %d times: the task may be what kills it", t.Lost)}
		endTask(t, a.clock(), Status_FAILURE, reason)
	case t.Cancelled:
		endTask(t, a.clock(), Status_REVOKED, ReasonCancelled)
	default:
		t.Status = Status_PENDING
		if reason != ReasonNotStarted {
			endAttempt(t, a.clock(), reason, "")
		}
	}
	a.putTask(old, t)
	return t
}

func (a *applier) cancel(c *Cancel) (*Outcome, error) {
	old, err := a.taskByID(c.Id)
	if err != nil || old == nil {
		return &Outcome{Code: Code_NOT_FOUND}, err
	}
	if old.Status.Final() {
		return &Outcome{Code: Code_FINISHED, Status: old.Status}, nil
	}
	// A program runs until its node has saved it once more, and has sent a Requeue.
	mustSave := !c.LetFinish && old.Program && a.Level() >= Level6
	if !c.LetFinish && !mustSave || old.Status != Status_STARTED || old.NodeBoot == nil || old.Unconfirmed {
		return &Outcome{Status: a.revoke(old).Status}, nil
	}
	if !old.Cancelled || mustSave && !old.IsStopping() {
		t := record.CopyTask(old)
		if t.Cancelled = true; mustSave {
			t.Reason = a.cancelReason(old)
		}
		a.putTask(old, t)
	}
	return &Outcome{Status: old.Status}, nil
}

// The default delays of a retry policy, see Retry.
const (
	RetryInitial = time.Second
	RetryFactor  = 2
	RetryMax     = 5 * time.Minute
	RetryJitter  = 0.2
)

// NewRetry returns a retry policy with the default delays.
func NewRetry(attempts uint32) *Retry {
	return &Retry{
		MaxAttempts: attempts, InitialMs: RetryInitial.Milliseconds(), Factor: RetryFactor,
		MaxMs: RetryMax.Milliseconds(), Jitter: RetryJitter,
	}
}

// askedAttempts is how many attempts a task without a retry policy gets if its code asks for them.
const askedAttempts = 10

// maxAttempts returns after how many failed attempts a task fails, if the last one ended with f.
func (a *applier) maxAttempts(t *Task, f *Finish) uint32 {
	if t.Retry == nil && f.WantsRetry && a.Level() >= Level3 {
		return askedAttempts
	}
	return max(1, t.Retry.GetMaxAttempts())
}

// mayRunAgain reports whether a task may run again after its node was lost, or stopped it for this
// reason.
func mayRunAgain(t *Task, reason string) bool {
	return reason == ReasonNotStarted || t.Retry.Allows(ReasonWorkerLost, workerLost)
}

// workerLost is Failure.Type of tasks whose node was lost.
const workerLost = "WorkerLost"

// notAgain returns the error of a task that must not run again after its node was lost, or stopped
// it for this reason.
func notAgain(reason string) *Failure {
	// All nodes must store the same text, so changing it needs a higher cluster level.
	message := "the node that ran it was lost"
	if reason != ReasonWorkerLost {
		message = fmt.Sprintf("the node that ran it has stopped it (%s)", reason)
	}
	message += ", and it must not run again: its retry policy does not have worker_lost"
	return &Failure{Type: workerLost, Message: message}
}

// A task's record has its newest checkpoint, Task.Saved. It stays over retries and lost nodes. putTask drops it
// when the task ends, and runAgain when the task gets other arguments.

// validSaved reports whether s has a number and exactly one form of its value.
func validSaved(s *Saved) bool {
	return s.GetNumber() > 0 && (len(s.Value) == 0) != (s.ValueBlob == nil) &&
		validBlob(s.ValueBlob) && validFiles(s.Files)
}

// sameContent reports whether two checkpoints have the same value and files. other may be nil.
func sameContent(s *Saved, other *Saved) bool {
	return other != nil && bytes.Equal(s.Value, other.Value) && sameBlob(s.ValueBlob, other.ValueBlob) &&
		slices.EqualFunc(s.Files, other.Files, func(a, b *File) bool { return sameBlob(a.Blob, b.Blob) })
}

func (a *applier) checkpoint(c *Checkpoint) (*Outcome, error) {
	s := c.Saved
	if !validSaved(s) {
		return &Outcome{Code: Code_INVALID}, nil
	}
	old, out, err := a.runningTask(c.Key, c.Attempt)
	if old == nil {
		return out, err
	}
	if last := old.Saved; s.Number <= last.GetNumber() {
		// A repeated or late command is harmless. Any other sender must not believe that its state is stored.
		if last.Attempt != c.Attempt || s.Number == last.Number && !sameContent(s, last) {
			return &Outcome{Code: Code_CONFLICT, Status: old.Status}, nil
		}
		return &Outcome{Status: old.Status}, nil
	}
	t := record.CopyTask(old)
	t.Saved = &Saved{ // a copy: see newTask
		Number: s.Number, Attempt: c.Attempt, TimeMs: a.clock(),
		Value: bytes.Clone(s.Value), ValueBlob: record.Detach(s.ValueBlob), Files: cloneFiles(s.Files),
	}
	if t.Latest {
		t.Saved.Release = t.Release
	}
	// A task that saves the same state in each attempt makes no progress, and may be what kills its nodes.
	if !sameContent(s, old.Saved) {
		t.Lost = 0
	}
	a.putTask(old, t)
	return &Outcome{Status: t.Status}, nil
}

// A waiting task can end without running: it expires if its first attempt does not start in time, and it
// fails at its deadline. The index sorts such tasks by these times, and Tick ends them. While a task
// runs, its node watches the deadline.

// startTimers sets when a waiting task expires, and its deadline. For a step of a workflow, it is called
// again when it is the step's turn.
func (a *applier) startTimers(t *Task) {
	t.Expires, t.Deadline = t.Expires.Start(a.now, a.clock()), t.Deadline.Start(a.now, a.clock())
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
		if l.endsMs == old.Deadline.GetTimerMs() {
			a.end(old, Status_FAILURE, ReasonDeadline, missedDeadline(old))
		} else {
			a.end(old, Status_REVOKED, ReasonExpired, nil)
		}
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

// An attempt's lease is how long the leader waits for its silent node before it gives the task to another
// one. The leader and the node both take it from the task's record, so they need no common clock.
// scheduler/DECISIONS.md explains why the node always stops first.

const (
	// MaxDefaultLease is the longest lease of an attempt without lost_after.
	MaxDefaultLease = 10 * time.Minute
	// leaseMargin is how long before the end of a lease the node stops the attempt. Processes are killed
	// after 4 s, and a leader may answer for a moment after its successor was elected.
	leaseMargin = 5 * time.Second
)

// DefaultLease returns the lease that an attempt without lost_after asks for after it has run for some time.
// The lease doubles whenever the attempt is as old as it, because each change costs a command.
func DefaultLease(ran time.Duration) time.Duration {
	if ran >= MaxDefaultLease/2 {
		return MaxDefaultLease
	}
	lease := MinLease
	for lease <= ran {
		lease *= 2
	}
	return lease
}

// StopAfter returns how long a node runs an attempt with this lease without contact to a leader. For long
// leases, it allows for clocks whose speeds differ by 1%.
func StopAfter(lease time.Duration) time.Duration {
	return lease - leaseMargin - (lease-MinLease)/100
}

const (
	// maxNodesLost is how often a task can lose its node until it fails: it may be what crashes the nodes.
	// A checkpoint starts the count again.
	maxNodesLost = 3
	// maxLog is how many bytes of an attempt's output a task's record keeps: the end, not the beginning.
	maxLog = 64 << 10
	// MaxPastLog is the same limit for earlier attempts. It is smaller, because a record can have
	// maxPastAttempts of them.
	MaxPastLog = 8 << 10
)

// assign gives a pending task to a node. The leader may send Assign for a due task before a Tick has
// made it pending.
func (a *applier) assign(c *Assign) (*Outcome, error) {
	old, out, err := a.findTask(c.Key)
	if old == nil {
		return out, err
	}
	// A scheduled task with a Cache must wait for the Tick, which looks for a cached result.
	canSkipTick := old.Status == Status_RETRY || old.Status == Status_SCHEDULED && old.Cache == nil
	l := a.index.tasks[Key(old.Key)]
	isReady := old.Status == Status_PENDING || canSkipTick && l.dueMs <= a.now && !a.index.isDoomed(l.Key)
	if !isReady || old.IsOver(a.now) || a.index.isAbandoned(old) || c.Attempt != old.Attempt+1 ||
		a.isBehind(old) || c.Pack != "" && c.Pack != l.Line.Queue.Pack ||
		!a.canAssign(c.NodeBoot) || !a.index.ready.MayStart(&l.Task) {
		return &Outcome{Code: Code_INVALID, Status: old.Status}, nil
	}
	t := record.CopyTaskTo(a.starting.next(len(old.Args)), old)
	startAttempt(t, a.clock(), c.NodeBoot)
	t.Unconfirmed = c.Unconfirmed
	a.noteAssigned(t)
	a.putTask(old, t)
	a.index.ready.CountStart(&l.Task)
	return a.okOutcome(t.Status), nil
}

// findTask returns the record of a task. If there is none, it returns the outcome of the command.
func (a *applier) findTask(key []byte) (*Task, *Outcome, error) { return find(key, a.task) }

// find returns the record with a key from a command. If there is none, it returns the outcome of the command.
func find[R any](key []byte, read func(Key) (*R, error)) (r *R, out *Outcome, err error) {
	if len(key) == len(Key{}) {
		r, err = read(Key(key))
	}
	if r == nil {
		out = &Outcome{Code: Code_NOT_FOUND}
	}
	return r, out, err
}

// runningTask returns the record of a task if the given attempt is the current one and is running.
// Otherwise it returns the outcome of the command. This is the only check that keeps a late result
// of an old attempt from overwriting a new one.
func (a *applier) runningTask(key []byte, attempt uint32) (*Task, *Outcome, error) {
	t, out, err := a.findTask(key)
	if t == nil {
		return nil, out, err
	}
	if t.Status != Status_STARTED || t.Attempt != attempt || t.NodeBoot == nil { // a step with parts has no node
		return nil, &Outcome{Code: Code_STALE, Status: t.Status}, nil
	}
	return t, nil, nil
}

func (a *applier) finish(c *Finish) (*Outcome, error) {
	if !validBlob(c.ResultBlob) || !validFiles(c.Files) || !validHeld(c) {
		return &Outcome{Code: Code_INVALID}, nil
	}
	old, out, err := a.runningTask(c.Key, c.Attempt)
	if old == nil {
		return out, err
	}
	var t *Task
	if c.Error == nil {
		t = record.CopyTaskTo(a.ending.next(len(old.Args)+len(c.Result)), old)
	} else {
		t = record.CopyTask(old) // it may wait for a retry
	}
	t.StartedMs = max(min(old.AssignedMs, a.clock()), a.clock()-c.RunUs/1000)
	t.Log = c.Log[max(0, len(c.Log)-maxLog):]
	if t.Open && len(c.Args) > 0 {
		t.Args, t.ArgsBlob = bytes.Clone(c.Args), nil
	}
	if c.Error == nil {
		if c.Held != nil && t.Graph.GetReaders() == 0 { // users can ask for this result
			return &Outcome{Code: Code_INVALID, Status: old.Status}, nil
		}
		t.Result, t.ResultBlob, t.ResultFiles = c.Result, c.ResultBlob, c.Files
		hold(t, c.Held)
		endTask(t, a.clock(), Status_SUCCESS, "")
		return a.putOutcome(old, t, c.Usage), nil
	}
	if c.Again == nil {
		t.Failures++
	}
	switch {
	case old.IsStopping(): // it may have failed because its calls were cancelled
		t.ResultFiles = c.Files
		endTask(t, a.clock(), Status_REVOKED, old.Reason)
	case c.Again != nil:
		a.runAgain(t, c)
	case c.Permanent || t.Failures >= a.maxAttempts(t, c):
		t.Error = c.Error
		if c.WantsRetry && !c.Permanent {
			t.Error = withReason(c.Error, fmt.Sprintf("no attempts are left (max_attempts is %d)", t.Failures))
		}
		endTask(t, a.clock(), Status_FAILURE, c.Reason)
	default:
		a.retryLater(t, c.Error, c.Reason, max(0, c.RetryInMs))
	}
	if t.Status == Status_FAILURE && a.Level() >= Level3 {
		t.ResultFiles = c.Files // those that the error refers to
	}
	return a.putOutcome(old, t, c.Usage), nil
}

// putOutcome stores a task after a Finish, and counts what the attempt has used. u is nil below Level4.
func (a *applier) putOutcome(old, t *Task, u *Measured) *Outcome {
	if t.Status.Final() {
		if t.Usage = u; u.GetReads() != "" || u.GetOutside() != "" {
			t.Usage = record.Detach(u) // the text is a part of the log entry
		}
	}
	a.putTask(old, t)
	if u != nil {
		a.runs.Use(a.input(), t, u)
	}
	return a.okOutcome(t.Status)
}

// withReason returns a copy of f whose message also says why there is no other attempt. These texts
// are part of the replicated state, so changing one needs a higher cluster level.
func withReason(f *Failure, reason string) *Failure {
	if f.Message != "" {
		reason = f.Message + ": " + reason
	}
	return &Failure{Type: f.Type, Message: reason, Traceback: f.Traceback, Exception: f.Exception}
}

// maxPastAttempts limits the attempts in a record. The oldest are dropped.
const maxPastAttempts = 20

// endAttempt adds the current attempt to PastAttempts. It copies the texts, which belong to the log
// entry: see newTask.
func endAttempt(t *Task, now int64, reason, message string) {
	past := t.PastAttempts
	if len(past) >= maxPastAttempts {
		past = past[len(past)-maxPastAttempts+1:]
	}
	t.PastAttempts = append(past[:len(past):len(past)], &PastAttempt{
		Attempt: t.Attempt, GivenBack: t.GivenBack, Node: t.NodeBoot.GetNode(), StartMs: t.AssignedMs, EndMs: now,
		Reason: strings.Clone(reason), Message: strings.Clone(record.Truncate(message, 500)),
	})
}

// startAttempt starts the next attempt.
func startAttempt(t *Task, now int64, b *NodeBoot) {
	t.Status = Status_STARTED
	t.Attempt++
	t.NodeBoot = b
	t.AssignedMs = now
}

// endTask sets the final status.
func endTask(t *Task, now int64, s Status, reason string) {
	t.Status = s
	t.Reason = reason
	t.FinishedMs = now
}

// end stores a task with its final status, and returns the new record. failure may be nil.
func (a *applier) end(old *Task, status Status, reason string, failure *Failure) *Task {
	t := record.CopyTask(old)
	t.Error = failure
	endTask(t, a.clock(), status, reason)
	a.putTask(old, t)
	return t
}

// revoke cancels an unfinished task.
func (a *applier) revoke(old *Task) *Task {
	return a.end(old, Status_REVOKED, a.cancelReason(old), nil)
}

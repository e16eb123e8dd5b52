package fsm

import (
	"cmp"
	"fmt"
	"slices"
)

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

// Reasons why a task, or one of its attempts, ended.
const (
	ReasonError       = "error"       // the function returned an error
	ReasonPanic       = "panic"       // the function panicked
	ReasonTimeout     = "timeout"     // the attempt took too long
	ReasonWorkerLost  = "worker_lost" // the node died, or did not answer until its lease ended
	ReasonCutOff      = "cut_off"     // the node lost contact with the leader and stopped the attempt
	ReasonDrain       = "drain"       // the node is shutting down
	ReasonNotStarted  = "not_started" // the node had no free slot after all
	ReasonCancelled   = "cancelled"
	ReasonExpired     = "expired"      // its first attempt did not start in time
	ReasonDeadline    = "deadline"     // it did not finish before its deadline
	ReasonCrash       = "crash"        // the process that ran it died
	ReasonMemory      = "memory"       // it exceeded its memory limit
	ReasonPackRemoved = "pack_removed" // its pack was removed by force
	ReasonRestored    = "restored"     // the cluster was restored from a snapshot while it ran
	ReasonReplaced    = "replaced"     // the next tick of its schedule replaced it
	ReasonSkipped     = "skipped"      // the step of a workflow did not need to run
	ReasonInput       = "input"        // the arguments of a step could not be built, or they or an Again are invalid
	ReasonParts       = "parts"        // some parts of a step failed
	ReasonAgain       = "again"        // the code asked to run again; only in a PastAttempt
)

// Reasons why a tick of a schedule queued no task, apart from ReasonError.
const (
	ReasonMissed  = "missed"  // the cluster was down at that time
	ReasonOverlap = "overlap" // an earlier task was unfinished
)

// apply applies one log entry. The result depends on the entry and the state alone.
func (s *State) apply(index uint64, e *Entry) ([]*Outcome, error) {
	s.publishing.Lock()
	defer s.publishing.Unlock()
	s.mu.Lock()
	if err := s.flushIfNeeded(e); err != nil {
		s.mu.Unlock()
		return nil, err
	}
	a := &applier{State: s, changes: Changes{Index: index, Tasks: make([]Change, 0, len(e.Commands))}}
	s.now, a.byHolder = max(s.now, e.NowMs), a.Level() >= Level3
	s.index.ready.Advance(s.now)
	outs := make([]*Outcome, len(e.Commands))
	for i, c := range e.Commands {
		var err error
		if outs[i], err = a.applyCommand(c); err == nil {
			err = a.addAudit(i, c, outs[i])
		}
		if err != nil {
			s.mu.Unlock()
			return nil, fmt.Errorf("apply command %d of log entry %d: %w", i, index, err)
		}
	}
	a.storeFinished()
	a.storeAudits()
	a.storeEvents()
	s.noteForSubscribers(&a.changes)
	s.advance(index)
	s.mu.Unlock()
	s.publish(a.changes)
	return outs, nil
}

// flushIfNeeded writes the memtable to the store if it has grown too large, or if the entry has a
// Purge, which looks for old records only in the store. mu is held.
func (s *State) flushIfNeeded(e *Entry) error {
	if broken := s.broken.Load(); broken != nil {
		return broken
	}
	isPurge := func(c *Command) bool { _, ok := c.Kind.(*Command_Purge); return ok }
	if !s.mem.full(maxBehind) && !slices.ContainsFunc(e.Commands, isPurge) {
		return nil
	}
	return s.flushLocked()
}

// advance sets the applied index and wakes WaitApplied. mu is held.
func (s *State) advance(index uint64) {
	s.applied = index
	if s.hasWaiters {
		s.hasWaiters = false
		close(s.appliedChanged)
	}
	if s.mem.size() > 0 {
		s.scheduleFlush()
	}
}

// publish notifies the callers that wait for a task, and the observer.
func (s *State) publish(c Changes) {
	if s.IsExcerpt() {
		return // the log is catching up, and its entries are old news
	}
	for _, t := range c.Tasks {
		if t.New.Status.Final() {
			s.waiters.notify(t.New)
		}
	}
	s.cfg.Observe(c)
}

// applier applies the commands of one log entry, with the state's mu held.
type applier struct {
	*State
	changes         Changes
	byHolder        bool             // the level was at least Level3 before the entry: see finishedKey
	finishedRecords []finishedRecord // see fileFinished
	splitMixed      bool             // a Purge of the entry has split records, see taskPurge.split
	scheduleTick    *ScheduleTick    // set while a schedule creates tasks; nil otherwise
	command         *Command         // the current one
	actor           *Actor           // of the current command; nil if the cluster itself sent it
	auditDetail     string           // what the current command changed, for the audit log
	err             error            // see keepError
	endedSteps      []*Task          // finished tasks of workflows, see continueWorkflows
	aborted         []*Task          // see queueHandlers
	copied          int              // bytes of cached results that the entry has copied, see maxCopied
}

func (a *applier) applyCommand(c *Command) (*Outcome, error) {
	a.command, a.auditDetail = c, ""
	if a.actor = c.Actor; len(c.Actor.GetUser()) > maxUserName {
		return &Outcome{Code: Code_INVALID}, nil
	}
	row := &commands[c.number()]
	if row.apply == nil {
		return nil, fmt.Errorf("this build does not know the command %T", c.Kind)
	}
	if a.isRevoked() {
		return a.refuseRevoked(c)
	}
	out, err := row.apply(a, c)
	if err == nil {
		err = a.continueWorkflows()
		a.queueHandlers()
	}
	return out, cmp.Or(err, a.err)
}

// keepError makes the current command fail, which stops the node. It is for functions that do not
// return an error.
func (a *applier) keepError(err error) { a.err = cmp.Or(a.err, err) }

// putTask replaces the record of a task. old is nil for a new task.
func (a *applier) putTask(old, t *Task) {
	a.follow(t)
	if t.Status != Status_STARTED {
		t.Unconfirmed, t.LeaseMs = false, 0
	}
	if t.Status.Final() {
		t.Saved = nil
	}
	if t.Status.Final() && t.Error == old.GetError() {
		t.Error = nil // it is that of an Again
	}
	if t.Status.Final() && t.Parts.GetFirstKey() != nil {
		t.Parts = a.index.countFailed(t.Parts)
	}
	if t.Status.Final() && t.Cache != nil {
		a.keepError(a.cacheOutcome(t))
	}
	inStore := a.index.set(t)
	a.mem.tasks.put(Key(t.Key), taskChange{t, inStore})
	a.mem.bytes += len(t.Args) + len(t.Result) + len(t.Log) + afterBytes(t.After) + t.Saved.SizeVT()
	for _, past := range t.PastAttempts {
		a.mem.bytes += len(past.Log)
	}
	if old.GetArgsBlob() != nil && !old.ArgsBlob.equal(t.ArgsBlob) || old.GetSaved() != nil && old.Saved != t.Saved {
		a.removeBlobs(old)
	}
	if t.ArgsBlob != nil || t.ResultBlob != nil || t.Files != nil || t.ResultFiles != nil || t.Saved != nil {
		a.mem.addBlobs(t)
	}
	a.uploads.countTask(t, 1)
	a.uploads.countTask(old, -1)
	if t.Status.Final() {
		a.markUploadsUsed(t)
		r := resultOf(t)
		if id := a.index.awaitedID(t); id != nil {
			r.awaited = true
			a.index.markFinished(id)
		}
		a.finished.add(&r, a.workflows)
		a.fileFinished(&r, Key(t.Key), a.now, a.changes.Index)
		if t.Step != nil {
			a.endedSteps = append(a.endedSteps, t)
		}
		if t.OnAbort != nil && a.isAborted(t) {
			a.aborted = append(a.aborted, t)
		}
	}
	if len(t.After) > 0 {
		a.keepError(a.updateWaiter(old, t))
	}
	if old == nil || old.Status != t.Status || old.Attempt != t.Attempt {
		a.addEvent(t.Key, t.Status, t.Attempt, 0)
	}
	a.changes.Tasks = append(a.changes.Tasks, Change{old, t})
}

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
	isReady := old.Status == Status_PENDING || canSkipTick && l.dueMs <= a.now
	if !isReady || old.IsOver(a.now) || a.index.isAbandoned(old) || c.Attempt != old.Attempt+1 ||
		a.isBehind(old) || c.Pack != "" && c.Pack != l.Line.Queue.Pack ||
		!a.canAssign(c.NodeBoot) || !a.index.ready.MayStart(&l.Task) {
		return &Outcome{Code: Code_INVALID, Status: old.Status}, nil
	}
	t := old.clone()
	t.assign(a.clock(), c.NodeBoot)
	t.Unconfirmed = c.Unconfirmed
	a.putTask(old, t)
	a.index.ready.CountStart(&l.Task)
	return &Outcome{Status: t.Status}, nil
}

// findTask returns the record of a task. If there is none, it returns the outcome of the command.
func (a *applier) findTask(key []byte) (*Task, *Outcome, error) {
	if len(key) != len(Key{}) {
		return nil, &Outcome{Code: Code_NOT_FOUND}, nil
	}
	t, err := a.task(Key(key))
	if t == nil {
		return nil, &Outcome{Code: Code_NOT_FOUND}, err
	}
	return t, nil, err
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
	if !c.ResultBlob.valid() || !validFiles(c.Files) {
		return &Outcome{Code: Code_INVALID}, nil
	}
	old, out, err := a.runningTask(c.Key, c.Attempt)
	if old == nil {
		return out, err
	}
	t := old.clone()
	t.StartedMs = max(min(old.AssignedMs, a.clock()), a.clock()-c.RunUs/1000)
	t.Log = c.Log[max(0, len(c.Log)-maxLog):]
	if c.Error == nil {
		t.Result, t.ResultBlob, t.ResultFiles = c.Result, c.ResultBlob, c.Files
		t.finish(a.clock(), Status_SUCCESS, "")
		a.putTask(old, t)
		return &Outcome{Status: t.Status}, nil
	}
	if c.Again == nil {
		t.Failures++
	}
	switch {
	case c.Again != nil:
		a.runAgain(t, c)
	case c.Permanent || t.Failures >= a.maxAttempts(t, c):
		t.Error = c.Error
		if c.WantsRetry && !c.Permanent {
			t.Error = c.Error.withReason(fmt.Sprintf("no attempts are left (max_attempts is %d)", t.Failures))
		}
		t.finish(a.clock(), Status_FAILURE, c.Reason)
	default:
		a.retryLater(t, c.Error, c.Reason, max(0, c.RetryInMs))
	}
	if t.Status == Status_FAILURE && a.Level() >= Level3 {
		t.ResultFiles = c.Files // those that the error refers to
	}
	a.putTask(old, t)
	return &Outcome{Status: t.Status}, nil
}

// withReason returns a copy of f whose message also says why there is no other attempt. These texts
// are part of the replicated state, so changing one needs a higher cluster level.
func (f *Failure) withReason(reason string) *Failure {
	if f.Message != "" {
		reason = f.Message + ": " + reason
	}
	return &Failure{Type: f.Type, Message: reason, Traceback: f.Traceback, Exception: f.Exception}
}

// tick ends waiting tasks that have expired or missed their deadline, parts of steps that have ended,
// and tasks that get the result of an equal one. Then it makes due tasks pending, in the order of
// their due times. c.Limit applies to all of these tasks together. Before that, it moves as many tasks
// to the latest release.
func (a *applier) tick(c *Tick) (*Outcome, error) {
	if err := a.moveFollowers(c.Limit); err != nil {
		return nil, err
	}
	ended, err := a.endOverdue(c.Limit)
	if err != nil {
		return nil, err
	}
	cancelled, err := a.cancelAbandoned(c.Limit - ended)
	if err != nil {
		return nil, err
	}
	answered, err := a.answerWaiting(c.Limit - ended - cancelled)
	if err != nil {
		return nil, err
	}
	ended += cancelled + answered
	var due []Key
	a.index.due.Ascend(func(t *unfinishedTask) bool {
		if t.dueMs > a.now || len(due) >= int(c.Limit-ended) {
			return false
		}
		due = append(due, t.Key)
		return true
	})
	for _, k := range due {
		old, err := a.task(k)
		if err != nil {
			return nil, err
		}
		t := old.clone()
		t.Status = Status_PENDING
		if len(t.After) > 0 { // it has been ready only since now
			t.DueMs, t.ClockOffsetMs = a.clock(), a.clockOffset
		}
		a.enqueue(old, t)
	}
	return &Outcome{}, nil
}

// clockStep stores the new difference between the cluster's time and the members' clocks.
func (a *applier) clockStep(c *ClockStep) (*Outcome, error) {
	a.clockOffset = c.OffsetMs
	return &Outcome{}, nil
}

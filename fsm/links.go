package fsm

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// A task with After waits until other tasks have finished. Only tasks of the same owner count, so nobody can
// learn about the tasks of others, or keep them from being purged.
//
// The record of the waiting task does not change while the others finish. Which of them have finished is derived
// from their own records. So these can be neither purged nor deleted until the waiting task has finished.

// MaxAfter is for how many ids a task can wait. Apply uses it, so it must be the same on all nodes.
const MaxAfter = 100_000

// ownedID is the id of a task that belongs to a certain user.
type ownedID struct{ owner, id string }

// awaitedID is an id in the After of unfinished tasks.
type awaitedID struct {
	ownedID
	finished bool
	first    *await
}

// await is one element of a task's After, in the list of all that have the same id.
type await struct {
	waiter     *waiter
	id         *awaitedID
	prev, next *await
}

// waiter is an unfinished task with After.
type waiter struct {
	task   *unfinishedTask
	awaits []await
	open   int   // how many of them are not finished
	dueMs  int64 // dueAt, which applies once open is 0
}

// validAfter reports whether the task with the id own can wait for these ids.
func validAfter(after []string, own string) bool {
	return len(after) <= MaxAfter &&
		!slices.ContainsFunc(after, func(id string) bool { return id == "" || len(id) > record.MaxNameLen || id == own })
}

// addWaiter adds an unfinished task with After. It returns the ids that no task has waited for so far.
// The caller must find out which of them are finished.
func (x *index) addWaiter(t *Task) (added []*awaitedID) {
	w := &waiter{task: x.tasks[Key(t.Key)], awaits: make([]await, len(t.After)), dueMs: dueAt(t)}
	x.waiters[Key(t.Key)] = w
	for i, id := range t.After {
		awaited := x.awaited[ownedID{t.Owner, id}]
		if awaited == nil {
			awaited = &awaitedID{ownedID: ownedID{t.Owner, id}}
			x.awaited[awaited.ownedID] = awaited
			added = append(added, awaited)
		}
		a := &w.awaits[i]
		*a = await{waiter: w, id: awaited, next: awaited.first}
		if a.next != nil {
			a.next.prev = a
		}
		awaited.first = a
		if !awaited.finished {
			w.open++
		}
	}
	x.updateDue(w)
	return added
}

// removeWaiter undoes addWaiter. It returns the ids that no task waits for any more.
func (x *index) removeWaiter(w *waiter) (removed []*awaitedID) {
	for i := range w.awaits {
		a := &w.awaits[i]
		if a.prev != nil {
			a.prev.next = a.next
		} else {
			a.id.first = a.next
		}
		if a.next != nil {
			a.next.prev = a.prev
		}
		if a.id.first == nil {
			delete(x.awaited, a.id.ownedID)
			removed = append(removed, a.id)
		}
	}
	delete(x.waiters, w.task.Key)
	return removed
}

// markFinished makes the tasks due that have waited only for this id. The next Tick makes them pending.
func (x *index) markFinished(id *awaitedID) {
	if id.finished {
		return
	}
	id.finished = true
	for a := id.first; a != nil; a = a.next {
		if a.waiter.open--; a.waiter.open == 0 {
			x.updateDue(a.waiter)
		}
	}
}

func (x *index) updateDue(w *waiter) {
	l := w.task
	if l.status != Status_SCHEDULED && l.status != Status_RETRY {
		return
	}
	x.due.Delete(l)
	if l.dueMs = w.dueMs; w.open > 0 {
		l.dueMs = neverDue
	}
	x.due.ReplaceOrInsert(l)
}

// awaitedID returns the entry for the id of a task, nil if no task waits for it.
func (x *index) awaitedID(t *Task) *awaitedID {
	if len(x.awaited) == 0 {
		return nil
	}
	return x.awaited[ownedID{t.Owner, t.ID()}]
}

// updateWaiter updates what a task waits for after index.set. old is its previous record, nil for a new task.
func (a *applier) updateWaiter(old, t *Task) error {
	w := a.index.waiters[Key(t.Key)]
	if w != nil && !t.Status.Final() && slices.Equal(old.After, t.After) {
		w.dueMs = dueAt(t)
		a.index.updateDue(w)
		return nil
	}
	var added, removed []*awaitedID
	if w != nil {
		removed = a.index.removeWaiter(w)
	}
	if !t.Status.Final() {
		added = a.index.addWaiter(t)
	}
	if len(added)+len(removed) == 0 {
		return nil
	}
	return a.view(func(tx store.Tx) error {
		err := a.eachFinishedWith(tx, removed, func(_ *awaitedID, t *Task) {
			a.finished.setAwaited(t, false, a.workflows)
		})
		if err != nil {
			return err
		}
		return a.startAwaiting(tx, added)
	})
}

// eachFinishedWith calls f for the finished tasks with these ids.
func (c *contents) eachFinishedWith(tx store.Tx, ids []*awaitedID, f func(*awaitedID, *Task)) error {
	for _, id := range ids {
		named, err := c.mem.Names.Read(tx, id.id)
		if err != nil {
			return err
		}
		// An id can belong to two tasks, if somebody has chosen it before it became the key of another one.
		var keys []Key
		if named != nil {
			keys = append(keys, *named)
		}
		if k, ok := ParseKey(id.id); ok && !slices.Contains(keys, k) {
			keys = append(keys, k)
		}
		for _, k := range keys {
			t, err := c.finishedTask(tx, k)
			if err != nil {
				return err
			}
			if t != nil && t.Owner == id.owner && t.ID() == id.id {
				f(id, t)
			}
		}
	}
	return nil
}

// finishedTask returns the record of a task if it has finished, or else nil. The record is valid only during tx.
func (c *contents) finishedTask(tx store.Tx, k Key) (*Task, error) {
	if c.index.tasks[k] != nil {
		return nil, nil
	}
	if change, ok := c.mem.Tasks.Changed(k); ok {
		return change.Task, nil
	}
	val, ok := tx.Bucket(tables.BucketDone).Get(k[:])
	if !ok {
		return nil, nil
	}
	t := new(Task)
	if err := t.UnmarshalVTUnsafe(val); err != nil { // arguments and results are not copied
		return nil, store.Damaged("decode task record: %w", err)
	}
	return t, nil
}

// loadAwaited finds out which of the awaited tasks have finished. Call it when all tasks are counted.
func (c *contents) loadAwaited(tx store.Tx) error {
	return c.startAwaiting(tx, slices.Collect(maps.Values(c.index.awaited)))
}

// startAwaiting notes which of these ids belong to finished tasks, and pins those tasks.
func (c *contents) startAwaiting(tx store.Tx, ids []*awaitedID) error {
	return c.eachFinishedWith(tx, ids, func(id *awaitedID, t *Task) {
		c.finished.setAwaited(t, true, c.workflows)
		c.index.markFinished(id)
	})
}

// refuseIfAwaited returns the outcome of a command that would delete t, nil if no task needs t.
func (a *applier) refuseIfAwaited(t *Task) (*Outcome, error) {
	id := a.index.awaitedID(t)
	if id == nil {
		return nil, nil
	}
	oldest := Key(id.first.waiter.task.Key)
	for w := id.first; w != nil; w = w.next {
		if oldest.Compare(w.waiter.task.Key) > 0 {
			oldest = w.waiter.task.Key
		}
	}
	waiter, err := a.task(oldest)
	if err != nil {
		return nil, err
	}
	return &Outcome{Code: Code_CONFLICT, Status: t.Status, Ids: []string{waiter.ID()}, Message: fmt.Sprintf(
		"the unfinished task %s needs task %s; wait until it has finished, or cancel it", waiter.ID(), t.ID(),
	)}, nil
}

// explainedIDs is how many ids an explanation names.
const explainedIDs = 3

// ExplainAfter says for which tasks of its After a task still waits. It returns nil if there are none.
func (s *State) ExplainAfter(t *Task) *Explanation {
	s.mu.RLock()
	defer s.mu.RUnlock()
	w := s.index.waiters[Key(t.Key)]
	if w == nil || w.open == 0 {
		return nil
	}
	e := new(Explanation)
	var names []string
	for i := 0; i < len(w.awaits) && len(names) < explainedIDs; i++ {
		id := w.awaits[i].id
		if id.finished {
			continue
		}
		name := id.id
		if other, err := s.taskByID(id.id); err == nil && (other == nil || other.Owner != id.owner) {
			name += " (not submitted yet)"
			e.Advice = "Only tasks of the same user count. If a task will never be submitted, cancel this one."
		}
		names = append(names, name)
	}
	if more := w.open - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	if e.Reason = "waits for task " + names[0]; len(w.awaits) > 1 {
		e.Reason = fmt.Sprintf("waits for %d of %d tasks: %s", w.open, len(w.awaits), strings.Join(names, ", "))
	}
	return e
}

// maxAgainDelayMs limits Again.DelayMs, so that adding it to a time cannot overflow.
const maxAgainDelayMs = 100 * 365 * 24 * 3600_000

func replacesArgs(c *Again) bool { return len(c.Args) > 0 || c.ArgsBlob != nil }

// problemOfAgain says why t cannot run again like this, "" if it can. These texts are part of the replicated state, so
// changing one needs a higher cluster level.
func problemOfAgain(c *Again, t *Task) string {
	switch {
	case slices.Contains(c.After, t.ID()):
		return "a task cannot wait for itself"
	case !validAfter(c.After, t.ID()):
		return fmt.Sprintf("after must have at most %d valid ids", MaxAfter)
	case replacesArgs(c) && t.Step != nil:
		return "a step of a workflow cannot change its arguments"
	case !validBlob(c.ArgsBlob) || c.ArgsBlob != nil && len(c.Args) > 0:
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
	if problem := problemOfAgain(c, t); problem != "" {
		t.Failures++
		t.Error = withReason(f.Error, "the task cannot run again: "+problem)
		endTask(t, a.clock(), Status_FAILURE, ReasonInput)
		return
	}
	if a.retryLater(t, f.Error, ReasonAgain, c.DelayMs); t.Status.Final() {
		return
	}
	t.Error = record.Detach(f.Error) // until the next outcome, so that callers can see why it runs again
	if replacesArgs(c) || c.SetPriority || c.SetWhere || len(c.After) > 0 {
		a.leaveCache(t) // it is no longer equal to the tasks that wait for it
	}
	if replacesArgs(c) {
		if t.FirstArgs == nil && t.CustomId != "" {
			t.FirstArgs = argsDigest(t.Args, t.ArgsBlob)
		}
		if !bytes.Equal(argsDigest(t.Args, t.ArgsBlob), argsDigest(c.Args, c.ArgsBlob)) {
			t.Saved = nil // it belongs to another call
		}
		t.Args, t.ArgsBlob = bytes.Clone(c.Args), record.Detach(c.ArgsBlob)
	}
	if len(c.After) > 0 {
		t.After = record.CloneStrings(c.After)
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
		endTask(t, a.clock(), Status_REVOKED, ReasonCancelled)
	case t.Deadline != nil && a.now+delayMs >= t.Deadline.TimerMs:
		t.Error = withReason(failure, "the deadline leaves no time for another attempt")
		endTask(t, a.clock(), Status_FAILURE, ReasonDeadline)
	default:
		t.Error = nil
		endAttempt(t, a.clock(), reason, failure.Message)
		if a.Level() >= Level2 {
			past := t.PastAttempts[len(t.PastAttempts)-1]
			past.Log = bytes.Clone(t.Log[max(0, len(t.Log)-MaxPastLog):])
		}
		t.Status, t.DueMs, t.ClockOffsetMs = Status_RETRY, a.clock()+delayMs, a.clockOffset
		t.Log = bytes.Clone(t.Log) // see newTask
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
func wasSubmittedWith(t *Task, n *NewTask) bool {
	if t.FirstArgs != nil {
		return bytes.Equal(t.FirstArgs, argsDigest(n.Args, n.ArgsBlob))
	}
	return bytes.Equal(t.Args, n.Args) && sameBlob(t.ArgsBlob, n.ArgsBlob)
}

// A task is aborted if it fails or is revoked without its code having reported that. If it has OnAbort, the same
// command then queues its handler. A task finishes only once, so it gets one handler at most.

// validHandler reports whether h can be the handler of a task of this type. nil is valid.
func validHandler(h *OnAbort, taskType string) bool {
	return h == nil || len(h.Type) <= record.MaxNameLen && PackOf(h.Type) == PackOf(taskType) &&
		validWhere(h.Where) && validResources(h.Resources) && validLostAfter(h.LostAfterMs)
}

// isAborted reports whether the current command aborts t, which has just finished.
func (a *applier) isAborted(t *Task) bool {
	reported := t.Reason == ReasonError || t.Reason == ReasonPanic
	return t.Status != Status_SUCCESS && (!reported || a.command.GetFinish().GetAborted())
}

// queueHandlers queues the handlers of the tasks that the current command has aborted. It runs after the
// command, when it is clear which releases remain. A handler takes the room of its parent, so the limits of the
// queue do not apply.
func (a *applier) queueHandlers() {
	aborted := a.aborted
	a.aborted = nil
	for _, parent := range aborted {
		release, ok := a.handlerRelease(parent)
		if !ok {
			continue
		}
		h, key := parent.OnAbort, a.handlerKey(parent)
		ty := a.index.ready.Intern(h.Type, release)
		a.enqueue(nil, &Task{
			Key: key[:], Type: ty.Name, Release: ty.Release, Latest: parent.Latest, Status: Status_PENDING,
			TimeoutMs: h.TimeoutMs, Retry: h.Retry, Where: h.Where, Resources: h.Resources, LostAfterMs: h.LostAfterMs,
			Args: parent.Args, ArgsBlob: parent.ArgsBlob, Files: parent.Files, Tagged: parent.Tagged,
			Owner: parent.Owner, OwnerEpoch: parent.OwnerEpoch, Priority: parent.Priority, CreatedMs: a.clock(),
			Trace: parent.Trace, Parent: parent.ID(), RunsCode: h.RunsCode || parent.RunsCode, Protected: h.Protected,
			After: []string{parent.ID()}, // keeps the parent's record, which the handler reads
		})
	}
}

// handlerRelease returns the release for the handler of a task: its own, or else the current one. ok is false if
// the pack is being removed, so that no code is left to run.
func (a *applier) handlerRelease(t *Task) (release string, ok bool) {
	if t.Release == "" || a.packs.Accepts(PackOf(t.Type), t.Release) {
		return t.Release, true
	}
	release = a.packs.ReleaseToFollow(PackOf(t.Type))
	return release, release != ""
}

// handlerKey returns a UUIDv7 with the current time, on which lists rely. Apply has no random numbers, so the
// rest is a hash.
func (a *applier) handlerKey(parent *Task) Key {
	sum := sha256.Sum256(append(tables.U64(a.lastOrder), parent.Key...))
	key := firstKey(a.clock())
	copy(key[6:], sum[:])
	key[6], key[8] = key[6]&0x0f|0x70, key[8]&0x3f|0x80 // version and variant
	return key
}

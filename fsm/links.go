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

// awaitedID is an id in the After of unfinished tasks, or in the lineage of such an id.
type awaitedID struct {
	ownedID
	finished bool
	failed   bool // it has finished, and has no result to give
	first    *await
	keptBy   int          // how many others have it in keeps
	keeps    []*awaitedID // its inputs, while a node holds its result; see lineage.go
}

// await is one element of a task's After, in the list of all that have the same id.
type await struct {
	waiter     *waiter
	id         *awaitedID
	prev, next *await
	isInput    bool
}

// waiter is an unfinished task with After.
type waiter struct {
	task   *unfinishedTask
	awaits []await
	open   int   // how many of them are not finished
	dueMs  int64 // dueAt, which applies once open is 0
	doomed bool  // an input has failed, so the next Tick ends the task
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
		awaited := x.await(ownedID{t.Owner, id}, &added)
		a := &w.awaits[i]
		*a = await{waiter: w, id: awaited, next: awaited.first, isInput: i < len(t.Inputs())}
		w.doomed = w.doomed || a.isInput && awaited.failed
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

// await returns the entry for an id. If there was none, it also appends it to added.
func (x *index) await(id ownedID, added *[]*awaitedID) *awaitedID {
	awaited := x.awaited[id]
	if awaited == nil {
		awaited = &awaitedID{ownedID: id}
		x.awaited[id], *added = awaited, append(*added, awaited)
	}
	return awaited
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
		removed = x.dropUnused(a.id, removed)
	}
	delete(x.waiters, w.task.Key)
	return removed
}

// markFinished notes that t has finished, and makes the tasks due that have waited only for it. The next Tick makes
// them pending. While the result of t is made again, they wait once more.
func (x *index) markFinished(id *awaitedID, t *Task) {
	finished, failed := !t.Graph.GetRemaking(), t.Status != Status_SUCCESS || t.Graph.GetLost() != nil
	opens := 0
	switch {
	case finished && !id.finished:
		opens = -1
	case !finished && id.finished:
		opens = 1
	case failed == id.failed:
		return
	}
	id.finished, id.failed = finished, failed
	for a := id.first; a != nil; a = a.next {
		w := a.waiter
		w.open += opens
		if w.doomed = w.doomed || a.isInput && failed; w.open == 0 || w.doomed || opens > 0 {
			x.updateDue(w)
		}
	}
}

func (x *index) updateDue(w *waiter) {
	l := w.task
	if l.status != Status_SCHEDULED && l.status != Status_RETRY {
		return
	}
	x.due.Delete(l)
	if l.dueMs = w.dueMs; w.doomed {
		l.dueMs = 0
	} else if w.open > 0 {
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
	return a.repin(added, removed)
}

// repin pins the finished tasks with the ids that were added to the index, and unpins those with the removed ones.
func (a *applier) repin(added, removed []*awaitedID) error {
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
	if t, ok, err := c.mem.Tasks.Changed(k); ok {
		return t, err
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
func (c *contents) startAwaiting(tx store.Tx, ids []*awaitedID) (err error) {
	for len(ids) > 0 && err == nil {
		var ancestors []*awaitedID
		err = c.eachFinishedWith(tx, ids, func(id *awaitedID, t *Task) {
			c.finished.setAwaited(t, true, c.workflows)
			c.index.markFinished(id, t)
			c.index.keepInputs(id, t, &ancestors)
		})
		ids = ancestors
	}
	return err
}

// refuseIfAwaited returns the outcome of a command that would delete t, nil if no task needs t.
func (a *applier) refuseIfAwaited(t *Task) (*Outcome, error) {
	id := a.index.awaitedID(t)
	if id == nil {
		return nil, nil
	}
	if id.first == nil {
		return &Outcome{Code: Code_CONFLICT, Status: t.Status, Message: fmt.Sprintf(
			"unfinished tasks may need task %s to compute an intermediate value again; wait until they have finished", t.ID(),
		)}, nil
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
	kind, names := "task", []string{}
	for i := 0; i < len(w.awaits) && len(names) < explainedIDs; i++ {
		id := w.awaits[i].id
		if id.finished {
			continue
		}
		name := id.id
		if other, err := s.taskByID(id.id); err == nil && (other == nil || other.Owner != id.owner) {
			name += " (not submitted yet)"
			e.Advice = "Only tasks of the same user count. If a task will never be submitted, cancel this one."
		} else if other.GetProgram() {
			kind, name = "run", other.Run
		}
		names = append(names, name)
	}
	if more := w.open - len(names); more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	if e.Reason = "waits for " + kind + " " + names[0]; len(w.awaits) > 1 {
		e.Reason = fmt.Sprintf("waits for %d of %d %ss: %s", w.open, len(w.awaits), kind, strings.Join(names, ", "))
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
	case !validAfter(c.After, t.ID()) || len(c.After)+len(t.Inputs()) > MaxAfter:
		return fmt.Sprintf("after must have at most %d valid ids", MaxAfter)
	case replacesArgs(c) && t.Step != nil:
		return "a step of a workflow cannot change its arguments"
	case replacesArgs(c) && t.Graph != nil:
		return "a task with inputs or readers cannot change its arguments"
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
		t.After = slices.Concat(t.Inputs(), record.CloneStrings(c.After))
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
		h, key := parent.OnAbort, a.derivedKey(parent)
		ty := a.index.ready.Intern(h.Type, release)
		handler := &Task{
			Key: key[:], Type: ty.Name, Release: ty.Release, Latest: parent.Latest, Status: Status_PENDING,
			TimeoutMs: h.TimeoutMs, Retry: h.Retry, Where: h.Where, Resources: h.Resources, LostAfterMs: h.LostAfterMs,
			Args: parent.Args, ArgsBlob: parent.ArgsBlob, Files: parent.Files, Tagged: parent.Tagged,
			Owner: parent.Owner, OwnerEpoch: parent.OwnerEpoch, Priority: parent.Priority, CreatedMs: a.clock(),
			Trace: parent.Trace, Parent: parent.ID(), RunsCode: h.RunsCode || parent.RunsCode, Protected: h.Protected,
			ProgramStart: parent.ProgramStart, Folder: parent.Folder,
			After: []string{parent.ID()}, // keeps the parent's record, which the handler reads
		}
		if inputs := parent.Inputs(); len(inputs) > 0 { // its arguments refer to them
			handler.After, handler.Graph = slices.Concat(inputs, handler.After), &Graph{Inputs: parent.Graph.Inputs}
			handler.Status, handler.DueMs, handler.ClockOffsetMs = Status_SCHEDULED, a.clock(), a.clockOffset
		}
		a.enqueue(nil, handler)
		a.keepError(a.countReaders([]*Task{handler}))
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

// derivedKey returns the key for a task that Apply queues because of another one. It is a UUIDv7 with the current
// time, on which lists rely. Apply has no random numbers, so the rest is a hash.
func (a *applier) derivedKey(parent *Task) Key {
	sum := sha256.Sum256(append(tables.U64(a.lastOrder), parent.Key...))
	key := firstKey(a.clock())
	copy(key[6:], sum[:])
	key[6], key[8] = key[6]&0x0f|0x70, key[8]&0x3f|0x80 // version and variant
	return key
}

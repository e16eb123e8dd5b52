package fsm

import (
	"fmt"
	"slices"
	"strings"

	"pytasks/fsm/store"
)

// A task with After waits until other tasks have finished. Only tasks of the same owner count, so nobody can
// learn about the tasks of others, or keep them from being purged.
//
// The record of the waiting task does not change while the others finish. Which of them have finished is derived
// from their own records. So these can be neither purged nor deleted until the waiting task has finished.

// MaxAfter is for how many ids a task can wait. Apply uses it, so it must be the same on all nodes.
const MaxAfter = 100_000

// awaitCost is about the memory that waiting for an id takes in addition to the id, in bytes.
const awaitCost = 128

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
	dueMs  int64 // Task.dueAt, which applies once open is 0
}

// validAfter reports whether the task with the id own can wait for these ids.
func validAfter(after []string, own string) bool {
	return len(after) <= MaxAfter &&
		!slices.ContainsFunc(after, func(id string) bool { return id == "" || len(id) > maxNameLen || id == own })
}

func afterBytes(after []string) int {
	n := len(after) * awaitCost
	for _, id := range after {
		n += len(id)
	}
	return n
}

// ExtraBytes returns what a new task counts against the size of the queue in addition to its arguments.
func (n *NewTask) ExtraBytes() int { return afterBytes(n.After) + n.Trace.size() }

// addWaiter adds an unfinished task with After. It returns the ids that no task has waited for so far.
// The caller must find out which of them are finished.
func (x *index) addWaiter(t *Task) (added []*awaitedID) {
	w := &waiter{task: x.tasks[Key(t.Key)], awaits: make([]await, len(t.After)), dueMs: t.dueAt()}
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
		w.dueMs = t.dueAt()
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
		return a.eachFinishedWith(tx, added, func(id *awaitedID, t *Task) {
			a.finished.setAwaited(t, true, a.workflows)
			a.index.markFinished(id)
		})
	})
}

// eachFinishedWith calls f for the finished tasks with these ids.
func (c *contents) eachFinishedWith(tx store.Tx, ids []*awaitedID, f func(*awaitedID, *Task)) error {
	for _, id := range ids {
		named, err := c.mem.names.read(tx, id.id)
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
	if change, ok := c.mem.tasks.changed(k); ok {
		return change.Task, nil
	}
	val, ok := tx.Bucket(bucketDone).Get(k[:])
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
	ids := make([]*awaitedID, 0, len(c.index.awaited))
	for _, id := range c.index.awaited {
		ids = append(ids, id)
	}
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

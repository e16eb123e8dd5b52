package fsm

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"pytasks/fsm/internal/ready"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// Task returns the record of the task with an id, or ErrNotFound.
func (s *State) Task(id string) (*Task, error) {
	if s.IsExcerpt() {
		return nil, ErrNotFound // the store may have an outdated record
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	t, err := s.taskByID(id)
	if err == nil && t == nil {
		err = ErrNotFound
	}
	return t, err
}

// Counts are the numbers and sizes of tasks.
type Counts struct {
	Tasks         [Status_REVOKED + 1]int // by status
	Live          int                     // unfinished
	LiveBytes     int64                   // of their args, logs and blobs, and of the lists in workflows
	Finished      int
	FinishedBytes int64 // of their records, and of the arguments and results that are blobs
}

// Counts returns the numbers and sizes of all tasks.
func (s *State) Counts() Counts {
	s.mu.RLock()
	defer s.mu.RUnlock()
	_, bytes := s.index.ready.Totals()
	c := Counts{Tasks: s.finished.counts, LiveBytes: bytes + s.workflowBytes, FinishedBytes: s.finished.bytes}
	for _, n := range s.finished.counts {
		c.Finished += n
	}
	for status, n := range s.index.counts {
		c.Tasks[status] += n
		c.Live += n
	}
	return c
}

// PendingTask is a pending task, as the scheduler sees it.
type PendingTask struct {
	*Line
	Key      Key
	Order    uint64
	Place    uint64 // the user's task with the lowest Place is next
	LimitKey string // "" if it has none
	Limited  bool   // a limit applies to it: LimitsOf says whether it may start

	speed int // for NextOfKey
}

func asPending(l *ready.Task) PendingTask {
	key, speed := l.LimitKey()
	return PendingTask{l.Line, l.Key, l.Order, l.Place, key, l.Limited(), speed}
}

// PendingCounts returns the number of pending tasks in each queue, without those that limits hold
// back. Empty queues are left out.
func (s *State) PendingCounts() map[QueueKey]int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.ready.Counts()
}

// StartableCounts returns how many pending tasks of each queue would start now if the nodes had room for all.
// Unlike PendingCounts, it counts no more tasks than their limits have left.
func (s *State) StartableCounts() map[QueueKey]int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.ready.Startable()
}

// StartableLines is StartableCounts for each line.
func (s *State) StartableLines() map[*Line]int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.ready.StartableLines()
}

// HasQueue reports whether any unfinished task needs exactly what key says. special is the number
// of queues whose tasks need more than their pack and one CPU.
func (s *State) HasQueue(key QueueKey) (ok bool, special int) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.ready.Has(key)
}

// PendingLines returns the lines of a queue with tasks that may start now.
func (s *State) PendingLines(queue QueueKey) []*Line {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.ready.OpenLines(queue)
}

// LineHead is a line with lower bounds for its pending tasks.
type LineHead = ready.Head

// AppendLineHeads appends the heads of the PendingLines of a queue. It reads no tasks.
func (s *State) AppendLineHeads(heads []LineHead, queue QueueKey) []LineHead {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.index.ready.AppendHeads(heads, queue)
}

// VisitPending calls visit for the tasks in line that may start now, in order, until visit returns
// false. It skips tasks whose Place is not above after. Of the tasks with the same limit key, it
// visits only the first; NextOfKey returns the others. visit must not write to the state.
func (s *State) VisitPending(line *Line, after uint64, visit func(PendingTask) bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	s.index.ready.Visit(line, after, func(l *ready.Task) bool { return visit(asPending(l)) })
}

// NextOfKey returns the pending task that follows p in its line and has the same limit key and about
// the same rate. The limit may not let it start yet.
func (s *State) NextOfKey(p PendingTask) (next PendingTask, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if l := s.index.ready.NextOfKey(p.Line, p.LimitKey, p.speed, p.Order); l != nil {
		return asPending(l), true
	}
	return PendingTask{}, false
}

// FirstPending returns the first task of a queue that may start now: the oldest one of the highest
// priority.
func (s *State) FirstPending(queue QueueKey) (p PendingTask, ok bool) {
	for _, line := range s.PendingLines(queue) {
		s.VisitPending(line, 0, func(first PendingTask) bool {
			if !ok || first.Priority > p.Priority || first.Priority == p.Priority && first.Order < p.Order {
				p, ok = first, true
			}
			return false
		})
	}
	return p, ok
}

// Load returns the unfinished tasks that are assigned to each node.
func (s *State) Load() map[uint32]Load {
	all := s.LoadByPriority()
	for node, load := range all {
		all[node] = load.withoutPriorities()
	}
	return all
}

// LoadByPriority is Load with the Priority of each Work.
func (s *State) LoadByPriority() map[uint32]Load {
	s.mu.RLock()
	defer s.mu.RUnlock()
	out := make(map[uint32]Load, len(s.index.byNode))
	for node, g := range s.index.byNode {
		out[node] = g.copyLoad()
	}
	return out
}

// NodeLoad returns the unfinished tasks that are assigned to one node.
func (s *State) NodeLoad(number uint32) Load {
	if load := s.NodeLoadByPriority(number); load != nil {
		return load.withoutPriorities()
	}
	return nil
}

// NodeLoadByPriority is NodeLoad with the Priority of each Work.
func (s *State) NodeLoadByPriority(number uint32) Load {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if g := s.index.byNode[number]; g != nil {
		return g.copyLoad()
	}
	return nil
}

// CurrentAttempt returns the current attempt of an unfinished task, and the task's status. ok is
// false if the task is finished or unknown. If the task is not STARTED, the attempt is the last
// one.
func (s *State) CurrentAttempt(k Key) (a Assignment, status Status, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	l, ok := s.index.tasks[k]
	if !ok {
		return Assignment{}, Status_UNKNOWN, false
	}
	return l.asAssignment(), l.status, true
}

// TaskByKey returns the record of a task, nil if there is none.
func (s *State) TaskByKey(k Key) (*Task, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.task(k)
}

// NextDue returns when the next Tick has work to do, by the cluster's time, in ms since 1970. That
// is when a task is due, when a waiting task expires or passes its deadline, or when a rate lets a
// pending task start. It is now if there are parts to cancel, tasks that can get the result of
// an equal one, or tasks to move to the latest release. ok is false if there is nothing to wait for.
func (s *State) NextDue() (ms int64, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	l, ok := s.index.due.Min()
	if ok = ok && l.dueMs != neverDue; ok {
		ms = l.dueMs
	}
	if l, found := s.index.ending.Min(); found && (!ok || l.endsMs < ms) {
		ms, ok = l.endsMs, true
	}
	if len(s.index.abandoned) > 0 || s.index.unanswered.Len() > 0 || s.nextToMove() != nil {
		ms, ok = s.now, true
	}
	if opens, found := s.index.ready.NextStart(); found && (!ok || opens < ms) {
		ms, ok = opens, true
	}
	return ms, ok
}

// HasDelayed reports whether a task waits for its due time or its next attempt.
func (s *State) HasDelayed() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	l, ok := s.index.due.Min()
	return ok && l.dueMs != neverDue
}

// WaitingSince returns when the oldest pending task was queued or due, in ms since 1970; 0 if there
// is none. Tasks that limits hold back do not count. Requeued tasks keep their age.
func (s *State) WaitingSince() (ms int64, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	oldest := s.index.ready.Oldest()
	if oldest == nil {
		return 0, nil
	}
	t, err := s.task(oldest.Key)
	if err != nil || t == nil {
		return 0, err
	}
	return max(t.CreatedMs, t.DueMs), nil
}

// Assignment is an attempt that was assigned to a node.
type Assignment struct {
	Key      Key
	Type     string
	NodeBoot *NodeBoot
	Attempt  uint32
	IsStep   bool // the task belongs to a step of a workflow, and is not one of its parts
}

func (l *unfinishedTask) asAssignment() Assignment {
	return Assignment{Key: l.Key, Type: l.Line.Type, NodeBoot: l.nodeBoot, Attempt: l.attempt, IsStep: l.isStep}
}

// Assigned returns the unfinished tasks that are assigned to a node, in the order of the queue.
func (s *State) Assigned(node uint32) []Assignment {
	s.mu.RLock()
	defer s.mu.RUnlock()
	ls := s.index.assignedTo(node)
	out := make([]Assignment, len(ls))
	for i, l := range ls {
		out[i] = l.asAssignment()
	}
	return out
}

// Oldest returns the time of the oldest finished task, and the time when the next Idempotency-Key
// expires, in ms since 1970; 0 if there is none. It only reads the store, so it may miss the
// changes of the last moment.
func (s *State) Oldest() (finishedMs, keyMs int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	_ = s.view(func(tx store.Tx) error {
		if k, _ := tx.Bucket(tables.BucketFinished).Cursor().First(); k != nil && !isArchiveKey(k) {
			finishedMs = int64(tables.ReadU64(k[:8]))
		}
		if k, _ := tx.Bucket(tables.BucketKeyExpiry).Cursor().First(); k != nil {
			keyMs = int64(tables.ReadU64(k[:8]))
		}
		return nil
	})
	if runMs := s.runs.Oldest(s.Level() < Level5); runMs != 0 && (finishedMs == 0 || runMs < finishedMs) {
		finishedMs = runMs
	}
	return finishedMs, keyMs
}

// finishWaiters notifies callers that wait for tasks to finish.
type finishWaiters struct {
	mu    sync.Mutex
	byKey map[Key][]*FinishWatch    // guarded by mu
	byID  map[string][]*FinishWatch // guarded by mu
	all   map[*FinishWatch]struct{} // guarded by mu; those that watch at least one task
}

// notify tells the watches of a task that it is finished.
func (h *finishWaiters) notify(t *Task) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.byID) > 0 {
		id := t.ID()
		for _, w := range h.byID[id] {
			w.changedIDs = append(w.changedIDs, id)
			signal(w.ready)
		}
		delete(h.byID, id)
	}
	if len(h.byKey) == 0 {
		return
	}
	k := Key(t.Key)
	for _, w := range h.byKey[k] {
		w.changed = append(w.changed, k)
		signal(w.ready)
	}
	delete(h.byKey, k)
}

// notifyAll makes all watches look at their tasks again, after a snapshot replaced the whole state.
func (h *finishWaiters) notifyAll() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for w := range h.all {
		w.changed, w.changedIDs = slices.Clone(w.keys), slices.Clone(w.ids)
		signal(w.ready)
	}
}

// FinishWatch tells which of several tasks are finished. It keeps only their keys, so it stays
// small even if nobody reads it for a long time.
type FinishWatch struct {
	waiters *finishWaiters
	ready   chan struct{} // capacity 1
	keys    []Key         // guarded by waiters.mu
	changed []Key         // guarded by waiters.mu

	ids, changedIDs []string // the same for AddID
}

// WatchFinished returns a watch without tasks. The caller must close it.
func (s *State) WatchFinished() *FinishWatch {
	return &FinishWatch{waiters: &s.waiters, ready: make(chan struct{}, 1)}
}

// Add watches one more task. The task may have finished before, so look at its record afterwards.
// It need not exist yet. Adding a task twice has no effect.
func (w *FinishWatch) Add(k Key) { addWatch(w.waiters.byKey, &w.keys, k, w) }

// AddID is Add for a task whose key is not known, because it may not exist yet. ChangedIDs reports the
// next task with this id that finishes, whoever owns it. To wait for another one, add the id again.
func (w *FinishWatch) AddID(id string) { addWatch(w.waiters.byID, &w.ids, id, w) }

func addWatch[K comparable](byTask map[K][]*FinishWatch, tasks *[]K, k K, w *FinishWatch) {
	w.waiters.mu.Lock()
	defer w.waiters.mu.Unlock()
	if !slices.Contains(byTask[k], w) {
		*tasks, byTask[k] = append(*tasks, k), append(byTask[k], w)
		w.waiters.all[w] = struct{}{}
	}
}

// ChangedIDs is Changed for the tasks of AddID.
func (w *FinishWatch) ChangedIDs() []string {
	w.waiters.mu.Lock()
	defer w.waiters.mu.Unlock()
	ids := w.changedIDs
	w.changedIDs = nil
	return ids
}

// Ready returns a channel that receives a value when Changed or ChangedIDs has something new.
func (w *FinishWatch) Ready() <-chan struct{} { return w.ready }

// Changed returns the tasks that have finished since the last call. After the node has loaded a
// snapshot, it returns all tasks of the watch: look at their records to see which are finished.
func (w *FinishWatch) Changed() []Key {
	w.waiters.mu.Lock()
	defer w.waiters.mu.Unlock()
	keys := w.changed
	w.changed = nil
	return keys
}

// Close ends the watch.
func (w *FinishWatch) Close() {
	h := w.waiters
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.all, w)
	removeWatch(h.byKey, w.keys, w)
	removeWatch(h.byID, w.ids, w)
}

func removeWatch[K comparable](byTask map[K][]*FinishWatch, tasks []K, w *FinishWatch) {
	for _, k := range tasks {
		watches, ok := byTask[k]
		if !ok {
			continue
		}
		watches = slices.DeleteFunc(watches, func(other *FinishWatch) bool { return other == w })
		if byTask[k] = watches; len(watches) == 0 {
			delete(byTask, k)
		}
	}
}

// KeyOf returns the key of the task with an id. If this node knows no such task, ok is true only if
// the id is itself a key: the log entry may be on its way here.
func (s *State) KeyOf(id string) (k Key, ok bool, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.keyOfID(id)
}

// WaitFinished returns the record of a task once the task is finished. If ctx ends first, it
// returns the cause. If this node does not know the task, WaitFinished still waits if the id is a
// task key, because the log entry may be on its way here. Otherwise it returns ErrNotFound.
func (s *State) WaitFinished(ctx context.Context, id string) (*Task, error) {
	if s.IsExcerpt() {
		return nil, ErrNotFound
	}
	k, ok, err := s.KeyOf(id)
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, ErrNotFound
	}
	w := s.WatchFinished()
	defer w.Close()
	w.Add(k)
	for {
		t, err := s.TaskByKey(k)
		if err != nil || t != nil && t.Status.Final() {
			return t, err
		}
		select {
		case <-w.Ready():
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// task returns the record of a task, nil if there is none. mu is held.
func (s *State) task(k Key) (*Task, error) {
	l := s.index.tasks[k]
	if l != nil && l.record != nil {
		return l.record, nil
	}
	if t, ok, err := s.mem.Tasks.Changed(k); ok {
		return t, err
	}
	if bytes.Compare(k[:], s.newestKey[:]) > 0 {
		return nil, nil // most new tasks: no key in the store is as high
	}
	return s.readTask(k, l)
}

// readTask reads a task's record from the store. It returns nil if there is none. l is the task's
// entry in the index, nil if the task is finished or unknown. mu is held.
func (s *State) readTask(k Key, l *unfinishedTask) (*Task, error) {
	bucket := tables.BucketDone
	if l != nil {
		bucket = tables.BucketLive
	}
	var t *Task
	err := s.view(func(tx store.Tx) (err error) {
		val, ok := tx.Bucket(bucket).Get(k[:])
		if !ok && l == nil {
			return nil
		}
		if t, err = tables.DecodeTask(val); err != nil {
			return err
		}
		if l != nil && (t.Status != l.status || t.Attempt != l.attempt || t.Order != l.Order) {
			return store.Damaged("the record of task %s is missing or outdated", k)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return t, nil
}

// taskByID returns the record of the task with an id, nil if there is none. It finds a task with a custom
// id only by that id, not by its key. mu is held.
func (s *State) taskByID(id string) (*Task, error) {
	k, ok, err := s.keyOfID(id)
	if !ok {
		return nil, err
	}
	t, err := s.task(k)
	if t == nil || t.ID() != id {
		return nil, err
	}
	return t, nil
}

// keyOfID returns the key of the task with an id. mu is held.
func (s *State) keyOfID(id string) (k Key, ok bool, err error) {
	named, err := lookUp(s, s.mem.Names, id)
	switch {
	case err != nil:
		return Key{}, false, err
	case named != nil:
		return *named, true, nil
	}
	k, ok = ParseKey(id)
	return k, ok, nil
}

package fsm

import (
	"context"
	"slices"
	"sync"
)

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
			w.wake()
		}
		delete(h.byID, id)
	}
	if len(h.byKey) == 0 {
		return
	}
	k := Key(t.Key)
	for _, w := range h.byKey[k] {
		w.changed = append(w.changed, k)
		w.wake()
	}
	delete(h.byKey, k)
}

// notifyAll makes all watches look at their tasks again, after a snapshot replaced the whole state.
func (h *finishWaiters) notifyAll() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for w := range h.all {
		w.changed, w.changedIDs = slices.Clone(w.keys), slices.Clone(w.ids)
		w.wake()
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
func (w *FinishWatch) Add(k Key) {
	h := w.waiters
	h.mu.Lock()
	defer h.mu.Unlock()
	if slices.Contains(h.byKey[k], w) {
		return
	}
	w.keys = append(w.keys, k)
	h.byKey[k] = append(h.byKey[k], w)
	h.all[w] = struct{}{}
}

// AddID is Add for a task whose key is not known, because it may not exist yet. ChangedIDs reports the
// next task with this id that finishes, whoever owns it. To wait for another one, add the id again.
func (w *FinishWatch) AddID(id string) {
	h := w.waiters
	h.mu.Lock()
	defer h.mu.Unlock()
	if slices.Contains(h.byID[id], w) {
		return
	}
	w.ids = append(w.ids, id)
	h.byID[id] = append(h.byID[id], w)
	h.all[w] = struct{}{}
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

func (w *FinishWatch) wake() {
	select {
	case w.ready <- struct{}{}:
	default:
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

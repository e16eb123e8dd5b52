package events

import (
	"context"
	"sync"

	"pytasks/fsm"
)

// taskWatches are the readers that follow one task each. A change wakes only the readers of its task, so
// their cost does not depend on how busy the cluster is.
type taskWatches struct {
	mu    sync.Mutex
	byKey map[fsm.Key]map[chan struct{}]bool // guarded by mu; each channel has capacity 1
}

// observe wakes the readers of the tasks that have changed. It does not block.
func (w *taskWatches) observe(c fsm.Changes) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.byKey) == 0 {
		return
	}
	for _, change := range c.Tasks {
		wakeAll(w.byKey[fsm.Key(change.New.Key)])
	}
	if c.Reset {
		for _, readers := range w.byKey {
			wakeAll(readers)
		}
	}
}

func wakeAll(readers map[chan struct{}]bool) {
	for reader := range readers {
		wake(reader)
	}
}

func wake(reader chan struct{}) {
	select {
	case reader <- struct{}{}:
	default:
	}
}

func (w *taskWatches) add(task fsm.Key) (changed chan struct{}, remove func()) {
	changed = make(chan struct{}, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byKey == nil {
		w.byKey = map[fsm.Key]map[chan struct{}]bool{}
	}
	if w.byKey[task] == nil {
		w.byKey[task] = map[chan struct{}]bool{}
	}
	w.byKey[task][changed] = true
	return changed, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if delete(w.byKey[task], changed); len(w.byKey[task]) == 0 {
			delete(w.byKey, task)
		}
	}
}

// WatchTask follows the changes of one task; see httpapi.TaskWatcher.
func (f *Feed) WatchTask(task fsm.Key) (wait func(context.Context) (changed bool, err error), stop func()) {
	changed, stop := f.watches.add(task)
	if t, err := f.TaskByKey(task); t != nil || err != nil { // it may have changed before the watch began
		wake(changed)
	}
	return func(ctx context.Context) (bool, error) {
		if f.isCutOff() {
			return false, fsm.ErrNoLeader
		}
		select {
		case <-changed:
			return true, nil
		case <-ctx.Done():
			return false, nil
		case <-f.cfg.Accepting.Done():
			return false, fsm.ErrNoLeader
		}
	}, stop
}

package fsm

import (
	"slices"

	"pytasks/fsm/store"
)

// taskDelete deletes a finished task. The task's entry in bucketFinished stays until a purge reaches it:
// finding it now would mean searching the whole bucket. A copy of the entry in bucketDeleted says that
// it no longer counts.
func (a *applier) taskDelete(c *TaskDelete) (*Outcome, error) {
	t, err := a.taskByID(c.Id)
	switch {
	case err != nil || t == nil:
		return &Outcome{Code: Code_NOT_FOUND}, err
	case !t.Status.Final():
		return &Outcome{Code: Code_UNFINISHED, Status: t.Status}, nil
	case t.Step != nil:
		// Its workflow needs it, unless that was deleted and the task is left over from an earlier run.
		if w, err := a.workflow(Key(t.Step.Workflow)); w != nil || err != nil || a.Level() < Level3 {
			return &Outcome{Code: Code_INVALID, Status: t.Status}, err
		}
	}
	return &Outcome{Status: t.Status}, a.deleteFinished(t)
}

func (a *applier) deleteFinished(t *Task) error {
	if _, err := a.purgeOutcome(t, true); err != nil {
		return err
	}
	err := a.view(func(tx store.Tx) error {
		a.active.deleted[Key(t.Key)] = appendFinished(slices.Clone(a.deletedEntries(tx, Key(t.Key))), t)
		return nil
	})
	if err != nil {
		return err
	}
	a.forgetTask(t)
	a.changes.Deleted = true
	return nil
}

// forgetTask removes the record of a finished task and everything that refers to it.
func (a *applier) forgetTask(t *Task) {
	key := Key(t.Key)
	a.active.tasks[key] = taskChange{}
	a.active.purgedTasks = append(a.active.purgedTasks, key)
	a.active.removeBlobs(t)
	if t.CustomId != "" {
		a.active.names[t.CustomId] = nil
	}
	a.finished.remove(t)
}

// deletedEntries returns the entries of bucketFinished with the key k that no longer count, in the format
// of that bucket. There can be several: if a Submit is applied again after its task was deleted, the
// new task has the same key. mu is held.
func (s *State) deletedEntries(tx store.Tx, k Key) []byte {
	for _, m := range []*memtable{s.active, s.flushing} {
		if m == nil {
			continue
		}
		if entries, ok := m.deleted[k]; ok {
			return entries
		}
	}
	entries, _ := tx.Bucket(bucketDeleted).Get(k[:])
	return entries
}

// skipDeleted reports whether a purge must skip an entry of bucketFinished, because its task was deleted.
// If so, it also removes the copy in bucketDeleted, because the purge deletes the entry itself.
func (a *applier) skipDeleted(tx store.Tx, k Key, status Status, size int64) (skip bool, err error) {
	entries := a.deletedEntries(tx, k)
	if len(entries) == 0 {
		return false, nil
	}
	var others []byte
	err = eachFinished(entries, func(_ Key, s Status, n int64) error {
		if !skip && s == status && n == size {
			skip = true
		} else {
			others = appendFinishedEntry(others, k, s, n)
		}
		return nil
	})
	if skip {
		a.active.deleted[k] = others
	}
	return skip, err
}

func (m *memtable) writeDeleted(tx store.Tx) error {
	return writeRecords(tx, bucketDeleted, m.deleted, func(k Key) []byte { return k[:] },
		func(entries []byte) ([]byte, error) { return entries, nil })
}

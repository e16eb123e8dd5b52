package fsm

import (
	"slices"

	"pytasks/fsm/store"
)

// taskDelete deletes a finished task. The task's entry in bucketFinished stays until a purge reaches it:
// finding it now would mean searching the whole bucket. A copy of the entry in bucketDeleted says that
// it no longer counts. A key can have several: if a Submit is applied again after its task was deleted,
// the new task has the same key.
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
	if out, err := a.refuseIfAwaited(t); out != nil || err != nil {
		return out, err
	}
	return &Outcome{Status: t.Status}, a.deleteFinished(t)
}

func (a *applier) deleteFinished(t *Task) error {
	if _, err := a.purgeOutcome(t, true); err != nil {
		return err
	}
	if err := a.unfileFinished(t); err != nil {
		return err
	}
	a.forgetTask(t)
	a.changes.Deleted = true
	return nil
}

// unfileFinished records that the entry of a task in bucketFinished no longer counts.
func (a *applier) unfileFinished(t *Task) error {
	entries, err := a.mem.deleted.get(a.State, Key(t.Key))
	if err == nil {
		a.mem.deleted.put(Key(t.Key), appendFinished(slices.Clone(entries), t))
	}
	return err
}

// forgetTask removes the record of a finished task and everything that refers to it.
func (a *applier) forgetTask(t *Task) {
	a.mem.tasks.delete(Key(t.Key))
	a.removeBlobs(t)
	if t.CustomId != "" {
		a.mem.names.put(t.CustomId, nil)
	}
	a.finished.remove(t)
}

// skipDeleted reports whether a purge must skip an entry of bucketFinished, because its task was deleted.
// If so, it also removes the copy in bucketDeleted, because the purge deletes the entry itself.
func (a *applier) skipDeleted(tx store.Tx, k Key, status Status, size int64) (skip bool, err error) {
	entries, err := a.mem.deleted.read(tx, k)
	if len(entries) == 0 {
		return false, err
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
		a.mem.deleted.put(k, others)
	}
	return skip, err
}

package fsm

import (
	"bytes"
	"context"
	"iter"
	"maps"
	"slices"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// purge deletes finished tasks that are too old, and more of them until the rest is within the limits.
// Tasks that finished in the same log entry are deleted together. The tasks of a workflow are kept until
// the workflow has finished, and from then on as if they had finished with it. purge does the same with
// Idempotency-Keys and audit records. It also deletes old runs, expired uploads, and events: see purgeEvents.
//
// purge only needs to look in the store, because the memtable was written before this log entry:
// see flushIfNeeded. The outcome's Count tells the leader whether there may be more to delete.
func (a *applier) purge(c *Purge) (*Outcome, error) {
	var most uint32
	a.runs.Purge(c.FinishedBeforeMs, c.RunsBeforeMs == 0)
	err := a.view(func(tx store.Tx) error {
		for _, purge := range []func(store.Tx, *Purge) (uint32, error){
			a.purgeTasks, a.purgeKeys, a.audit.Purge, a.purgeUploads, a.purgeEvents,
		} {
			n, err := purge(tx, c)
			if err != nil {
				return err
			}
			most = max(most, n)
		}
		return nil
	})
	return &Outcome{Count: uint64(most)}, err
}

// postponeMs is the shortest time for which purges skip a finished task that is too old, but had to be
// kept. Otherwise, each purge would look at the same tasks again.
const postponeMs = 10 * 60_000

// taskPurge deletes the finished tasks for one Purge.
type taskPurge struct {
	*applier
	*Purge
	tx        store.Tx
	seen      uint32          // how many tasks it has looked at
	gone      map[string]bool // records that are still in the store, although this log entry has removed them
	workflows workflowCache
}

// purgeTasks returns how many finished tasks it has looked at.
func (a *applier) purgeTasks(tx store.Tx, c *Purge) (seen uint32, err error) {
	p := &taskPurge{applier: a, Purge: c, tx: tx, gone: map[string]bool{}, workflows: workflowCache{}}
	for _, k := range a.mem.Finished.Active.Deleted {
		p.gone[string(k)] = true
	}
	if !a.byHolder {
		err = p.deleteOldest()
		return p.seen, err
	}
	if err = p.deleteExpiredRuns(); err != nil {
		return p.seen, err
	}
	if err = p.deleteAged(p.limits()); err != nil || !exceeds(p.Purge, a.finished.total.kept.usage()) {
		return p.seen, err
	}
	if a.finished.mixed > 0 || a.splitMixed {
		err = p.split()
	} else {
		err = p.makeRoom(p.limits())
	}
	return p.seen, err
}

// exceeds reports whether the finished tasks are too many or too large.
func exceeds(c *Purge, u Usage) bool {
	return uint64(u.Count) > c.MaxCount || uint64(u.Bytes) > c.MaxBytes ||
		c.MaxFileBytes > 0 && uint64(u.FileBytes) > c.MaxFileBytes
}

// limits returns the limits of the Purge, and how much each user keeps of them.
func (p *taskPurge) limits() *fairLimits[ownerResults] {
	total := &p.finished.total.kept
	l := &fairLimits[ownerResults]{owners: p.finished.owners}
	l.add(&total.count, p.MaxCount, func(o *ownerResults) int64 { return o.kept.count })
	l.add(&total.bytes, p.MaxBytes, func(o *ownerResults) int64 { return o.kept.bytes })
	if p.MaxFileBytes > 0 {
		l.add(&total.files.bytes, p.MaxFileBytes, func(o *ownerResults) int64 { return o.kept.files.bytes })
	}
	return l
}

// each calls visit for the records of tables.BucketFinished from a time on, until visit returns false or the purge
// has looked at enough tasks. It returns the time of the first record that visit has not accepted.
func (p *taskPurge) each(fromMs int64, visit func(at *finishedKey, val []byte) (bool, error)) (int64, error) {
	cur := p.tx.Bucket(tables.BucketFinished).Cursor()
	var at finishedKey
	for k, val := cur.Seek(tables.U64(uint64(fromMs))); k != nil && !isArchiveKey(k); k, val = cur.Next() {
		if p.gone[string(k)] {
			continue
		}
		var err error
		if at, err = parseFinishedKey(k); err != nil || p.seen >= p.Limit {
			return at.ms, err
		}
		if more, err := visit(&at, val); !more || err != nil {
			return at.ms, err
		}
	}
	return never, nil
}

// isHeld reports whether a record must stay because of its events.
func (p *taskPurge) isHeld(at *finishedKey) bool {
	return p.KeepFromIndex > 0 && at.index >= p.KeepFromIndex
}

// deleteOldest is the purge below Level3. It deletes the oldest tasks, whoever owns them.
func (p *taskPurge) deleteOldest() error {
	_, err := p.each(0, func(at *finishedKey, val []byte) (bool, error) {
		keepSince := p.FinishedBeforeMs
		if exceeds(p.Purge, p.finished.all()) {
			keepSince = max(keepSince, p.now+1) // age does not matter
		}
		if at.ms >= keepSince || p.isHeld(at) {
			return false, nil
		}
		return true, p.delete(at, val, keepSince, p.now+postponeMs)
	})
	return err
}

// deleteAged deletes the tasks that are too old.
func (p *taskPurge) deleteAged(limits *fairLimits[ownerResults]) error {
	_, err := p.each(0, func(at *finishedKey, val []byte) (bool, error) {
		switch {
		case at.ms >= p.FinishedBeforeMs || p.isHeld(at):
			return false, nil
		case !at.mixed && limits.isOver(at.owner):
			return true, p.deleteYoung(at, val)
		}
		return true, p.delete(at, val, p.FinishedBeforeMs, max(p.now, p.FinishedBeforeMs+postponeMs))
	})
	return err
}

// deleteExcess deletes the oldest tasks of the users who have most, until the rest is within the limits.
// It stops at the time beforeMs, and leaves out the spared users.
func (p *taskPurge) deleteExcess(limits *fairLimits[ownerResults], beforeMs int64, spared map[string]bool) error {
	over, fromMs := limits.over(), int64(never)
	maps.DeleteFunc(over, func(name string, _ *ownerResults) bool { return spared[name] })
	for _, o := range over {
		fromMs = min(fromMs, o.sinceMs)
	}
	untilMs, err := p.each(fromMs, func(at *finishedKey, val []byte) (bool, error) {
		if !limits.isOver(at.owner) || spared[at.owner] {
			return at.ms < beforeMs && limits.exceeded(), nil
		}
		if at.ms >= beforeMs || p.isHeld(at) {
			return false, nil
		}
		o := over[at.owner]
		o.sinceMs = max(o.sinceMs, min(at.ms, p.now))
		return true, p.deleteYoung(at, val)
	})
	for name, o := range over {
		if limits.isOver(name) { // so it has lost every record on the way
			o.sinceMs = max(o.sinceMs, min(untilMs, p.now))
		}
	}
	return err
}

// deleteYoung deletes the tasks of a record whatever their age. Pinned tasks move behind all others.
func (p *taskPurge) deleteYoung(at *finishedKey, val []byte) error {
	return p.delete(at, val, never, p.now)
}

// delete removes a record of tables.BucketFinished and deletes its tasks, except for those that count as finished
// at keepSince or later. It files these again, at the time againMs. Those that a run keeps go to its archive.
func (p *taskPurge) delete(at *finishedKey, val []byte, keepSince, againMs int64) error {
	err := p.remove(at, val, func(t *Task) error {
		w, err := p.workflows.of(p.applier, t)
		if err != nil {
			return err
		}
		keep := needsTasks(w, keepSince) || p.index.awaitedID(t) != nil
		if !keep {
			if p.archive(t, *at, keepSince == never) {
				return nil
			}
			if keep, err = p.purgeOutcome(t, keepSince > p.now); err != nil {
				return err
			}
		}
		if keep {
			r := resultOf(t)
			p.fileFinished(&r, Key(t.Key), againMs, p.changes.Index)
			return nil
		}
		if bytes.Equal(w.GetLastTask(), t.Key) {
			p.mem.Workflows.Put(Key(w.Key), nil)
		}
		if keepSince == never && p.RunsBeforeMs != 0 {
			p.runs.CountDeleted(t)
		}
		p.forgetTask(t)
		return nil
	})
	if err != nil {
		return err
	}
	return p.forgetEvents(p.tx, at.index)
}

// split replaces records from before Level3 with one for each holder. Until the last one is split, a purge
// cannot tell whose tasks it would pass over, so it deletes only by age.
func (p *taskPurge) split() error {
	p.splitMixed = true
	untilMs, err := p.each(p.finished.mixedSinceMs, func(at *finishedKey, val []byte) (bool, error) {
		if !at.mixed {
			return p.finished.mixed > 0, nil
		}
		return true, p.remove(at, val, func(t *Task) error {
			r := resultOf(t)
			p.fileFinished(&r, Key(t.Key), at.ms, at.index)
			return nil
		})
	})
	p.finished.mixedSinceMs = untilMs
	return err
}

// remove removes a record of tables.BucketFinished. It calls f for each of its tasks that no user has deleted.
func (p *taskPurge) remove(at *finishedKey, val []byte, f func(*Task) error) error {
	key := at.bytes()
	p.mem.Finished.Delete(key)
	p.gone[string(key)] = true
	if at.mixed {
		p.finished.mixed--
	}
	return eachFinished(val, func(key Key, status Status, size int64) error {
		p.seen++
		if skip, err := p.skipDeleted(p.tx, key, status, size); skip || err != nil {
			p.runs.CountArchived(at.run, -1, size, nil)
			return err
		}
		t, err := p.task(key)
		if err != nil {
			return err
		}
		if t == nil {
			return store.Damaged("finished task %s has no record", key)
		}
		p.runs.CountArchived(at.run, -1, size, t)
		return f(t)
	})
}

// taskDelete deletes a finished task. The task's entry in tables.BucketFinished stays until a purge reaches it:
// finding it now would mean searching the whole bucket. A copy of the entry in tables.BucketDeleted says that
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

// unfileFinished records that the entry of a task in tables.BucketFinished no longer counts.
func (a *applier) unfileFinished(t *Task) error {
	entries, err := lookUp(a.State, a.mem.Deleted, Key(t.Key))
	if err == nil {
		a.mem.Deleted.Put(Key(t.Key), appendFinished(slices.Clone(entries), t))
	}
	return err
}

// forgetTask removes the record of a finished task and everything that refers to it.
func (a *applier) forgetTask(t *Task) {
	a.mem.Tasks.Delete(Key(t.Key))
	a.removeBlobs(t)
	if t.CustomId != "" {
		a.mem.Names.Put(t.CustomId, nil)
	}
	a.finished.remove(t)
	a.countNamed(t, -1)
}

// skipDeleted reports whether a purge must skip an entry of tables.BucketFinished, because its task was deleted.
// If so, it also removes the copy in tables.BucketDeleted, because the purge deletes the entry itself.
func (a *applier) skipDeleted(tx store.Tx, k Key, status Status, size int64) (skip bool, err error) {
	entries, err := a.mem.Deleted.Read(tx, k)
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
		a.mem.Deleted.Put(k, others)
	}
	return skip, err
}

// MaxFilesDelete is how many tasks one FilesDelete may name.
const MaxFilesDelete = 1000

// filesDelete removes the files from the records of tasks that have succeeded. It skips tasks whose results others
// may still read. The outcome's Count is the number of changed records.
func (a *applier) filesDelete(c *FilesDelete) (*Outcome, error) {
	if len(c.Tasks) > MaxFilesDelete {
		return &Outcome{Code: Code_INVALID}, nil
	}
	out := &Outcome{}
	for _, rest := range c.Tasks {
		old, err := a.taskByID(rest.Id)
		if err != nil {
			return nil, err
		}
		if !rest.Shrinks(old) || a.index.awaitedID(old) != nil {
			continue
		}
		t := record.CopyTask(old)
		t.Files, t.ResultFiles, t.FilesDeleted = nil, nil, true
		if len(rest.Args) > 0 {
			t.Args, t.ArgsBlob = bytes.Clone(rest.Args), nil
		}
		if len(rest.Result) > 0 {
			t.Result, t.ResultBlob = bytes.Clone(rest.Result), nil
		}
		if err := a.replaceFinished(old, t); err != nil {
			return nil, err
		}
		out.Count++
	}
	return out, nil
}

// replaceFinished replaces the record of a finished task. That is no event: the status stays.
func (a *applier) replaceFinished(old, t *Task) error {
	was, r := resultOf(old), resultOf(t)
	was.awaited = a.index.awaitedID(t) != nil
	r.awaited = was.awaited
	if r.size != was.size { // the entry in tables.BucketFinished has the size
		if err := a.unfileFinished(old); err != nil {
			return err
		}
		a.fileFinished(&r, Key(t.Key), a.now, a.changes.Index)
	}
	a.removeBlobs(old)
	a.addBlobs(t)
	a.keepError(a.mem.Tasks.PutFinished(t, t.SizeVT(), true, 0))
	a.mem.Bytes += t.SizeVT()
	a.finished.add(&r, a.workflows)
	a.finished.change(&was, a.finished.owners[t.Owner], -1)
	a.countNamed(t, 1)
	a.countNamed(old, -1)
	return nil
}

// MaxDeleted is how many tasks one WorkflowDelete may list. Other log entries wait while it is applied.
const MaxDeleted = 1000

// workflowDelete deletes tasks of a finished workflow, and the workflow once no task is left. If a purge has
// taken the workflow since the sender read it, the tasks that have outlived it are still deleted.
func (a *applier) workflowDelete(c *WorkflowDelete) (*Outcome, error) {
	w, out, err := find(c.Key, a.workflow)
	switch {
	case err != nil, w == nil && (len(c.Key) != len(Key{}) || a.countTasksOf(Key(c.Key)) == 0):
		return out, err
	case w != nil && !w.Status.Final():
		return &Outcome{Code: Code_UNFINISHED, Status: w.Status}, nil
	case w != nil && c.Reruns != w.Reruns:
		return &Outcome{Code: Code_CONFLICT, Status: w.Status}, nil
	case len(c.Tasks) > MaxDeleted:
		return &Outcome{Code: Code_INVALID, Status: w.GetStatus()}, nil
	}
	workflow := Key(c.Key)
	keys := append(slices.Clip(c.Tasks), w.GetLastTask())
	if out, err := a.refuseIfAnyAwaited(workflow, keys); out != nil || err != nil {
		return out, err
	}
	for _, key := range c.Tasks {
		// A purge deletes a workflow together with its last task. So that task stays until the end, in
		// case the sender stops halfway.
		if bytes.Equal(key, w.GetLastTask()) {
			continue
		}
		if err := a.deleteTaskOf(workflow, key); err != nil {
			return nil, err
		}
	}
	if w != nil && a.countTasksOf(workflow) <= 1 {
		if err := a.deleteTaskOf(workflow, w.LastTask); err != nil {
			return nil, err
		}
		a.mem.Workflows.Put(workflow, nil)
		a.changes.Deleted = true
	}
	return &Outcome{Status: w.GetStatus(), Count: a.countTasksOf(workflow)}, nil
}

// refuseIfAnyAwaited is refuseIfAwaited for the tasks with these keys that belong to a workflow.
func (a *applier) refuseIfAnyAwaited(workflow Key, keys [][]byte) (*Outcome, error) {
	if len(a.index.awaited) == 0 {
		return nil, nil
	}
	for _, key := range keys {
		t, _, err := a.findTask(key)
		if err != nil {
			return nil, err
		}
		if !bytes.Equal(t.GetStep().GetWorkflow(), workflow[:]) {
			continue
		}
		if out, err := a.refuseIfAwaited(t); out != nil || err != nil {
			return out, err
		}
	}
	return nil, nil
}

// deleteTaskOf deletes a task if it belongs to a workflow that has ended.
func (a *applier) deleteTaskOf(workflow Key, key []byte) error {
	t, _, err := a.findTask(key)
	if err != nil || !bytes.Equal(t.GetStep().GetWorkflow(), workflow[:]) {
		return err
	}
	if !t.Status.Final() { // a part that cancelAbandoned has not reached yet
		t = a.revoke(t)
	}
	return a.deleteFinished(t)
}

// countTasksOf returns how many tasks a workflow has after it has ended.
func (a *applier) countTasksOf(workflow Key) (n uint64) {
	if results := a.finished.workflows[workflow]; results != nil {
		n = uint64(results.count + results.awaited)
	}
	for _, g := range a.index.abandoned {
		if g.workflow == workflow {
			n += uint64(g.unfinished)
		}
	}
	return n
}

// DeleteWorkflow deletes a finished workflow with the tasks of all its runs. It calls do for each command, as
// with Queue.Do. After an error, some tasks may be gone, and another call deletes the rest. The error is
// ErrUnfinished or ErrConflict if the workflow was run again in the meantime.
func (s *State) DeleteWorkflow(
	ctx context.Context, w *Workflow, do func(context.Context, *Command) (*Outcome, error),
) error {
	var keys [][]byte
	send := func() (stop bool, err error) {
		c := &WorkflowDelete{Key: w.Key, Reruns: w.Reruns, Tasks: keys}
		keys = nil
		out, err := do(ctx, &Command{Kind: &Command_WorkflowDelete{WorkflowDelete: c}})
		return err != nil || out.Count == 0, err
	}
	// References are quick to follow. But a purge may have deleted the task that refers to others.
	for _, tasks := range []iter.Seq2[Key, error]{s.referredTasks(w), s.searchTasks(w)} {
		for key, err := range tasks {
			if err != nil {
				return err
			}
			if keys = append(keys, key[:]); len(keys) < MaxDeleted {
				continue
			}
			if stop, err := send(); stop {
				return err
			}
		}
		if stop, err := send(); stop {
			return err
		}
	}
	return ErrConflict
}

// referredTasks returns the tasks that can be reached from the record of a workflow. Each comes before the one
// that refers to it, so that a deletion that stops halfway leaves the rest within reach.
func (s *State) referredTasks(w *Workflow) iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) {
		ifKept := func(k Key) bool {
			t, err := s.TaskByKey(k)
			return t == nil && err == nil || yield(k, err)
		}
		for _, step := range w.Steps {
			runs, err := s.runsOf(step)
			if err != nil {
				yield(Key{}, err)
				return
			}
			for _, run := range slices.Backward(runs) {
				for i := range run.Parts.GetCreated() {
					if !ifKept(Key(run.Parts.FirstKey).At(i)) {
						return
					}
				}
				if !ifKept(Key(run.Key)) {
					return
				}
			}
		}
	}
}

// searchTasks returns the tasks of a workflow by reading all tasks. The times in their keys do not narrow the
// search, because they come from the clocks of different nodes.
func (s *State) searchTasks(w *Workflow) iter.Seq2[Key, error] {
	return func(yield func(Key, error) bool) {
		for f := (Filter{}); ; {
			var keys []Key
			next, err := s.visit(f, maxScan, func(t *Task, _ []byte) (more bool, err error) {
				if bytes.Equal(t.Step.GetWorkflow(), w.Key) {
					keys = append(keys, Key(t.Key))
				}
				return true, nil
			})
			if err != nil {
				yield(Key{}, err)
				return
			}
			for _, key := range keys {
				if !yield(key, nil) {
					return
				}
			}
			if f.Cursor = cursorBelow(next); f.Cursor == "" {
				return
			}
		}
	}
}

// runsOf returns the tasks that a step has had, newest first, as far as they are kept. Reruns below Level3 left
// a reference only if they kept parts.
func (s *State) runsOf(step *Step) (runs []*Task, err error) {
	for key := step.Task; key != nil; {
		t, err := s.TaskByKey(Key(key))
		if t == nil {
			return runs, err
		}
		runs = append(runs, t)
		if key = t.Step.GetReplaces(); key == nil {
			key = t.Parts.GetEarlier()
		}
	}
	return runs, nil
}

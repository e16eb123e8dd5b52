package fsm

import "bytes"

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
		// The size of the record changes, and with it the entry in bucketFinished.
		if err := a.unfileFinished(old); err != nil {
			return nil, err
		}
		t := old.clone()
		t.Files, t.ResultFiles, t.FilesDeleted = nil, nil, true
		if len(rest.Args) > 0 {
			t.Args, t.ArgsBlob = bytes.Clone(rest.Args), nil
		}
		if len(rest.Result) > 0 {
			t.Result, t.ResultBlob = bytes.Clone(rest.Result), nil
		}
		a.removeBlobs(old)
		a.mem.addBlobs(t)
		a.mem.tasks.put(Key(t.Key), taskChange{Task: t, inStore: true})
		a.mem.bytes += t.SizeVT()
		r := resultOf(t)
		a.finished.add(&r, a.workflows)
		a.finished.remove(old)
		a.fileFinished(&r, Key(t.Key), a.now, a.changes.Index)
		out.Count++
	}
	return out, nil
}

// Shrinks reports whether a task has succeeded, and has values to delete that no workflow or cache needs. t may be nil.
func (r *TaskRest) Shrinks(t *Task) bool {
	return t.GetStatus() == Status_SUCCESS && t.Step == nil && t.Cache == nil &&
		len(t.Files)+len(t.ResultFiles)+len(r.Args)+len(r.Result) > 0
}

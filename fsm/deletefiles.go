package fsm

// MaxFilesDelete is how many tasks one FilesDelete may name.
const MaxFilesDelete = 1000

// filesDelete removes the files from the records of tasks that have succeeded. It skips tasks whose results others
// may still read. The outcome's Count is the number of changed records.
func (a *applier) filesDelete(c *FilesDelete) (*Outcome, error) {
	if len(c.Ids) > MaxFilesDelete {
		return &Outcome{Code: Code_INVALID}, nil
	}
	out := &Outcome{}
	for _, id := range c.Ids {
		old, err := a.taskByID(id)
		if err != nil {
			return nil, err
		}
		if !old.HasOwnFiles() || a.index.awaitedID(old) != nil {
			continue
		}
		// The size of the record changes, and with it the entry in bucketFinished.
		if err := a.unfileFinished(old); err != nil {
			return nil, err
		}
		t := old.clone()
		t.Files, t.ResultFiles, t.FilesDeleted = nil, nil, true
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

// HasOwnFiles reports whether a task has succeeded, and has files that no workflow or cache needs. t may be nil.
func (t *Task) HasOwnFiles() bool {
	return t.GetStatus() == Status_SUCCESS && len(t.Files)+len(t.ResultFiles) > 0 && t.Step == nil && t.Cache == nil
}

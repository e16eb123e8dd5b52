package fsm

import (
	"bytes"
	"slices"
)

// A task's record has its newest checkpoint, Task.Saved. It stays over retries and lost nodes. putTask drops it
// when the task ends, and runAgain when the task gets other arguments.

// Size returns the size of a checkpoint's value and files in bytes, 0 for nil.
func (s *Saved) Size() int64 {
	size := int64(len(s.GetValue())) + s.GetValueBlob().GetSize()
	for _, f := range s.GetFiles() {
		size += f.Blob.Size
	}
	return size
}

// valid reports whether s has a number and exactly one form of its value.
func (s *Saved) valid() bool {
	return s.GetNumber() > 0 && (len(s.Value) == 0) != (s.ValueBlob == nil) &&
		s.ValueBlob.valid() && validFiles(s.Files)
}

// sameContent reports whether two checkpoints have the same value and files. other may be nil.
func (s *Saved) sameContent(other *Saved) bool {
	return other != nil && bytes.Equal(s.Value, other.Value) && s.ValueBlob.equal(other.ValueBlob) &&
		slices.EqualFunc(s.Files, other.Files, func(a, b *File) bool { return a.Blob.equal(b.Blob) })
}

func (a *applier) checkpoint(c *Checkpoint) (*Outcome, error) {
	s := c.Saved
	if !s.valid() {
		return &Outcome{Code: Code_INVALID}, nil
	}
	old, out, err := a.runningTask(c.Key, c.Attempt)
	if old == nil {
		return out, err
	}
	if last := old.Saved; s.Number <= last.GetNumber() {
		// A repeated or late command is harmless. Any other sender must not believe that its state is stored.
		if last.Attempt != c.Attempt || s.Number == last.Number && !s.sameContent(last) {
			return &Outcome{Code: Code_CONFLICT, Status: old.Status}, nil
		}
		return &Outcome{Status: old.Status}, nil
	}
	t := old.clone()
	t.Saved = &Saved{ // a copy: see newTask
		Number: s.Number, Attempt: c.Attempt, TimeMs: a.clock(),
		Value: bytes.Clone(s.Value), ValueBlob: s.ValueBlob.clone(), Files: cloneFiles(s.Files),
	}
	if t.Latest {
		t.Saved.Release = t.Release
	}
	// A task that saves the same state in each attempt makes no progress, and may be what kills its nodes.
	if !s.sameContent(old.Saved) {
		t.Lost = 0
	}
	a.putTask(old, t)
	return &Outcome{Status: t.Status}, nil
}

package fsm

import (
	"bytes"
	"maps"
	"slices"

	"pytasks/fsm/store"
)

func (w *Workflow) clone() *Workflow {
	return &Workflow{
		Key: w.Key, Name: w.Name, Owner: w.Owner, Steps: slices.Clone(w.Steps), Status: w.Status,
		CreatedMs: w.CreatedMs, FinishedMs: w.FinishedMs, ClockOffsetMs: w.ClockOffsetMs,
		Reruns: w.Reruns, LastTask: w.LastTask,
	}
}

// putWorkflow replaces the record of a workflow. old is nil for a new workflow.
func (a *applier) putWorkflow(old, w *Workflow) {
	key := Key(w.Key)
	if w.Status.Final() || a.workflows[key] == nil { // its status has changed
		a.addEvent(w.Key, w.Status, 0, isWorkflowBit)
	}
	a.countWorkflow(a.workflows[key], -1)
	a.finished.pin(key, !w.Status.Final())
	if w.Status.Final() {
		delete(a.workflows, key)
	} else {
		a.workflows[key] = w
		a.countWorkflow(w, 1)
	}
	a.mem.workflows.put(key, w)
	a.mem.bytes += w.SizeVT()
	a.changes.Workflows = append(a.changes.Workflows, WorkflowChange{old, w})
}

// listBytes returns the size of the lists and conditions in the steps. They count as arguments of
// unfinished tasks.
func (w *Workflow) listBytes() (n int64) {
	for _, s := range w.GetSteps() {
		n += int64(len(s.Each) + len(s.Condition))
	}
	return n
}

// findWorkflow returns the record of a workflow. If there is none, it returns the outcome of the
// command.
func (a *applier) findWorkflow(key []byte) (*Workflow, *Outcome, error) {
	if len(key) != len(Key{}) {
		return nil, &Outcome{Code: Code_NOT_FOUND}, nil
	}
	w, err := a.workflow(Key(key))
	if w == nil {
		return nil, &Outcome{Code: Code_NOT_FOUND}, err
	}
	return w, nil, nil
}

// workflow returns the record of a workflow, nil if there is none. mu is held.
func (s *State) workflow(k Key) (*Workflow, error) {
	if w := s.workflows[k]; w != nil {
		return w, nil
	}
	return s.mem.workflows.get(s, k)
}

// workflowCache has the workflows of the tasks that a purge looks at. Many tasks in a row belong to
// the same workflow, and its record may be large.
type workflowCache map[Key]*Workflow

// of returns the workflow that a task belongs to, nil if there is none.
func (c workflowCache) of(a *applier, t *Task) (*Workflow, error) {
	if t.Step == nil {
		return nil, nil
	}
	key := Key(t.Step.Workflow)
	if w, ok := c[key]; ok {
		return w, nil
	}
	w, err := a.workflow(key)
	c[key] = w
	return w, err
}

// needsTasks reports whether the finished tasks of a workflow must be kept: until it has finished,
// and afterwards if it finished at keepSince or later, by the cluster's time. A nil workflow needs
// none.
func (w *Workflow) needsTasks(keepSince int64) bool {
	return w != nil && (!w.Status.Final() || w.FinishedMs+w.ClockOffsetMs >= keepSince)
}

// Workflow returns the record of a workflow, or ErrNotFound.
func (s *State) Workflow(id string) (*Workflow, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.workflowByID(id)
}

// workflowByID is Workflow with mu held.
func (s *State) workflowByID(id string) (*Workflow, error) {
	k, ok := ParseKey(id)
	if !ok {
		return nil, ErrNotFound
	}
	w, err := s.workflow(k)
	if err == nil && w == nil {
		err = ErrNotFound
	}
	return w, err
}

// UnfinishedWorkflows returns the keys of all workflows that have not finished.
func (s *State) UnfinishedWorkflows() []Key {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.AppendSeq(make([]Key, 0, len(s.workflows)), maps.Keys(s.workflows))
}

// Workflows calls visit for the workflows with a key below before, newest first, until visit
// returns false. With the zero Key, it starts with the newest workflow.
func (s *State) Workflows(before Key, visit func(*Workflow) bool) error {
	for {
		page, err := s.workflowPage(before)
		if err != nil || len(page) == 0 {
			return err
		}
		for _, w := range page {
			if !visit(w) {
				return nil
			}
		}
		before = Key(page[len(page)-1].Key)
	}
}

// workflowPage returns some workflows with a key below before, newest first.
func (s *State) workflowPage(before Key) ([]*Workflow, error) {
	const size, maxBytes = 100, 1 << 20 // small, because the lock keeps commands waiting
	s.mu.RLock()
	defer s.mu.RUnlock()
	isNext := func(k Key) bool { return before == Key{} || bytes.Compare(k[:], before[:]) < 0 }
	var page []*Workflow
	var last []byte // workflows below it belong to the next page
	err := s.view(func(tx store.Tx) error {
		cur := tx.Bucket(bucketWorkflows).Cursor()
		k, val := cur.Last()
		if before != (Key{}) {
			if found, _ := cur.Seek(before[:]); found != nil {
				k, val = cur.Prev()
			}
		}
		for bytes := 0; k != nil; k, val = cur.Prev() {
			if len(page) == size || bytes >= maxBytes {
				last = page[len(page)-1].Key
				break
			}
			if _, ok := s.mem.workflows.changed(Key(k)); ok {
				continue
			}
			w, err := s.mem.workflows.parse(val)
			if err != nil {
				return err
			}
			page = append(page, w)
			bytes += len(val)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for k, w := range s.mem.workflows.changes {
		if w != nil && isNext(k) && bytes.Compare(w.Key, last) > 0 {
			page = append(page, w)
		}
	}
	slices.SortFunc(page, func(a, b *Workflow) int { return bytes.Compare(b.Key, a.Key) })
	return page, nil
}

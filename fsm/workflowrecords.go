package fsm

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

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
	a.mem.Workflows.Put(key, w)
	a.mem.Bytes += w.SizeVT()
	a.changes.Workflows = append(a.changes.Workflows, WorkflowChange{old, w})
}

// listBytes returns the size of the lists and conditions in the steps. They count as arguments of
// unfinished tasks.
func listBytes(w *Workflow) (n int64) {
	for _, s := range w.GetSteps() {
		n += int64(len(s.Each) + len(s.Condition))
	}
	return n
}

// workflow returns the record of a workflow, nil if there is none. mu is held.
func (s *State) workflow(k Key) (*Workflow, error) {
	if w := s.workflows[k]; w != nil {
		return w, nil
	}
	return lookUp(s, s.mem.Workflows, k)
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
func needsTasks(w *Workflow, keepSince int64) bool {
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
		cur := tx.Bucket(tables.BucketWorkflows).Cursor()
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
			if _, ok := s.mem.Workflows.Changed(Key(k)); ok {
				continue
			}
			w, err := s.mem.Workflows.Parse(val)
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
	for k, w := range s.mem.Workflows.Changes {
		if w != nil && isNext(k) && bytes.Compare(w.Key, last) > 0 {
			page = append(page, w)
		}
	}
	slices.SortFunc(page, func(a, b *Workflow) int { return bytes.Compare(b.Key, a.Key) })
	return page, nil
}

// WorkflowState is a workflow with the state of its steps, all at the same log index.
type WorkflowState struct {
	*Workflow
	States []StepState // of Workflow.Steps
}

// StepState is the state of a step.
type StepState struct {
	Task *Task // nil if its record was deleted
	// Unfinished and Failed are numbers of parts, see PartCounts.
	Unfinished, Failed int
}

// Ended returns how many parts of the step have ended.
func (s *StepState) Ended() int { return int(s.Task.GetParts().GetCreated()) - s.Unfinished }

// WorkflowState returns a workflow with the state of its steps, or ErrNotFound.
func (s *State) WorkflowState(id string) (*WorkflowState, error) {
	if s.IsExcerpt() {
		return nil, ErrNoLog
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	w, err := s.workflowByID(id)
	if err != nil {
		return nil, err
	}
	v := &WorkflowState{w, make([]StepState, len(w.Steps))}
	for i, step := range w.Steps {
		t, err := s.task(Key(step.Task))
		if err != nil {
			return nil, err
		}
		v.States[i].Task = t
		if t != nil {
			v.States[i].Unfinished, v.States[i].Failed = s.partCounts(t)
		}
	}
	return v, nil
}

// WorkflowFilter selects workflows. Fields that are zero match all workflows.
type WorkflowFilter struct {
	Statuses []Status
	Prefix   string // of the id
	Name     string
	Owner    string // only used if Owned is set
	Owned    bool   // only the workflows of Owner
	Limit    int    // maximum number of workflows in a page; 0 means 50
	Cursor   string // WorkflowPage.Next of the previous page
}

func (f *WorkflowFilter) matches(w *Workflow) bool {
	return (len(f.Statuses) == 0 || slices.Contains(f.Statuses, w.Status)) &&
		(f.Prefix == "" || strings.HasPrefix(Key(w.Key).String(), f.Prefix)) &&
		(f.Name == "" || w.Name == f.Name) &&
		(!f.Owned || w.Owner == f.Owner)
}

// WorkflowPage is one page of a list of workflows.
type WorkflowPage struct {
	Workflows []*Workflow
	Next      string // Cursor of the next page; "" after the last page
}

// maxWorkflowScan and maxWorkflowBytes limit how many records one ListWorkflows reads, and their
// size. So pages are short if few workflows match, or if they are large.
const maxWorkflowScan, maxWorkflowBytes = 10_000, 8 << 20

// ListWorkflows returns workflows, newest first. A page may have fewer than Limit workflows, even
// none, and still have a Next.
func (s *State) ListWorkflows(f WorkflowFilter) (WorkflowPage, error) {
	if f.Limit <= 0 {
		f.Limit = 50
	}
	var before Key
	if f.Cursor != "" {
		var ok bool
		if before, ok = ParseKey(f.Cursor); !ok {
			return WorkflowPage{}, ErrBadCursor
		}
	}
	var page WorkflowPage
	var last string
	read, bytes := 0, 0
	err := s.Workflows(before, func(w *Workflow) bool {
		if len(page.Workflows) == f.Limit || read == maxWorkflowScan || bytes >= maxWorkflowBytes {
			page.Next = last // w belongs to the next page
			return false
		}
		read++
		bytes += w.SizeVT()
		last = Key(w.Key).String()
		if f.matches(w) {
			page.Workflows = append(page.Workflows, w)
		}
		return true
	})
	return page, err
}

// keyRange stands for the tasks of a workflow whose keys are from first to last.
type keyRange struct {
	first, last Key
	succeeded   bool // only those that have succeeded; the others ran again, with new keys
}

// stepRanges returns the keys of the tasks of a workflow, or only of the step with a name, if name
// is not "". mu is held.
func (s *State) stepRanges(workflow, name string) ([]keyRange, error) {
	w, err := s.workflowByID(workflow)
	if err != nil {
		return nil, err
	}
	var ranges []keyRange
	for _, step := range w.Steps {
		if name != "" && step.Name != name {
			continue
		}
		key := Key(step.Task)
		if n := len(ranges); n > 0 && nextKey(ranges[n-1].last) == key && !ranges[n-1].succeeded {
			ranges[n-1].last = key
		} else {
			ranges = append(ranges, keyRange{first: key, last: key})
		}
		// Add the parts of the step, and then those of its earlier runs that did not run again.
		for succeeded := false; key != (Key{}); succeeded = true {
			t, err := s.task(key)
			if err != nil {
				return nil, err
			}
			if p := t.GetParts(); p.GetCreated() > 0 {
				first := Key(p.FirstKey)
				ranges = append(ranges, keyRange{first: first, last: first.At(p.Created - 1), succeeded: succeeded})
			}
			if key = (Key{}); t.GetParts().GetEarlier() != nil {
				key = Key(t.Parts.Earlier)
			}
		}
	}
	return ranges, nil
}

// nextKey returns the key after k.
func nextKey(k Key) Key {
	for i := len(k) - 1; i >= 0; i-- {
		if k[i]++; k[i] != 0 {
			break
		}
	}
	return k
}

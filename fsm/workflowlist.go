package fsm

import (
	"slices"
	"strings"
)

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

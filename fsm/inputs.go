package fsm

import (
	"fmt"
	"slices"

	"pytasks/fsm/internal/record"
	"pytasks/taskpacks/rawjson"
)

// A task's inputs are the first ids in its After, so links.go counts them, and keeps them from being purged.
// This file has what makes them more than that: they must exist, and they must succeed.

// validGraph reports whether a new task can have its inputs and readers. A cache key would not cover the values of
// inputs. An intermediate value has no custom id, because lineage needs names that are never used again.
func validGraph(n *NewTask) bool {
	return int(n.Inputs) <= len(n.After) && (n.Inputs == 0 && n.Readers == 0 || n.Cache == nil) &&
		(n.Readers == 0 || n.CustomId == "" && n.Retry.Allows(ReasonWorkerLost, workerLost))
}

// checkInputs returns an outcome if a new task names an input that it cannot have, or else nil.
func (a *applier) checkInputs(tasks []*Task) (*Outcome, error) {
	if !slices.ContainsFunc(tasks, func(t *Task) bool { return t.Graph.GetInputs() > 0 }) {
		return nil, nil
	}
	usable := make(map[string]bool, len(tasks))
	for _, t := range tasks {
		for _, id := range t.Inputs() {
			if usable[id] {
				continue
			}
			input, err := a.taskByID(id)
			if err != nil {
				return nil, err
			}
			if problem := ProblemOfInput(input, t.Owner); problem != "" {
				return &Outcome{Code: Code_CONFLICT, Ids: []string{id}, Message: fmt.Sprintf(
					"The task %s cannot be an input: %s. Nothing was queued.", id, problem)}, nil
			}
			usable[id] = true
		}
		usable[t.ID()] = true
	}
	return nil, nil
}

// ProblemOfInput says why a task of owner cannot take the result of input, which may be nil. It returns "" if it can.
func ProblemOfInput(input *Task, owner string) string {
	switch {
	case input == nil || input.Owner != owner:
		return "you have no task with this id, or it is no longer kept"
	case input.FilesDeleted:
		return "its files were deleted"
	case input.Step != nil:
		return "it belongs to a workflow"
	case input.Graph.GetRemakes() != nil:
		return "it only computes the value of another task again"
	case input.Graph.GetChanged():
		return "its value was lost, and came out differently the second time"
	}
	return ""
}

func (x *index) isDoomed(k Key) bool {
	w := x.waiters[k]
	return w != nil && w.doomed
}

// endDoomed ends up to limit tasks whose inputs have failed, including those that this dooms in turn. It returns their
// number.
func (a *applier) endDoomed(limit uint32) (ended uint32, err error) {
	for ; ended < limit && a.copied < maxCopied; ended++ {
		l, ok := a.index.due.Min()
		if !ok || !a.index.isDoomed(l.Key) {
			break
		}
		awaits := a.index.waiters[l.Key].awaits
		first := slices.IndexFunc(awaits, func(w await) bool { return w.isInput && w.id.failed })
		old, err := a.task(l.Key)
		if err != nil {
			return ended, err
		}
		input, err := a.taskByID(awaits[first].id.id)
		if err != nil {
			return ended, err
		}
		t := record.CopyTask(old)
		inheritFailure(t, input, a.clock())
		a.copied += t.Error.SizeVT()
		a.putTask(old, t)
	}
	return ended, nil
}

// inheritFailure ends a task as its input has ended. The error stays the same, so that a caller can raise the original
// exception. These texts are part of the replicated state, so changing one needs a higher cluster level.
func inheritFailure(t, input *Task, now int64) {
	t.Graph = record.CopyGraph(t.Graph)
	status, id := input.Status, input.ID()
	t.Graph.FailedInput, t.Error, t.ResultFiles = id, record.Detach(input.Error), input.ResultFiles
	switch {
	case input.Graph.GetFailedInput() != "":
		t.Graph.FailedInput = input.Graph.FailedInput
	case status == Status_SUCCESS:
		status, t.Error, t.ResultFiles = Status_FAILURE, record.Detach(input.Graph.GetLost()), nil
	case t.Error == nil:
		t.Error = &Failure{Type: "InputFailed", Message: fmt.Sprintf(
			"it needs the result of task %s, which has ended with the reason %s", id, input.Reason)}
	default:
		t.Error.Traceback = fmt.Sprintf("This task needs the result of task %s (%s), which has failed:\n%s",
			id, input.Type, t.Error.Traceback)
	}
	endTask(t, now, status, ReasonInputFailed)
}

// maxReadied limits the result of ReadiedBy.
const maxReadied = 256

// ReadiedBy returns the tasks with inputs that wait for nothing but the success of some running tasks, in the order of
// the queue. isAwaited reports whether any task at all waits for one of those.
func (s *State) ReadiedBy(running []*Task) (ready []*Task, isAwaited bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var found []*unfinishedTask
	var arriving map[*waiter]int
	for _, t := range running {
		id := s.index.awaitedID(t)
		if id == nil {
			continue
		}
		if !isAwaited {
			isAwaited, arriving = true, map[*waiter]int{}
		}
		for a := id.first; a != nil && len(found) < maxReadied; a = a.next {
			w := a.waiter
			arriving[w]++
			if a.isInput && arriving[w] == w.open && !w.doomed && w.task.status == Status_SCHEDULED && w.dueMs <= s.now {
				found = append(found, w.task)
			}
		}
	}
	slices.SortFunc(found, compareOrder)
	for _, l := range found {
		if t, _ := s.task(l.Key); t != nil { // Apply reports a damaged record
			ready = append(ready, t)
		}
	}
	return ready, isAwaited
}

// Inputs returns the inputs of a running task from a position on, until they have about maxBytes. The error is ErrStale
// if the task no longer runs.
func (s *State) Inputs(k Key, from, maxBytes int) ([]*Input, error) {
	if s.IsExcerpt() {
		return nil, ErrNoLog
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	t, err := s.task(k)
	if err != nil {
		return nil, err
	}
	if t.GetStatus() != Status_STARTED || from < 0 || from > len(t.Inputs()) {
		return nil, ErrStale
	}
	return s.inputs(t.Inputs()[from:], maxBytes)
}

// inputs describes the results of tasks that have succeeded, until they have about maxBytes. mu is held.
func (s *State) inputs(ids []string, maxBytes int) (inputs []*Input, err error) {
	for _, id := range ids {
		t, err := s.taskByID(id)
		if err != nil {
			return nil, err
		}
		if t.GetStatus() != Status_SUCCESS {
			return nil, ErrStale
		}
		in := &Input{Key: t.Key, Result: t.Result, ResultBlob: t.ResultBlob, Files: t.ResultFiles}
		if !t.Tagged {
			in.Result = rawjson.Escape(t.Result)
		}
		if h := t.Graph.GetHeld(); h != nil {
			in.ResultBlob, in.Files, in.Depth, in.Remade = h.Value, h.Files, h.Depth, t.Graph.Remade
			in.PathUs, in.ShareUs = h.PathUs, h.ShareUs/int64(max(1, t.Graph.Readers, t.Graph.ReadBy))
			if n := s.nodes[h.NodeBoot.Node]; n != nil && n.Boot == h.NodeBoot.Boot && !n.Down {
				in.Holder = n.Id
			}
		}
		inputs = append(inputs, in)
		if maxBytes -= in.SizeVT(); maxBytes < 0 {
			break
		}
	}
	return inputs, nil
}

const (
	// maxSentInputs and maxSentInputBytes limit the inputs that travel with an assignment.
	maxSentInputs, maxSentInputBytes = 100, 64 << 10
)

// WithInputs returns a task with Graph.Values, if its inputs are few and small. The node that runs it then need not
// wait for its own state, or ask.
func (s *State) WithInputs(t *Task) *Task {
	if t.Graph.GetInputs() == 0 {
		return t
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.withInputs(t)
}

func (s *State) withInputs(t *Task) *Task {
	ids := t.Inputs()
	if len(ids) == 0 || len(ids) > maxSentInputs {
		return t
	}
	inputs, _ := s.inputs(ids, maxSentInputBytes) // after an error, the node asks
	if len(inputs) < len(ids) {
		return t
	}
	t = record.CopyTask(t)
	t.Graph = record.CopyGraph(t.Graph)
	t.Graph.Values = inputs
	return t
}

package fsm

import (
	"bytes"
	"context"
	"iter"
	"slices"
)

// MaxDeleted is how many tasks one WorkflowDelete may list. Other log entries wait while it is applied.
const MaxDeleted = 1000

// workflowDelete deletes tasks of a finished workflow, and the workflow once no task is left. If a purge has
// taken the workflow since the sender read it, the tasks that have outlived it are still deleted.
func (a *applier) workflowDelete(c *WorkflowDelete) (*Outcome, error) {
	w, out, err := a.findWorkflow(c.Key)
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
		a.mem.workflows.put(workflow, nil)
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
		out, err := do(ctx, &Command{Kind: &Command_WorkflowDelete{c}})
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

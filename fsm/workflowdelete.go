package fsm

import (
	"bytes"
	"context"
	"slices"
)

// MaxDeleted is how many tasks one WorkflowDelete may list. Other log entries wait while it is applied.
const MaxDeleted = 1000

// workflowDelete deletes tasks of a finished workflow, and with the last command the workflow.
func (a *applier) workflowDelete(c *WorkflowDelete) (*Outcome, error) {
	w, out, err := a.findWorkflow(c.Key)
	switch {
	case w == nil:
		return out, err
	case !w.Status.Final():
		return &Outcome{Code: Code_UNFINISHED, Status: w.Status}, nil
	case c.Reruns != w.Reruns:
		return &Outcome{Code: Code_CONFLICT, Status: w.Status}, nil
	case len(c.Tasks) > MaxDeleted:
		return &Outcome{Code: Code_INVALID, Status: w.Status}, nil
	}
	// A purge deletes a workflow together with its last task. So that task stays until the end, in
	// case the sender stops halfway.
	keys := slices.DeleteFunc(slices.Clone(c.Tasks), func(k []byte) bool { return bytes.Equal(k, w.LastTask) })
	if c.Last {
		keys = append(keys, w.LastTask)
	}
	for _, key := range keys {
		t, _, err := a.findTask(key)
		if err != nil {
			return nil, err
		}
		if !bytes.Equal(t.GetStep().GetWorkflow(), w.Key) {
			continue
		}
		if !t.Status.Final() { // a part that cancelAbandoned has not reached yet
			t = a.revoke(t)
		}
		if err := a.deleteFinished(t); err != nil {
			return nil, err
		}
	}
	if c.Last {
		a.mem.workflows.put(Key(w.Key), nil)
		a.changes.Deleted = true
	}
	return &Outcome{Status: w.Status}, nil
}

// DeleteWorkflow deletes a finished workflow with the tasks of all its runs. It calls do for each command, as
// with Queue.Do. After an error, some tasks may be gone, and another call deletes the rest. The error is
// ErrUnfinished or ErrConflict if the workflow was run again in the meantime.
func (s *State) DeleteWorkflow(
	ctx context.Context, w *Workflow, do func(context.Context, *Command) (*Outcome, error),
) error {
	var keys [][]byte
	send := func(last bool) error {
		c := &WorkflowDelete{Key: w.Key, Reruns: w.Reruns, Tasks: keys, Last: last}
		keys = nil
		_, err := do(ctx, &Command{Kind: &Command_WorkflowDelete{c}})
		return err
	}
	add := func(k Key) error {
		if t, err := s.TaskByKey(k); t == nil {
			return err
		}
		if keys = append(keys, k[:]); len(keys) < MaxDeleted {
			return nil
		}
		return send(false)
	}
	for _, step := range w.Steps {
		runs, err := s.runsOf(step)
		if err != nil {
			return err
		}
		// Each task goes before the one that refers to it, so that another call finds what is left.
		for _, run := range slices.Backward(runs) {
			for i := range run.Parts.GetCreated() {
				if err := add(Key(run.Parts.FirstKey).At(i)); err != nil {
					return err
				}
			}
			if err := add(Key(run.Key)); err != nil {
				return err
			}
		}
	}
	return send(true)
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

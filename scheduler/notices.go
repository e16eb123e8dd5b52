package scheduler

import (
	"context"

	"pytasks/fsm"
)

// notifyNodes tells the nodes at once which tasks the entry assigned to them. It leaves out tasks
// that the state does not show as assigned: only the log decides.
func (t *term) notifyNodes(ctx context.Context, index uint64, e *entry) {
	var notices map[string]*fsm.AssignmentNotice
	for _, a := range e.assignments {
		if a.nodeID == t.cfg.Self {
			continue // its executor observes its own state
		}
		task, err := t.state.TaskByKey(a.Key)
		if err != nil || task.GetStatus() != fsm.Status_STARTED ||
			!task.NodeBoot.Is(a.NodeBoot) || task.Attempt != a.Attempt {
			continue
		}
		if notices == nil {
			notices = map[string]*fsm.AssignmentNotice{}
		}
		n := notices[a.nodeID]
		if n == nil {
			n = &fsm.AssignmentNotice{Index: index}
			notices[a.nodeID] = n
		}
		task = forNode(task)
		if task.Step != nil {
			t.addResults(ctx, task)
		}
		n.Tasks = append(n.Tasks, task)
	}
	for id, n := range notices {
		t.cfg.Cluster.NotifyAssigned(id, n)
	}
}

// forNode returns the part of a task's record that the node needs to run it.
func forNode(t *fsm.Task) *fsm.Task {
	if t.Attempt == 1 && t.Step == nil && len(t.After)+len(t.Tags) == 0 {
		return t // it has little else
	}
	return &fsm.Task{
		Key: t.Key, CustomId: t.CustomId, Type: t.Type, Release: t.Release,
		Args: t.Args, ArgsBlob: t.ArgsBlob, Files: t.Files, Tagged: t.Tagged, Cache: t.Cache,
		TimeoutMs: t.TimeoutMs, Resources: t.Resources, Attempt: t.Attempt, NodeBoot: t.NodeBoot, Priority: t.Priority,
		Owner: t.Owner, OwnerEpoch: t.OwnerEpoch, Deadline: t.Deadline, Retry: t.Retry, Step: t.Step,
		Parent: t.Parent, Trace: t.Trace, Latest: t.Latest, OnAbort: t.OnAbort, Unconfirmed: t.Unconfirmed,
		RunsCode: t.RunsCode, Protected: t.Protected, Saved: t.Saved, LostAfterMs: t.LostAfterMs, Limit: t.Limit,
		GivenBack: t.GivenBack,
	}
}

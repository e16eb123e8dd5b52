package backend

import (
	"context"
	"errors"

	"pytasks/fsm"
	"pytasks/httpapi"
)

// CancelWorkflow cancels the unfinished steps of a workflow.
func (t *Tasks) CancelWorkflow(ctx context.Context, id string) (*fsm.Outcome, error) {
	k, ok := fsm.ParseKey(id)
	if !ok {
		return nil, fsm.ErrNotFound
	}
	return t.Do(ctx, &fsm.Command{Kind: &fsm.Command_WorkflowCancel{WorkflowCancel: &fsm.WorkflowCancel{Key: k[:]}}})
}

// RerunWorkflow runs steps of a finished workflow again.
func (t *Tasks) RerunWorkflow(ctx context.Context, r *fsm.WorkflowRerun) (*fsm.Outcome, error) {
	return t.Do(ctx, &fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: r}})
}

// Workflow returns the record of a workflow from this node's state, which may be slightly out of date.
func (t *Tasks) Workflow(id string) (*fsm.Workflow, error) { return t.State.Workflow(id) }

// ReadWorkflow returns a workflow and the state of its steps. With httpapi.Default, an unfinished workflow may be
// slightly out of date, and a finished one only if this node reaches no leader.
func (t *Tasks) ReadWorkflow(ctx context.Context, id string, c httpapi.Consistency) (*fsm.WorkflowState, error) {
	if c != httpapi.Default {
		if err := t.refresh(ctx, c); err != nil {
			return nil, err
		}
		return t.State.WorkflowState(id)
	}
	own := t.ownState(ctx)
	behind := t.followLeader(ctx)
	state, err := t.State.WorkflowState(id)
	if errors.Is(err, fsm.ErrNotFound) { // perhaps the leader did not answer in time
		return t.ReadWorkflow(ctx, id, httpapi.Linearizable)
	}
	if err != nil || behind == nil || !state.Status.Final() && !own.behind {
		return state, err
	}
	// This node may have missed a rerun, and the caller would take the earlier results for the new ones.
	if !errors.Is(behind, fsm.ErrNoLeader) {
		return t.ReadWorkflow(ctx, id, httpapi.Linearizable)
	}
	if err := t.catchUpOrSettle(ctx, own.needs); err != nil {
		return nil, err
	}
	return t.State.WorkflowState(id)
}

// WaitWorkflow waits until a workflow is finished. A workflow finishes together with its last step, so
// WaitWorkflow waits for one step after the other.
func (t *Tasks) WaitWorkflow(ctx context.Context, id string) (*fsm.WorkflowState, error) {
	for {
		state, err := t.latestWorkflow(ctx, id)
		if err != nil || state.Status.Final() || ctx.Err() != nil || t.Accepting.Err() != nil {
			return state, err
		}
		for _, s := range state.Steps {
			task, err := t.Wait(ctx, fsm.Key(s.Task).String())
			if err != nil {
				return nil, err
			}
			if !task.Status.Final() { // ctx has ended, or the node shuts down
				break
			}
		}
	}
}

// latestWorkflow returns the latest state of a workflow, even if ctx has ended.
func (t *Tasks) latestWorkflow(ctx context.Context, id string) (*fsm.WorkflowState, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), latestTimeout)
	defer cancel()
	return t.ReadWorkflow(ctx, id, httpapi.Default)
}

// ListWorkflows returns workflows, newest first. It is as fresh as List.
func (t *Tasks) ListWorkflows(
	ctx context.Context, f fsm.WorkflowFilter, c httpapi.Consistency,
) (fsm.WorkflowPage, error) {
	if err := t.refreshPage(ctx, c, f.Cursor); err != nil {
		return fsm.WorkflowPage{}, err
	}
	return t.State.ListWorkflows(f)
}

// Part returns the task of a part of a step.
func (t *Tasks) Part(step *fsm.Task, part uint32) (*fsm.Task, error) {
	return t.State.Part(step, part)
}

package node

import (
	"context"
	"errors"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
)

// workflowAPI implements httpapi.Workflows. Writes go through the queue. Reads are answered from this node's
// state.
type workflowAPI struct{ *taskAPI }

// CancelWorkflow cancels the unfinished steps of a workflow.
func (w workflowAPI) CancelWorkflow(ctx context.Context, id string) (*fsm.Outcome, error) {
	k, ok := fsm.ParseKey(id)
	if !ok {
		return nil, fsm.ErrNotFound
	}
	return w.Do(ctx, &fsm.Command{Kind: &fsm.Command_WorkflowCancel{WorkflowCancel: &fsm.WorkflowCancel{Key: k[:]}}})
}

// RerunWorkflow runs steps of a finished workflow again.
func (w workflowAPI) RerunWorkflow(ctx context.Context, r *fsm.WorkflowRerun) (*fsm.Outcome, error) {
	return w.Do(ctx, &fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: r}})
}

// Workflow returns the record of a workflow from this node's state, which may be slightly out of date.
func (w workflowAPI) Workflow(id string) (*fsm.Workflow, error) { return w.state.Workflow(id) }

// electionTime is how long the read of a finished workflow waits for a leader. After that, it returns this
// node's copy, so that results can be read without a majority.
const electionTime = 1500 * time.Millisecond

// ReadWorkflow returns a workflow and the state of its steps. With httpapi.Default, an unfinished workflow may be
// slightly out of date, and a finished one only if this node reaches no leader.
func (w workflowAPI) ReadWorkflow(ctx context.Context, id string, c httpapi.Consistency) (*fsm.WorkflowState, error) {
	if c != httpapi.Default {
		if err := w.refresh(ctx, c); err != nil {
			return nil, err
		}
		return w.state.WorkflowState(id)
	}
	behind := w.followLeader(ctx)
	state, err := w.state.WorkflowState(id)
	if errors.Is(err, fsm.ErrNotFound) { // perhaps the leader did not answer in time
		return w.ReadWorkflow(ctx, id, httpapi.Linearizable)
	}
	if err != nil || behind == nil || !state.Status.Final() {
		return state, err
	}
	// This node may have missed a rerun, and the caller would take the earlier results for the new ones.
	if !errors.Is(behind, fsm.ErrNoLeader) {
		return w.ReadWorkflow(ctx, id, httpapi.Linearizable)
	}
	ctx, cancel := context.WithTimeout(ctx, electionTime)
	defer cancel()
	if err := w.link.CatchUp(ctx); err != nil && !errors.Is(err, fsm.ErrNoLeader) {
		return nil, err
	}
	return w.state.WorkflowState(id)
}

// WaitWorkflow waits until a workflow is finished. A workflow finishes together with its last step, so
// WaitWorkflow waits for one step after the other.
func (w workflowAPI) WaitWorkflow(ctx context.Context, id string) (*fsm.WorkflowState, error) {
	for {
		state, err := w.latestWorkflow(ctx, id)
		if err != nil || state.Status.Final() || ctx.Err() != nil || w.accepting.Err() != nil {
			return state, err
		}
		for _, s := range state.Steps {
			t, err := w.Wait(ctx, fsm.Key(s.Task).String())
			if err != nil {
				return nil, err
			}
			if !t.Status.Final() { // ctx has ended, or the node shuts down
				break
			}
		}
	}
}

// latestTimeout bounds latestWorkflow. It leaves time to catch up after freshTimeout has passed.
const latestTimeout = freshTimeout + 2*time.Second

// latestWorkflow returns the latest state of a workflow, even if ctx has ended.
func (w workflowAPI) latestWorkflow(ctx context.Context, id string) (*fsm.WorkflowState, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), latestTimeout)
	defer cancel()
	return w.ReadWorkflow(ctx, id, httpapi.Default)
}

// ListWorkflows returns workflows, newest first. It is as fresh as List.
func (w workflowAPI) ListWorkflows(
	ctx context.Context, f fsm.WorkflowFilter, c httpapi.Consistency,
) (fsm.WorkflowPage, error) {
	if c != httpapi.Default || f.Cursor == "" {
		if err := w.refresh(ctx, c); err != nil {
			return fsm.WorkflowPage{}, err
		}
	}
	return w.state.ListWorkflows(f)
}

// Part returns the task of a part of a step.
func (w workflowAPI) Part(step *fsm.Task, part uint32) (*fsm.Task, error) {
	return w.state.Part(step, part)
}

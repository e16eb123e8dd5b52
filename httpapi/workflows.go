package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// Workflows starts workflows and reads their state. Its errors carry the codes of package fsm.
type Workflows interface {
	// StartWorkflow stores a workflow, and waits for the commit.
	StartWorkflow(ctx context.Context, w *fsm.WorkflowStart) (*fsm.Outcome, error)
	// CancelWorkflow cancels the unfinished steps of a workflow. It returns fsm.ErrFinished if
	// there are none.
	CancelWorkflow(ctx context.Context, id string) (*fsm.Outcome, error)
	// RerunWorkflow runs steps of a finished workflow again. It returns fsm.ErrConflict if the
	// workflow has been run again in the meantime.
	RerunWorkflow(ctx context.Context, r *fsm.WorkflowRerun) (*fsm.Outcome, error)
	// ReadWorkflow returns a workflow and the state of its steps, or fsm.ErrNotFound.
	ReadWorkflow(ctx context.Context, id string, c Consistency) (*fsm.WorkflowState, error)
	// Workflow returns the record of a workflow from this node's data, or fsm.ErrNotFound.
	Workflow(id string) (*fsm.Workflow, error)
	// WaitWorkflow waits until a workflow is finished. If ctx ends first, it returns the latest
	// known state and no error.
	WaitWorkflow(ctx context.Context, id string) (*fsm.WorkflowState, error)
	// ListWorkflows returns workflows, newest first.
	ListWorkflows(ctx context.Context, f fsm.WorkflowFilter, c Consistency) (fsm.WorkflowPage, error)
	// Part returns the task that runs a part of a step, or nil if there is none. Parts are counted
	// from 0.
	Part(step *fsm.Task, part uint32) (*fsm.Task, error)
}

// getWorkflow is GET /workflows/:id.
func (c *call) getWorkflow() (any, error) {
	id := c.params.ByName("id")
	wait, err := parseWait(c.query)
	if err != nil {
		return nil, err
	}
	consistency, err := parseConsistency(c.query)
	if err != nil {
		return nil, err
	}
	results := true
	if c.query.Get("results") != "" {

		if results, err = c.queryFlag("results"); err != nil {
			return nil, err
		}
	}
	var w *fsm.WorkflowState
	if wait > 0 {
		w, err = c.waitForWorkflow(id, wait)
	} else {
		ctx, cancel := c.context()
		defer cancel()
		w, err = c.api.Workflows.ReadWorkflow(ctx, id, consistency)
	}
	if err == nil && !c.maySeeWorkflow(w.Workflow) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		return nil, c.failWorkflow(err, id)
	}
	status := http.StatusOK
	if wait > 0 && !w.Status.Final() {
		status = http.StatusAccepted
	}
	return c.sendWorkflow(w, status, results)
}

// waitForWorkflow waits until a workflow is finished and returns it. If that takes longer than wait, it
// returns the unfinished workflow.
func (c *call) waitForWorkflow(id string, wait time.Duration) (*fsm.WorkflowState, error) {
	return await(c, wait, func(ctx context.Context) (*fsm.WorkflowState, error) {
		return c.api.Workflows.WaitWorkflow(ctx, id)
	})
}

// maySeeWorkflow is maySee for a workflow.
func (c *call) maySeeWorkflow(w *fsm.Workflow) bool { return c.maySee(&fsm.Task{Owner: w.Owner}) }

// visibleWorkflow returns a workflow that the caller may see.
func (c *call) visibleWorkflow(id string, consistency Consistency) (w *fsm.WorkflowState, err error) {
	ctx, cancel := c.context()
	defer cancel()
	w, err = c.api.Workflows.ReadWorkflow(ctx, id, consistency)
	if err == nil && !c.maySeeWorkflow(w.Workflow) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		return nil, c.failWorkflow(err, id)
	}
	return w, nil
}

// failWorkflow returns the error for a failed read of one workflow.
func (c *call) failWorkflow(err error, id string) error {
	return c.failFind(err, noSuchWorkflow(id))
}

// listWorkflows is GET /workflows. It returns the caller's workflows, or all if the caller has the
// scope tasks:read.
func (c *call) listWorkflows() (any, error) {
	f, consistency, err := c.listFilter(defaultLimit)
	if err != nil {
		return nil, err
	}
	ctx, cancel := c.context()
	defer cancel()
	page, err := c.api.Workflows.ListWorkflows(ctx, fsm.WorkflowFilter{
		Statuses: f.Statuses, Prefix: f.Prefix, Name: c.query.Get("name"), Owner: f.Owner, Owned: f.Owned,
		Limit: f.Limit, Cursor: f.Cursor,
	}, consistency)
	if err != nil {
		return nil, err
	}
	v := wire.WorkflowList{Workflows: []wire.WorkflowSummary{}, NextCursor: page.Next}
	for _, w := range page.Workflows {
		s := wire.WorkflowSummary{
			ID: fsm.Key(w.Key).String(), Name: w.Name, Status: wire.Status(w.Status.String()), Owner: w.Owner,
			CreatedAt: time.UnixMilli(w.CreatedMs).UTC(), Reruns: int(w.Reruns), Steps: len(w.Steps),
		}
		if w.FinishedMs > 0 {
			t := time.UnixMilli(w.FinishedMs).UTC()
			s.FinishedAt = &t
		}
		v.Workflows = append(v.Workflows, s)
	}
	return v, nil
}

// cancelWorkflow is POST /workflows/:id/cancel. Cancelling a workflow twice succeeds, so that a
// caller who got no answer can repeat the request.
func (c *call) cancelWorkflow() (any, error) {
	w, err := c.changeableWorkflow("cancel", Default)
	if err != nil {
		return nil, err
	}
	id := fsm.Key(w.Key).String()
	ctx, cancel := c.context()
	defer cancel()
	out, err := c.api.Workflows.CancelWorkflow(c.withActor(ctx), id)
	status := fsm.Status_REVOKED
	switch code := codeOf(err); {
	case code == wire.CodeFinished:
		status = cmp.Or(out.GetStatus(), w.Status)
	case code == wire.CodeNotFound:
		return nil, c.failWorkflow(err, id)
	case err != nil:
		return nil, c.failWorkflowWrite(err, id)
	}
	if status != fsm.Status_REVOKED {
		return nil, &problem{
			message: "The workflow has already finished.", code: wire.CodeFinished, ids: []string{id}, status: status.String(),
		}
	}
	return wire.Revoked{ID: id, Status: wire.Status(status.String())}, nil
}

// changeableWorkflow returns the workflow of the request if the caller may change it. how is "cancel"
// or "delete".
func (c *call) changeableWorkflow(how string, consistency Consistency) (w *fsm.WorkflowState, err error) {
	if p := c.mayChangeAny(how); p != nil {
		return nil, p
	}
	if w, err = c.visibleWorkflow(c.params.ByName("id"), consistency); err != nil {
		return nil, err
	}
	if !c.caller.May(auth.TasksWrite) && !c.caller.Owns(w.Owner) {
		return nil, forbidden("This is another user's workflow. To change it, you need the `" + auth.TasksWrite + "` scope.")
	}
	return w, nil
}

// refuseUnfinished returns the error for a request that needs a finished workflow.
func (c *call) refuseUnfinished(w *fsm.Workflow) error {
	id := fsm.Key(w.Key).String()
	return &problem{
		message: "The workflow is still running. Wait until it has finished, or cancel it with POST /workflows/" + id +
			"/cancel or `pytasks workflow cancel`.",
		code: wire.CodeUnfinished, ids: []string{id}, status: w.Status.String(),
	}
}

// failWorkflowWrite returns the error for a change of a workflow that failed with err.
func (c *call) failWorkflowWrite(err error, id string) error {
	return ofChange(err, "GET /workflows/"+id+" shows its state.")
}

// checkStep returns nil if the workflow exists and the caller may see it. If name is not empty, the
// workflow must also have a step with this name.
func (c *call) checkStep(id, name string) *problem {
	w, err := c.api.Workflows.Workflow(id)
	if codeOf(err) == wire.CodeNotFound { // another node may have started it a moment ago
		ctx, cancel := c.context()
		defer cancel()
		var state *fsm.WorkflowState
		if state, err = c.api.Workflows.ReadWorkflow(ctx, id, Default); err == nil {
			w = state.Workflow
		}
	}
	switch {
	case err != nil && codeOf(err) != wire.CodeNotFound:
		return &problem{err: err}
	case err != nil || !c.maySeeWorkflow(w):
		return noSuchWorkflow(id)
	case name == "":
		return nil
	}
	names := stepNames(w)
	if slices.Contains(names, name) {
		return nil
	}
	return &problem{code: wire.CodeBadRequest, message: refs.UnknownStep(name, names).Error()}
}

func stepNames(w *fsm.Workflow) []string {
	names := make([]string, len(w.Steps))
	for i, s := range w.Steps {
		names[i] = s.Name
	}
	return names
}

func noSuchWorkflow(id string) *problem {
	return &problem{
		code: wire.CodeNotFound,
		message: "There is no workflow with the id " + id +
			". To find one by its name, use GET /workflows?name=NAME.",
	}
}

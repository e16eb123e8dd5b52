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
func (c *call) getWorkflow() {
	id := c.params.ByName("id")
	wait, err := parseWait(c.query)
	if err != nil {
		c.badQuery(err.Error())
		return
	}
	consistency, err := parseConsistency(c.query)
	if err != nil {
		c.badQuery(err.Error())
		return
	}
	results := true
	if c.query.Get("results") != "" {
		var ok bool
		if results, ok = c.queryFlag("results"); !ok {
			return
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
		c.failWorkflow(err, id)
		return
	}
	status := http.StatusOK
	if wait > 0 && !w.Status.Final() {
		status = http.StatusAccepted
	}
	c.sendWorkflow(w, status, results)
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

// visibleWorkflow returns a workflow that the caller may see. If ok is false, it has already
// answered with an error.
func (c *call) visibleWorkflow(id string, consistency Consistency) (w *fsm.WorkflowState, ok bool) {
	ctx, cancel := c.context()
	defer cancel()
	w, err := c.api.Workflows.ReadWorkflow(ctx, id, consistency)
	if err == nil && !c.maySeeWorkflow(w.Workflow) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		c.failWorkflow(err, id)
		return nil, false
	}
	return w, true
}

// failWorkflow answers a failed read of one workflow.
func (c *call) failWorkflow(err error, id string) { c.failFind(err, noSuchWorkflow(id)) }

// workflowSummaryView is a workflow in a list.
type workflowSummaryView struct {
	ID         string      `json:"id"`
	Name       string      `json:"name,omitempty"`
	Status     statusShape `json:"status" doc:"STARTED, SUCCESS, FAILURE or REVOKED."`
	Owner      string      `json:"owner,omitempty" doc:"The user who started it."`
	CreatedAt  time.Time   `json:"created_at"`
	FinishedAt *time.Time  `json:"finished_at,omitempty"`
	Reruns     int         `json:"reruns" doc:"How often steps of the workflow were run again."`
	Steps      int         `json:"step_count"`
}

// workflowListView is the answer to GET /workflows.
type workflowListView struct {
	Workflows  []workflowSummaryView `json:"workflows"`
	NextCursor string                `json:"next_cursor,omitempty" doc:"The ?cursor= of the next page; absent on the last page."`
}

// listWorkflows is GET /workflows. It returns the caller's workflows, or all if the caller has the
// scope tasks:read.
func (c *call) listWorkflows() {
	f, consistency, ok := c.listFilter(defaultLimit)
	if !ok {
		return
	}
	ctx, cancel := c.context()
	defer cancel()
	page, err := c.api.Workflows.ListWorkflows(ctx, fsm.WorkflowFilter{
		Statuses: f.Statuses, Prefix: f.Prefix, Name: c.query.Get("name"), Owner: f.Owner, Owned: f.Owned,
		Limit: f.Limit, Cursor: f.Cursor,
	}, consistency)
	if err != nil {
		c.failRead(err)
		return
	}
	v := workflowListView{Workflows: []workflowSummaryView{}, NextCursor: page.Next}
	for _, w := range page.Workflows {
		s := workflowSummaryView{
			ID: fsm.Key(w.Key).String(), Name: w.Name, Status: statusShape(w.Status.String()), Owner: w.Owner,
			CreatedAt: time.UnixMilli(w.CreatedMs).UTC(), Reruns: int(w.Reruns), Steps: len(w.Steps),
		}
		if w.FinishedMs > 0 {
			t := time.UnixMilli(w.FinishedMs).UTC()
			s.FinishedAt = &t
		}
		v.Workflows = append(v.Workflows, s)
	}
	c.sendView(v)
}

// cancelWorkflow is POST /workflows/:id/cancel. Cancelling a workflow twice succeeds, so that a
// caller who got no answer can repeat the request.
func (c *call) cancelWorkflow() {
	w, ok := c.changeableWorkflow("cancel", Default)
	if !ok {
		return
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
		c.failWorkflow(err, id)
		return
	case err != nil:
		c.failWorkflowWrite(err, id)
		return
	}
	if status != fsm.Status_REVOKED {
		c.sendError(errorBody{
			Message: "The workflow has already finished.", Code: wire.CodeFinished, ID: id, Status: status.String(),
		})
		return
	}
	c.sendView(revokedView{id, statusShape(status.String())})
}

// changeableWorkflow returns the workflow of the request if the caller may change it. how is "cancel"
// or "delete". If ok is false, it has already answered with an error.
func (c *call) changeableWorkflow(how string, consistency Consistency) (w *fsm.WorkflowState, ok bool) {
	if p := c.mayChangeAny(how); p != nil {
		c.refuse(p)
		return nil, false
	}
	if w, ok = c.visibleWorkflow(c.params.ByName("id"), consistency); !ok {
		return nil, false
	}
	if !c.caller.May(auth.TasksWrite) && !c.caller.Owns(w.Owner) {
		c.refuse(forbidden("This is another user's workflow. To change it, you need the `" + auth.TasksWrite + "` scope."))
		return nil, false
	}
	return w, true
}

// refuseUnfinished answers a request that needs a finished workflow.
func (c *call) refuseUnfinished(w *fsm.Workflow) {
	id := fsm.Key(w.Key).String()
	c.sendError(errorBody{
		Message: "The workflow is still running. Wait until it has finished, or cancel it with POST /workflows/" + id +
			"/cancel or `pytasks workflow cancel`.",
		Code: wire.CodeUnfinished, ID: id, Status: w.Status.String(),
	})
}

// failWorkflowWrite answers a change of a workflow that failed with err.
func (c *call) failWorkflowWrite(err error, id string) {
	if code := codeOf(err); code == wire.CodeUnknown || code == wire.CodeTimeout {
		c.failUnknown("GET /workflows/" + id + " shows its state.")
		return
	}
	c.failWrite(err)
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

package flows

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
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
	ReadWorkflow(ctx context.Context, id string, c rest.Consistency) (*fsm.WorkflowState, error)
	// Workflow returns the record of a workflow from this node's data, or fsm.ErrNotFound.
	Workflow(id string) (*fsm.Workflow, error)
	// WaitWorkflow waits until a workflow is finished. If ctx ends first, it returns the latest
	// known state and no error.
	WaitWorkflow(ctx context.Context, id string) (*fsm.WorkflowState, error)
	// ListWorkflows returns workflows, newest first.
	ListWorkflows(ctx context.Context, f fsm.WorkflowFilter, c rest.Consistency) (fsm.WorkflowPage, error)
	// Part returns the task that runs a part of a step, or nil if there is none. Parts are counted
	// from 0.
	Part(step *fsm.Task, part uint32) (*fsm.Task, error)
}

// getWorkflow is GET /workflows/:id.
func (a *API) getWorkflow(c *rest.Call) (any, error) {
	id := c.Param("id")
	results, err := c.QueryFlag("results")
	if err != nil {
		return nil, err
	}
	results = results || c.Query.Get("results") == ""
	var w *fsm.WorkflowState
	if c.Wait > 0 {
		w, err = a.waitForWorkflow(c, id)
	} else {
		w, err = a.Workflows.ReadWorkflow(c.Context(), id, c.Consistency)
	}
	if err == nil && !tasks.MaySeeWorkflow(c, w.Workflow) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		return nil, failWorkflow(c, err, id)
	}
	status := http.StatusOK
	if c.Wait > 0 && !w.Status.Final() {
		status = http.StatusAccepted
	}
	return a.sendWorkflow(c, w, status, results)
}

// waitForWorkflow waits until a workflow is finished and returns it. If that takes longer than ?wait=, it
// returns the unfinished workflow.
func (a *API) waitForWorkflow(c *rest.Call, id string) (*fsm.WorkflowState, error) {
	return rest.Await(c, func(ctx context.Context) (*fsm.WorkflowState, error) {
		return a.Workflows.WaitWorkflow(ctx, id)
	})
}

// failWorkflow returns the error for a failed read of one workflow.
func failWorkflow(c *rest.Call, err error, id string) error {
	return c.FailFind(err, tasks.NoSuchWorkflow(id))
}

// listWorkflows is GET /workflows. It returns the caller's workflows, or all if the caller has the
// scope tasks:read.
func (a *API) listWorkflows(c *rest.Call) (any, error) {
	f, err := a.ListFilter(c, tasks.DefaultLimit)
	if err != nil {
		return nil, err
	}
	page, err := a.Workflows.ListWorkflows(c.Context(), fsm.WorkflowFilter{
		Statuses: f.Statuses, Prefix: f.Prefix, Name: c.Query.Get("name"), Owner: f.Owner, Owned: f.Owned,
		Limit: f.Limit, Cursor: f.Cursor,
	}, c.Consistency)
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
			s.FinishedAt = new(time.UnixMilli(w.FinishedMs).UTC())
		}
		v.Workflows = append(v.Workflows, s)
	}
	return v, nil
}

// cancelWorkflow is POST /workflows/:id/cancel. Cancelling a workflow twice succeeds, so that a
// caller who got no answer can repeat the request.
func (a *API) cancelWorkflow(c *rest.Call) (any, error) {
	w, err := a.changeableWorkflow(c, "cancel", rest.Default)
	if err != nil {
		return nil, err
	}
	id := fsm.Key(w.Key).String()
	out, err := a.Workflows.CancelWorkflow(c.WriteContext(), id)
	status := fsm.Status_REVOKED
	switch code := problem.CodeOf(err); {
	case code == wire.CodeFinished:
		status = cmp.Or(out.GetStatus(), w.Status)
	case code == wire.CodeNotFound:
		return nil, failWorkflow(c, err, id)
	case err != nil:
		return nil, failWorkflowWrite(err, id)
	}
	if status != fsm.Status_REVOKED {
		return nil, problem.OfStatus(wire.CodeFinished, id, status, "The workflow has already finished.")
	}
	return wire.Revoked{ID: id, Status: wire.Status(status.String())}, nil
}

// changeableWorkflow returns the workflow of the request if the caller may change it. how is "cancel"
// or "delete".
func (a *API) changeableWorkflow(c *rest.Call, how string, consistency rest.Consistency) (*fsm.WorkflowState, error) {
	if c.TokenProblem != nil {
		return nil, c.TokenProblem
	}
	if c.IsPackCode() {
		return nil, problem.Forbidden("The token of a running task cannot " + how + " workflows.")
	}
	id := c.Param("id")
	w, err := a.Workflows.ReadWorkflow(c.Context(), id, consistency)
	if err == nil && !tasks.MaySeeWorkflow(c, w.Workflow) {
		err = fsm.ErrNotFound
	}
	if err != nil {
		return nil, failWorkflow(c, err, id)
	}
	if p := c.CheckOwner(w.Owner, "workflow", "change"); p != nil {
		return nil, p
	}
	return w, nil
}

// finishedWorkflow is changeableWorkflow for a request that needs the latest state of a finished workflow.
func (a *API) finishedWorkflow(c *rest.Call, how string) (*fsm.WorkflowState, error) {
	w, err := a.changeableWorkflow(c, how, rest.Linearizable)
	if err != nil {
		return nil, err
	}
	for _, step := range w.States {
		if p := c.CheckCovers(step.Task.GetType()); p != nil && step.Task != nil {
			return nil, p
		}
	}
	if w.Status.Final() {
		return w, nil
	}
	id := fsm.Key(w.Key).String()
	return nil, problem.OfStatus(wire.CodeUnfinished, id, w.Status,
		"The workflow is still running. Wait until it has finished, or cancel it with POST /workflows/"+id+
			"/cancel or `pytasks workflow cancel`.")
}

// failWorkflowWrite returns the error for a change of a workflow that failed with err.
func failWorkflowWrite(err error, id string) error {
	return problem.OfChange(err, "GET /workflows/"+id+" shows its state.")
}

// deleteWorkflow is DELETE /workflows/:id. It deletes a finished workflow with the tasks of all its runs.
func (a *API) deleteWorkflow(c *rest.Call) (any, error) {
	w, err := a.finishedWorkflow(c, "delete")
	if err != nil {
		return nil, err
	}
	id := fsm.Key(w.Key).String()
	if a.State == nil {
		return nil, problem.OfWrite(fsm.ErrUpgradeNeeded)
	}
	isAwaited := false
	// A large workflow needs many commands, and each has the time of a request.
	err = a.State.DeleteWorkflow(c.Request.Context(), w.Workflow,
		func(_ context.Context, command *fsm.Command) (*fsm.Outcome, error) {
			c.ExtendDeadline(c.Server.WriteTimeout)
			out, err := a.Do(c.WriteContext(), command)
			isAwaited = errors.Is(err, fsm.ErrConflict) && len(out.GetIds()) > 0
			return out, err
		})
	switch code := problem.CodeOf(err); {
	case err == nil, code == wire.CodeNotFound: // another request or a purge was faster
		return wire.Deleted{ID: id, Status: "DELETED"}, nil
	case isAwaited:
		return nil, problem.New("conflict", "An unfinished task has a task of this workflow in its option after. "+
			"Wait for it, or cancel it, then delete the workflow again.")
	case code == wire.CodeUnfinished, errors.Is(err, fsm.ErrConflict):
		return nil, problem.New("conflict", "The workflow was run again during this request.")
	default:
		return nil, problem.OfChange(err, "Some of its tasks may be gone. Send the request again to delete the rest.")
	}
}

const needSteps = "You need to inform steps list"

// startWorkflow is POST /workflows.
func (a *API) startWorkflow(c *rest.Call) (any, error) {
	const depth = admit.MaxDepth + 3 // the args are inside a step, a list and the object
	body, object, err := c.ReadObject("steps", needSteps, depth)
	if err != nil {
		return nil, err
	}
	k, err := tasks.ReadIdempotencyKey(c, body)
	if err != nil {
		return nil, err
	}
	w, p := a.Submitter(c).NewWorkflow(c.Request.Context(), object)
	if p != nil {
		out, err := a.Repeated(c, k, p)
		if err != nil {
			return nil, err
		}
		return a.SendStarted(c, out.Ids[0], out.Status)
	}
	key := fsm.NewKeyRange(c.Server.Now())
	w.Key = key[:]
	w.IdempotencyKey, w.BodyHash, w.KeepKeyMs = k.Key, k.Hash, k.KeepMs
	ctx, cancel := c.ContextFor(c.Reserved)
	defer cancel()
	out, err := a.Workflows.StartWorkflow(c.WithActor(ctx), w)
	c.ReleaseBody() // now, because waiting for the result may take long
	if err != nil {
		return nil, problem.OfChange(err,
			"GET /workflows lists it if it was started. With an Idempotency-Key, you can send it again.")
	}
	id := out.Ids[0]
	c.Header()["Location"] = []string{"/workflows/" + id}
	a.WarnIfNoNode(c, tasksOf(w))
	a.WarnOfLimits(c, tasksOf(w))
	return a.SendStarted(c, id, out.Status)
}

func tasksOf(w *fsm.WorkflowStart) []*fsm.NewTask {
	tasks := make([]*fsm.NewTask, len(w.Steps))
	for i, s := range w.Steps {
		tasks[i] = s.Task
	}
	return tasks
}

// SendStarted answers with a workflow that has started, now or by an earlier request with the same
// Idempotency-Key. If it finishes within ?wait=, the answer has the state of its steps.
func (a *API) SendStarted(c *rest.Call, id string, state fsm.Status) (any, error) {
	status := http.StatusOK
	if c.Wait > 0 {
		if w, err := a.waitForWorkflow(c, id); err == nil && w.Status.Final() {
			return a.sendWorkflow(c, w, status, true)
		}
		status = http.StatusAccepted
	}
	b := jsonbuf.String(append(c.Buf[:0], `{"id":`...), id)
	b = jsonbuf.Text(b, "status", state.String())
	return c.JSON(status, c.AppendWarnings(append(b, '}'))), nil
}

// sendWorkflow answers with a workflow and the state of its steps.
func (a *API) sendWorkflow(c *rest.Call, w *fsm.WorkflowState, status int, results bool) (any, error) {
	b := append(c.Buf[:0], `{"id":`...)
	b = jsonbuf.String(b, fsm.Key(w.Key).String())
	b = jsonbuf.TextField(b, "name", w.Name)
	b = jsonbuf.Text(b, "status", w.Status.String())
	b = jsonbuf.TextField(b, "owner", w.Owner)
	b = jsonbuf.Time(append(b, `,"created_at":`...), w.CreatedMs)
	b = jsonbuf.TimeField(b, "finished_at", w.FinishedMs)
	b = jsonbuf.Int(append(b, `,"reruns":`...), int64(w.Reruns))
	b = append(b, `,"steps":[`...)
	left := int64(maxStepResults)
	for i := range w.Steps {
		b = jsonbuf.Comma(b, i > 0)
		var err error
		if b, err = a.appendStep(c, b, w, i, results, &left); err != nil {
			return nil, err
		}
	}
	return c.JSON(status, c.AppendWarnings(append(b, ']', '}'))), nil
}

const (
	// The answer to GET /workflows/:id contains the result of a step only if it has at most
	// maxStepResult bytes. All results together have at most maxStepResults.
	maxStepResult, maxStepResults = 64 << 10, 4 << 20
	// If a step has more than maxShownParts parts, the answer does not contain their results.
	maxShownParts = 1000
)

// appendStep writes a step of a workflow, with its result on request. left is how many bytes of
// results the answer may still contain; appendStep reduces it.
func (a *API) appendStep(
	c *rest.Call, b []byte, w *fsm.WorkflowState, i int, results bool, left *int64,
) ([]byte, error) {
	s, state := w.Steps[i], &w.States[i]
	t := state.Task
	b = jsonbuf.String(append(b, `{"name":`...), s.Name)
	if t != nil {
		b = jsonbuf.Text(b, "type", t.Type)
	}
	b = jsonbuf.Text(b, "task", fsm.Key(s.Task).String())
	var after []string
	for _, position := range s.After {
		after = append(after, w.Steps[position].Name)
	}
	b = jsonbuf.Strings(append(b, `,"after":`...), after)
	if s.Condition != nil {
		b = append(append(b, `,"if":`...), c.Values(s.Condition, t.GetTagged())...)
	}
	if s.ContinueOnFailure {
		b = jsonbuf.Text(b, "on_failure", "continue")
	}
	b = jsonbuf.Text(b, "status", stepStatus(t))
	b = jsonbuf.Flag(b, "each", s.Each != nil)
	if t == nil {
		return append(jsonbuf.Text(b, "reason", "deleted"), '}'), nil
	}
	if t.Parts != nil {
		b = append(b, `,"parts":{"total":`...)
		b = jsonbuf.Int(b, int64(t.Parts.Total))
		b = jsonbuf.Int(append(b, `,"created":`...), int64(t.Parts.Created))
		b = jsonbuf.Int(append(b, `,"finished":`...), int64(state.Ended()))
		b = append(jsonbuf.Int(append(b, `,"failed":`...), int64(state.Failed)), '}')
	}
	b = jsonbuf.TimeField(b, "started_at", cmp.Or(t.StartedMs, t.AssignedMs))
	b = jsonbuf.TimeField(b, "finished_at", t.FinishedMs)
	b = jsonbuf.TextField(b, "reason", t.Reason)
	if t.Error != nil {
		b = append(tasks.AppendTaskError(b, t.Error), '}')
	}
	if results && t.Status == fsm.Status_SUCCESS {
		limit := min(*left, maxStepResult)
		result, err := a.smallResult(t, limit*rawjson.MaxGrowth)
		result = c.Values(result, t.Tagged)
		switch {
		case err != nil:
			return nil, err
		case result == nil, int64(len(result)) > limit:
			b = jsonbuf.Text(b, "result_at", "/task/"+t.ID())
		default:
			*left -= int64(len(result))
			b = append(append(b, `,"result":`...), result...)
		}
	}
	return append(b, '}'), nil
}

// stepStatus returns the status of a step. t is its task, nil if that was deleted.
func stepStatus(t *fsm.Task) string {
	switch {
	case t == nil:
		return fsm.Status_UNKNOWN.String()
	case t.Reason == fsm.ReasonSkipped:
		return statusSkipped
	}
	return t.Status.String()
}

const statusSkipped = "SKIPPED"

// smallResult returns the result of a task that has succeeded, or nil if it has more than limit bytes.
func (a *API) smallResult(t *fsm.Task, limit int64) ([]byte, error) {
	if t.Parts == nil {
		switch {
		case t.ResultBlob != nil || int64(len(t.Result)) > limit:
			return nil, nil
		case len(t.Result) == 0:
			return jsonbuf.Null, nil
		}
		return t.Result, nil
	}
	if t.Parts.Total > maxShownParts {
		return nil, nil
	}
	list := []byte{'['}
	for i := range t.Parts.Total {
		part, err := a.Workflows.Part(t, i)
		if err != nil || part == nil || part.ResultBlob != nil || int64(len(list)+len(part.Result)) > limit {
			return nil, err
		}
		list = jsonbuf.Comma(list, i > 0)
		if len(part.Result) == 0 {
			list = append(list, jsonbuf.Null...)
		}
		list = append(list, part.Result...)
	}
	return append(list, ']'), nil
}

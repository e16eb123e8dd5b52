package flows

import (
	"cmp"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/taskpacks/rawjson"
)

// sendWorkflow answers with a workflow and the state of its steps.
func (a *API) sendWorkflow(c *rest.Call, w *fsm.WorkflowState, status int, results bool) (any, error) {
	b := append(c.Buf[:0], `{"id":`...)
	b = jsonbuf.String(b, fsm.Key(w.Key).String())
	if w.Name != "" {
		b = jsonbuf.Text(b, "name", w.Name)
	}
	b = jsonbuf.Text(b, "status", w.Status.String())
	if w.Owner != "" {
		b = jsonbuf.Text(b, "owner", w.Owner)
	}
	b = jsonbuf.Time(append(b, `,"created_at":`...), w.CreatedMs)
	b = jsonbuf.TimeField(b, "finished_at", w.FinishedMs)
	b = jsonbuf.Int(append(b, `,"reruns":`...), int64(w.Reruns))
	b = append(b, `,"steps":[`...)
	left := int64(maxStepResults)
	for i := range w.Steps {
		if i > 0 {
			b = append(b, ',')
		}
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
	if s.Each != nil {
		b = append(b, `,"each":true`...)
	}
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
	if t.Reason != "" {
		b = jsonbuf.Text(b, "reason", t.Reason)
	}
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
		if i > 0 {
			list = append(list, ',')
		}
		if len(part.Result) == 0 {
			list = append(list, jsonbuf.Null...)
		}
		list = append(list, part.Result...)
	}
	return append(list, ']'), nil
}

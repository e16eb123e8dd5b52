package httpapi

import (
	"cmp"

	"pytasks/fsm"
)

// appendStepOf writes the workflow and the step that a task belongs to, if any.
func (c *call) appendStepOf(b []byte, t *fsm.Task) []byte {
	if t.Step == nil {
		return b
	}
	b = appendText(b, "workflow", fsm.Key(t.Step.Workflow).String())
	if name := c.stepName(t.Step); name != "" {
		b = appendText(b, "step", name)
	}
	if t.Step.Part > 0 {
		b = appendInt(append(b, `,"part":`...), int64(t.Step.Part)-1)
	}
	return b
}

// stepName returns the name of a step, or "" if this node does not have the record of the workflow.
func (c *call) stepName(step *fsm.StepRef) string {
	key := fsm.Key(step.Workflow)
	w, known := c.workflows[key]
	if !known {
		w, _ = c.api.Workflows.Workflow(key.String()) // it may have been deleted
		if c.workflows == nil {
			c.workflows = map[fsm.Key]*fsm.Workflow{}
		}
		c.workflows[key] = w
	}
	if w == nil || int(step.Step) >= len(w.Steps) {
		return ""
	}
	return w.Steps[step.Step].Name
}

// sendWorkflow answers with a workflow and the state of its steps.
func (c *call) sendWorkflow(w *fsm.WorkflowState, status int, results bool) (any, error) {
	b := append(c.buf[:0], `{"id":`...)
	b = appendString(b, fsm.Key(w.Key).String())
	if w.Name != "" {
		b = appendText(b, "name", w.Name)
	}
	b = appendText(b, "status", w.Status.String())
	if w.Owner != "" {
		b = appendText(b, "owner", w.Owner)
	}
	b = appendTime(append(b, `,"created_at":`...), w.CreatedMs)
	b = appendTimeField(b, "finished_at", w.FinishedMs)
	b = appendInt(append(b, `,"reruns":`...), int64(w.Reruns))
	b = append(b, `,"steps":[`...)
	left := int64(maxStepResults)
	for i := range w.Steps {
		if i > 0 {
			b = append(b, ',')
		}
		var err error
		if b, err = c.appendStep(b, w, i, results, &left); err != nil {
			return nil, err
		}
	}
	return c.json(status, c.appendWarnings(append(b, ']', '}'))), nil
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
func (c *call) appendStep(b []byte, w *fsm.WorkflowState, i int, results bool, left *int64) ([]byte, error) {
	s, state := w.Steps[i], &w.States[i]
	t := state.Task
	b = appendString(append(b, `{"name":`...), s.Name)
	if t != nil {
		b = appendText(b, "type", t.Type)
	}
	b = appendText(b, "task", fsm.Key(s.Task).String())
	var after []string
	for _, position := range s.After {
		after = append(after, w.Steps[position].Name)
	}
	b = appendStrings(append(b, `,"after":`...), after)
	if s.Condition != nil {
		b = append(append(b, `,"if":`...), s.Condition...)
	}
	if s.ContinueOnFailure {
		b = appendText(b, "on_failure", "continue")
	}
	b = appendText(b, "status", stepStatus(t))
	if s.Each != nil {
		b = append(b, `,"each":true`...)
	}
	if t == nil {
		return append(appendText(b, "reason", "deleted"), '}'), nil
	}
	if t.Parts != nil {
		b = append(b, `,"parts":{"total":`...)
		b = appendInt(b, int64(t.Parts.Total))
		b = appendInt(append(b, `,"created":`...), int64(t.Parts.Created))
		b = appendInt(append(b, `,"finished":`...), int64(state.Ended()))
		b = append(appendInt(append(b, `,"failed":`...), int64(state.Failed)), '}')
	}
	b = appendTimeField(b, "started_at", cmp.Or(t.StartedMs, t.AssignedMs))
	b = appendTimeField(b, "finished_at", t.FinishedMs)
	if t.Reason != "" {
		b = appendText(b, "reason", t.Reason)
	}
	if t.Error != nil {
		b = append(appendTaskError(b, t.Error), '}')
	}
	if results && t.Status == fsm.Status_SUCCESS {
		result, err := c.smallResult(t, min(*left, maxStepResult))
		switch {
		case err != nil:
			return nil, err
		case result == nil:
			b = appendText(b, "result_at", "/task/"+t.ID())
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
func (c *call) smallResult(t *fsm.Task, limit int64) ([]byte, error) {
	if t.Parts == nil {
		switch {
		case t.ResultBlob != nil || int64(len(t.Result)) > limit:
			return nil, nil
		case len(t.Result) == 0:
			return null, nil
		}
		return t.Result, nil
	}
	if t.Parts.Total > maxShownParts {
		return nil, nil
	}
	list := []byte{'['}
	for i := range t.Parts.Total {
		part, err := c.api.Workflows.Part(t, i)
		if err != nil || part == nil || part.ResultBlob != nil || int64(len(list)+len(part.Result)) > limit {
			return nil, err
		}
		if i > 0 {
			list = append(list, ',')
		}
		if len(part.Result) == 0 {
			list = append(list, null...)
		}
		list = append(list, part.Result...)
	}
	return append(list, ']'), nil
}

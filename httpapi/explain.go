package httpapi

import (
	"fmt"
	"net/http"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

// explain is GET /task/:id/explain.
func (c *call) explain() (any, error) {
	t, err := c.visibleTask(c.params.ByName("id"))
	if err != nil {
		return nil, err
	}
	v := wire.Explanation{ID: t.ID(), Status: wire.Status(t.Status.String()), Nodes: []wire.NodeReason{}}
	switch {
	case t.Status.Final():
		v.Reason = "has ended"
	case (t.WaitsForSteps() || t.Parts != nil) && t.Explanation.GetAdvice() == "":
		v.Reason = c.explainStep(t)
	case t.Status == fsm.Status_STARTED && t.Parts == nil:
		v.Reason = fmt.Sprintf("attempt %d is on node %s", t.Attempt, c.api.Tasks.NodeName(t.NodeBoot.GetNode()))
	case t.Explanation == nil:
		v.Reason = "no leader answers, and without one no task starts"
		v.Advice = "`pytasks cluster status` says what is wrong."
	default:
		v.Reason, v.Advice = t.Explanation.Reason, t.Explanation.Advice
		for _, n := range t.Explanation.Nodes {
			v.Nodes = append(v.Nodes, wire.NodeReason{Node: n.Node, Reason: n.Reason})
		}
	}
	return v, nil
}

// explainStep says which steps a step of a workflow waits for, or how many of its parts have ended.
func (c *call) explainStep(t *fsm.Task) string {
	w, err := c.api.Workflows.ReadWorkflow(c.r.Context(), fsm.Key(t.Step.Workflow).String(), Stale)
	if err != nil || int(t.Step.Step) >= len(w.Steps) {
		return "belongs to a workflow"
	}
	if t.Parts != nil {
		return fmt.Sprintf("%d of %d parts have ended", w.States[t.Step.Step].Ended(), t.Parts.Total)
	}
	var names []string
	for _, i := range w.Steps[t.Step.Step].After {
		if before := w.States[i].Task; before != nil && !before.Status.Final() {
			names = append(names, w.Steps[i].Name)
		}
	}
	if names == nil {
		return "starts in a moment"
	}
	return "waits for the steps of its workflow before it: " + strings.Join(names, ", ")
}

// taskStack is GET /task/:id/stack. It answers with the current stack trace of a running task.
func (c *call) taskStack() (any, error) {
	id := c.params.ByName("id")
	if _, err := c.visibleTask(id); err != nil {
		return nil, err
	}
	ctx, cancel := c.context()
	defer cancel()
	stack, t, err := c.api.Tasks.Stack(ctx, id)
	switch {
	case err != nil:
		return nil, c.failTask(err, id)
	case t.Parts != nil:
		return nil, &problem{
			message: "This is a step with parts, which are tasks of their own. GET /task?workflow=" +
				fsm.Key(t.Step.Workflow).String() + "&step=" + c.stepName(t.Step) + " lists them.",
			code: wire.CodeNotRunning, ids: []string{id}, status: t.Status.String(),
		}
	case t.Status != fsm.Status_STARTED:
		return nil, &problem{
			message: fmt.Sprintf("This task is not running: it is %s.", t.Status),
			code:    wire.CodeNotRunning, ids: []string{id}, status: t.Status.String(),
		}
	default:
		return &reply{http.StatusOK, typeText, stack}, nil
	}
}

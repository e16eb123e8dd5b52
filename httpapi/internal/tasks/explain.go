package tasks

import (
	"fmt"
	"net/http"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// explain is GET /task/:id/explain.
func (a *API) explain(c *rest.Call) (any, error) {
	t, err := Visible(c, a.Tasks, c.Param("id"))
	if err != nil {
		return nil, err
	}
	v := wire.Explanation{ID: t.ID(), Status: wire.Status(t.Status.String()), Nodes: []wire.NodeReason{}}
	switch awaited := a.explainAfter(c, t); {
	case t.Status.Final():
		v.Reason = "has ended"
	case awaited != nil:
		v.Reason, v.Advice = awaited.Reason, awaited.Advice
	case (t.WaitsForSteps() || t.Parts != nil) && t.Explanation.GetAdvice() == "":
		v.Reason = a.explainStep(c, t)
	case t.Status == fsm.Status_STARTED && t.Parts == nil && !isOnSilentNode(t):
		v.Reason = fmt.Sprintf("attempt %d is on node %s", t.Attempts(), a.Tasks.NodeName(t.NodeBoot.GetNode()))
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

// isOnSilentNode reports whether a task runs on a node that does not answer. Only then does the leader explain
// an attempt.
func isOnSilentNode(t *fsm.Task) bool {
	return t.Status == fsm.Status_STARTED && t.Parts == nil && t.Explanation.GetReason() != ""
}

// afterExplainer is the part of fsm.State that knows which tasks a task waits for.
type afterExplainer interface {
	ExplainAfter(t *fsm.Task) *fsm.Explanation
}

// explainAfter says for which tasks of its option after a task still waits. It returns nil if there are none.
func (a *API) explainAfter(c *rest.Call, t *fsm.Task) *fsm.Explanation {
	if len(t.After) == 0 || t.Status != fsm.Status_SCHEDULED && t.Status != fsm.Status_RETRY {
		return nil
	}
	if !seesLinks(c, t) {
		return &fsm.Explanation{Reason: "waits for other tasks, or for its time"}
	}
	if state, ok := a.Rules.State.(afterExplainer); ok {
		return state.ExplainAfter(t)
	}
	return nil
}

// explainStep says which steps a step of a workflow waits for, or how many of its parts have ended.
func (a *API) explainStep(c *rest.Call, t *fsm.Task) string {
	w, err := a.Workflows.ReadWorkflow(c.Request.Context(), fsm.Key(t.Step.Workflow).String(), rest.Stale)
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
func (a *API) taskStack(c *rest.Call) (any, error) {
	id := c.Param("id")
	if _, err := Visible(c, a.Tasks, id); err != nil {
		return nil, err
	}
	stack, t, err := a.Tasks.Stack(c.Context(), id)
	switch {
	case err != nil:
		return nil, failTask(c, err, id)
	case t.Parts != nil:
		return nil, problem.OfStatus(wire.CodeNotRunning, id, t.Status,
			"This is a step with parts, which are tasks of their own. GET /task?workflow="+
				fsm.Key(t.Step.Workflow).String()+"&step="+a.steps().name(t.Step)+" lists them.")
	case t.Status != fsm.Status_STARTED:
		return nil, problem.OfStatus(wire.CodeNotRunning, id, t.Status,
			fmt.Sprintf("This task is not running: it is %s.", t.Status))
	default:
		return c.Raw(http.StatusOK, rest.TypeText, stack), nil
	}
}

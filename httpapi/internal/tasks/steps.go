package tasks

import (
	"context"
	"fmt"
	"slices"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// refuse returns a problem for tasks of workflows, because they cannot be retried alone. It
// returns nil for other tasks.
func (f *stepFinder) refuse(t *fsm.Task) *problem.Problem {
	if t.Step == nil {
		return nil
	}
	id, advice := fsm.Key(t.Step.Workflow).String(), ""
	if name := f.name(t.Step); name != "" {
		advice = fmt.Sprintf(` To run it and the steps that need its result again, send {"from": "%s"} to `+
			"POST /workflows/%s/rerun, or use `pytasks workflow rerun %s --from %s`.", name, id, id, name)
	}
	return problem.New("conflict", "This task is a step of a workflow."+advice)
}

// appendStepOf writes the workflow and the step that a task belongs to, if any.
func (e *encoder) appendStepOf(b []byte, t *fsm.Task) []byte {
	if t.Step == nil {
		return b
	}
	b = jsonbuf.Text(b, "workflow", fsm.Key(t.Step.Workflow).String())
	b = jsonbuf.TextField(b, "step", e.steps.name(t.Step))
	if t.Step.Part > 0 {
		b = jsonbuf.Int(append(b, `,"part":`...), int64(t.Step.Part)-1)
	}
	return b
}

// workflowReader is the part of httpapi.Workflows that tasks need.
type workflowReader interface {
	Workflow(id string) (*fsm.Workflow, error)
	ReadWorkflow(ctx context.Context, id string, c rest.Consistency) (*fsm.WorkflowState, error)
	Part(step *fsm.Task, part uint32) (*fsm.Task, error)
}

// stepFinder looks up the steps that tasks belong to. It reads each workflow once.
type stepFinder struct {
	from  workflowReader
	known map[fsm.Key]*fsm.Workflow // nil for deleted ones
}

func (a *API) steps() *stepFinder { return &stepFinder{from: a.Workflows} }

// name returns the name of a step, or "" if this node does not have the record of the workflow.
func (f *stepFinder) name(step *fsm.StepRef) string {
	key := fsm.Key(step.Workflow)
	w, known := f.known[key]
	if !known {
		w, _ = f.from.Workflow(key.String()) // it may have been deleted
		if f.known == nil {
			f.known = map[fsm.Key]*fsm.Workflow{}
		}
		f.known[key] = w
	}
	if w == nil || int(step.Step) >= len(w.Steps) {
		return ""
	}
	return w.Steps[step.Step].Name
}

// MaySeeWorkflow is MaySee for a workflow.
func MaySeeWorkflow(c *rest.Call, w *fsm.Workflow) bool { return c.MaySee(&fsm.Task{Owner: w.Owner}) }

// checkStep returns nil if the workflow exists and the caller may see it. If name is not empty, the
// workflow must also have a step with this name.
func (a *API) checkStep(c *rest.Call, id, name string) *problem.Problem {
	w, err := a.Workflows.Workflow(id)
	if problem.CodeOf(err) == wire.CodeNotFound { // another node may have started it a moment ago
		ctx := c.Context()
		var state *fsm.WorkflowState
		if state, err = a.Workflows.ReadWorkflow(ctx, id, rest.Default); err == nil {
			w = state.Workflow
		}
	}
	switch {
	case err != nil && problem.CodeOf(err) != wire.CodeNotFound:
		return &problem.Problem{Err: err}
	case err != nil || !MaySeeWorkflow(c, w):
		return NoSuchWorkflow(id)
	case name == "":
		return nil
	}
	names := StepNames(w)
	if slices.Contains(names, name) {
		return nil
	}
	return problem.New(wire.CodeBadRequest, refs.UnknownStep(name, names).Error())
}

func StepNames(w *fsm.Workflow) []string {
	names := make([]string, len(w.Steps))
	for i, s := range w.Steps {
		names[i] = s.Name
	}
	return names
}

func NoSuchWorkflow(id string) *problem.Problem {
	return problem.New(wire.CodeNotFound, "There is no workflow with the id "+id+
		". To find one by its name, use GET /workflows?name=NAME.")
}

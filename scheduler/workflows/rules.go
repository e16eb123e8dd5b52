package workflows

import (
	"cmp"
	"fmt"
	"strings"

	"pytasks/fsm"
	"pytasks/fsm/refs"
)

// graph is a workflow with what the decisions about its steps depend on.
type graph struct {
	*fsm.Workflow
	state State
	// succeeds is the task of a step that counts as successful although it still runs. It is the
	// zero key if there is none.
	succeeds fsm.Key
	ends     map[uint32]end // of steps that have ended, by position
}

func newGraph(state State, w *fsm.Workflow) *graph {
	return &graph{Workflow: w, state: state, ends: map[uint32]end{}}
}

// end says how a step has ended, for the decisions about the steps after it.
type end struct {
	skipped bool
	gone    bool // its task is no longer kept
	// failure says which step has failed: this one, or an earlier one that caused it to be skipped.
	// It is "" if there is none.
	failure string
	stops   bool // steps after it must not run because of the failure
}

// isReady reports whether a step still waits although all steps before it have ended.
func (g *graph) isReady(step *fsm.Step) bool {
	key := fsm.Key(step.Task)
	if _, status, ok := g.state.CurrentAttempt(key); !ok || status != fsm.Status_SCHEDULED {
		return false
	}
	for _, i := range step.After {
		before := fsm.Key(g.Steps[i].Task)
		if _, _, isUnfinished := g.state.CurrentAttempt(before); isUnfinished && before != g.succeeds {
			return false
		}
	}
	t, err := g.state.TaskByKey(key)
	return err == nil && t != nil && t.WaitsForSteps() // and not for the result of an equal task
}

// endOf returns how a step has ended.
func (g *graph) endOf(i uint32) (end, error) {
	e, known := g.ends[i]
	if known {
		return e, nil
	}
	step := g.Steps[i]
	t, err := g.state.TaskByKey(fsm.Key(step.Task))
	switch {
	case err != nil:
		return end{}, err
	case t == nil: // some steps of an old workflow run again, and this one is no longer kept
		e = end{gone: true, failure: "step " + step.Name + " is no longer kept", stops: true}
	case fsm.Key(t.Key) == g.succeeds, t.Status == fsm.Status_SUCCESS:
	case t.Reason == fsm.ReasonSkipped:
		e, err = g.endOfSkipped(step)
	case t.Status == fsm.Status_REVOKED:
		e = end{failure: "step " + step.Name + " was cancelled", stops: !step.ContinueOnFailure}
	default:
		e = end{failure: "step " + step.Name + " has failed", stops: !step.ContinueOnFailure}
	}
	if err == nil {
		g.ends[i] = e
	}
	return e, err
}

// endOfSkipped returns how a skipped step has ended. If it was skipped because of a failure, the
// steps after it must not run either: they would miss its result.
func (g *graph) endOfSkipped(step *fsm.Step) (end, error) {
	condition, err := refs.ParseCondition(step.Condition)
	if err != nil {
		return end{}, err
	}
	if condition.When == refs.OnSuccess {
		for _, i := range step.After {
			if before, err := g.endOf(i); before.stops || err != nil {
				return end{skipped: true, failure: before.failure, stops: true}, err
			}
		}
	}
	return end{skipped: true}, nil
}

// whySkip says why a step must be skipped, from how the steps before it have ended. It returns ""
// if the step may run. That can still depend on their results.
func (g *graph) whySkip(step *fsm.Step, when refs.When) (string, error) {
	failure, stop, skipped := "", "", 0
	for _, i := range step.After {
		e, err := g.endOf(i)
		if err != nil {
			return "", err
		}
		failure = cmp.Or(failure, e.failure)
		if e.stops && stop == "" {
			stop = e.failure
		}
		if e.skipped {
			skipped++
		}
	}
	switch {
	case when == refs.Always:
	case when == refs.OnFailure:
		if failure == "" {
			return "no step before it has failed", nil
		}
	case stop != "":
		return stop, nil
	case skipped > 0 && skipped == len(step.After):
		return "all steps before it were skipped", nil
	}
	return "", nil
}

// maxNames is how many steps WhyWaits names.
const maxNames = 3

// WhyWaits says why the task of a step has not become ready yet, as in "waits for the step orders".
func (d *Driver) WhyWaits(t *fsm.Task) string {
	w, err := d.cfg.State.Workflow(fsm.Key(t.Step.Workflow).String())
	if err != nil || int(t.Step.Step) >= len(w.Steps) {
		return "waits for other steps"
	}
	var names []string
	for _, i := range w.Steps[t.Step.Step].After {
		if _, _, isUnfinished := d.cfg.State.CurrentAttempt(fsm.Key(w.Steps[i].Task)); isUnfinished {
			names = append(names, w.Steps[i].Name)
		}
	}
	d.mu.Lock()
	problem := d.problems[fsm.Key(t.Key)]
	d.mu.Unlock()
	switch {
	case len(names) > maxNames:
		return fmt.Sprintf("waits for %d steps: %s and others", len(names), strings.Join(names[:maxNames], ", "))
	case len(names) > 1:
		last := len(names) - 1
		return "waits for the steps " + strings.Join(names[:last], ", ") + " and " + names[last]
	case len(names) == 1:
		return "waits for the step " + names[0]
	case problem != nil:
		return "cannot start yet: " + problem.Error()
	}
	return "starts in a moment"
}

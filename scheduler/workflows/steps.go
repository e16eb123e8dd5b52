package workflows

import (
	"context"
	"errors"
	"slices"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/fsm/results"
)

// advance decides about the steps of a workflow that are ready. Those that depend on the results of
// other steps get goroutines of their own, because reading large results may take long.
func (d *Driver) advance(ctx context.Context, key fsm.Key) error {
	w, err := d.cfg.State.Workflow(key.String())
	if errors.Is(err, fsm.ErrNotFound) || err == nil && w.Status.Final() {
		return nil
	}
	if err != nil {
		return err
	}
	var cmds []*fsm.Command
	g := newGraph(d.cfg.State, w)
	for i, step := range w.Steps {
		start := func() { d.work(ctx, fsm.Key(step.Task), func() error { return d.start(ctx, key, i) }) }
		if step.Each != nil && d.isGrowing(step) {
			start()
			continue
		}
		if !g.isReady(step) {
			continue
		}
		c, needsResults, err := g.decide(step)
		switch {
		case err != nil:
			return err
		case needsResults:
			start()
		default:
			cmds = append(cmds, c)
		}
	}
	return d.do(ctx, cmds...)
}

// After ignores steps that wait for more than maxBefore others, because it runs in the leader's main
// loop and must be fast.
const maxBefore = 100

// After returns the commands for the steps that run once a task has succeeded, without those that
// depend on results. If the task does not succeed, the commands have no effect.
func After(state State, key fsm.Key) (cmds []*fsm.StepRun) {
	t, err := state.TaskByKey(key)
	if err != nil || t.GetStep() == nil {
		return nil
	}
	w, err := state.Workflow(fsm.Key(t.Step.Workflow).String())
	if err != nil {
		return nil
	}
	g := newGraph(state, w)
	g.succeeds = key
	for _, step := range w.Steps {
		if len(step.After) > maxBefore || !slices.Contains(step.After, t.Step.Step) || !g.isReady(step) {
			continue
		}
		if c, _, err := g.decide(step); err == nil && c.GetStepRun() != nil {
			c.GetStepRun().IfSucceeded = t.Key
			cmds = append(cmds, c.GetStepRun())
		}
	}
	return cmds
}

// decide returns the command for a step that is ready. needsResults means that the decision depends
// on the results of other steps.
func (g *graph) decide(step *fsm.Step) (c *fsm.Command, needsResults bool, err error) {
	condition, err := refs.ParseCondition(step.Condition)
	if err != nil {
		return failStep(step, err.Error()), false, nil
	}
	why, err := g.whySkip(step, condition.When)
	switch {
	case err != nil:
		return nil, false, err
	case why != "" && slices.ContainsFunc(step.After, func(i uint32) bool { return g.ends[i].gone }):
		// A purge came between the checks of a rerun and its start. If the step were skipped, the workflow
		// would succeed without it.
		return failStep(step, why), false, nil
	case why != "":
		return skipStep(step, why), false, nil
	case condition.Value != nil || step.Each != nil || step.Cache != nil:
		return nil, true, nil
	}
	return runStep(step), false, nil
}

func (d *Driver) do(ctx context.Context, cmds ...*fsm.Command) error {
	if len(cmds) == 0 {
		return nil
	}
	_, err := d.cfg.Do(ctx, cmds) // if an outcome is not OK, the state has changed, and there is nothing to do
	return err
}

func runStep(step *fsm.Step) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_StepRun{StepRun: &fsm.StepRun{Key: step.Task}}}
}

func skipStep(step *fsm.Step, why string) *fsm.Command {
	return endStep(&fsm.StepEnd{Key: step.Task, Skipped: true, Error: &fsm.Failure{Type: "Skipped", Message: why}})
}

func failStep(step *fsm.Step, why string) *fsm.Command {
	return endStep(&fsm.StepEnd{Key: step.Task, Error: &fsm.Failure{Type: "InputError", Message: why}})
}

func endStep(c *fsm.StepEnd) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_StepEnd{StepEnd: c}}
}

// start decides about a step whose condition or items depend on the results of others, and creates
// its parts. A thousand steps may be ready at once, and each may need a large result. So start
// first tries with little memory.
func (d *Driver) start(ctx context.Context, workflow fsm.Key, i int) error {
	err := d.startWithin(ctx, smallInput, workflow, i)
	if errors.Is(err, results.ErrTooLarge) {
		err = d.startWithin(ctx, maxInput, workflow, i)
	}
	return err
}

// startWithin is start with a limit on the size of each result that the step reads, and of the
// arguments of each part, in bytes. If the step needs more, startWithin returns
// results.ErrTooLarge, or if limit is maxInput, lets the step fail.
func (d *Driver) startWithin(ctx context.Context, limit int, workflow fsm.Key, i int) error {
	if err := d.memory.Acquire(ctx, int64(limit)); err != nil {
		return err
	}
	defer d.memory.Release(int64(limit))
	w, err := d.cfg.State.Workflow(workflow.String())
	if err != nil {
		return ignoreNotFound(err)
	}
	step := w.Steps[i]
	t, err := d.cfg.State.TaskByKey(fsm.Key(step.Task))
	if err != nil {
		return err
	}
	if t == nil || t.Status.Final() {
		d.setProblem(fsm.Key(step.Task), nil)
		return nil
	}
	c, err := d.decideByResults(ctx, limit, w, step, t)
	if c == nil && err == nil {
		err = d.createParts(ctx, limit, w, step, t)
	}
	if errors.Is(err, results.ErrTooLarge) {
		return err
	}
	var wrong *results.InputError
	if t.WaitsForSteps() && errors.As(err, &wrong) {
		c, err = failStep(step, wrong.Error()), nil
	}
	d.setProblem(fsm.Key(step.Task), err)
	if c == nil || err != nil {
		return err
	}
	return d.do(ctx, c)
}

// decideByResults returns the command that runs, skips or fails a waiting step. It returns nil if
// there are parts to create instead.
func (d *Driver) decideByResults(
	ctx context.Context, limit int, w *fsm.Workflow, step *fsm.Step, t *fsm.Task,
) (*fsm.Command, error) {
	if !t.WaitsForSteps() {
		return nil, nil
	}
	condition, err := refs.ParseCondition(step.Condition)
	if err != nil {
		return failStep(step, err.Error()), nil
	}
	if condition.Value != nil {
		holds, err := d.holds(ctx, limit, w, condition, t.Tagged)
		if err != nil {
			return nil, err
		}
		if !holds {
			return skipStep(step, "its condition is false"), nil
		}
	}
	switch {
	case step.Each != nil:
		return nil, nil
	case step.Cache != nil:
		return d.runCached(ctx, limit, step, t)
	}
	return runStep(step), nil
}

// holds reports whether the results of earlier steps meet a condition. If its path leads nowhere,
// that is like null: {"$from": "orders", "path": "/0"} means that there is an order.
func (d *Driver) holds(ctx context.Context, limit int, w *fsm.Workflow, c *refs.Condition, tagged bool) (bool, error) {
	// The value itself must be small, because comparing it takes many times its size in memory.
	value, err := d.within(limit).Fill(ctx, w, c.Value, smallInput)
	var wrong *results.InputError
	switch {
	case errors.As(err, &wrong) && wrong.NotFound:
		return c.Holds(nil), nil
	case errors.Is(err, results.ErrTooLarge) && limit == maxInput:
		return c.HoldsLarge(), nil
	case err != nil:
		return false, err
	}
	holds, err := c.HoldsIn(value.JSON, tagged)
	if err != nil {
		return false, results.Wrong(`"if": %v`, err)
	}
	return holds, nil
}

// within returns a reader that loads only results of at most limit bytes.
func (d *Driver) within(limit int) *results.Reader {
	r := d.results
	r.MaxBlob = int64(limit)
	return &r
}

// setProblem records why a step cannot start yet, or that it can.
func (d *Driver) setProblem(step fsm.Key, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil {
		delete(d.problems, step)
	} else {
		d.problems[step] = err
	}
}

func ignoreNotFound(err error) error {
	if errors.Is(err, fsm.ErrNotFound) {
		return nil
	}
	return err
}

package httpapi

import (
	"errors"
	"fmt"
	"net/http"
	"slices"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/fsm/results"
	"pytasks/httpapi/wire"
	"pytasks/httpapi/workflow"
	"pytasks/taskpacks"
)

// maxReruns is how often a workflow can run again. The tasks of all its runs are kept until the
// workflow is deleted, because later runs may use the results of their parts.
const maxReruns = 1000

// rerunRequest has a name of its own, because errors about the body mention it.
type rerunRequest wire.RerunRequest

// rerunWorkflow is POST /workflows/:id/rerun. It gives new tasks to some steps of a finished
// workflow, and to all steps that wait for them. They run on the current release of their pack; for
// a script, that is the newest version that the owner of the workflow has run.
func (c *call) rerunWorkflow() (any, error) {
	var body rerunRequest
	if c.r.ContentLength != 0 {
		if err := c.readStruct(&body); err != nil {
			return nil, err
		}
	}
	if body.From != "" && body.Only != "" || !slices.Contains([]string{"", "failed", "changed"}, body.Only) {
		return nil, badRequest(`Send {"from": STEP}, {"only": "failed"} or {"only": "changed"}.`)
	}
	// A node that is behind may miss the end of the workflow and the newest code, and may have parts that a
	// purge has deleted.
	w, err := c.changeableWorkflow("cancel", Linearizable)
	if err != nil {
		return nil, err
	}
	id := fsm.Key(w.Key).String()
	if !w.Status.Final() {
		return nil, c.refuseUnfinished(w.Workflow)
	}
	if w.Reruns >= maxReruns {
		return nil, &problem{
			code:    wire.CodeInvalid,
			message: fmt.Sprintf("This workflow was already run again %d times. Start a new one.", w.Reruns),
		}
	}
	r := rerun{call: c, w: w, body: body}
	if p := r.choose(); p != nil {
		return nil, p
	}
	command, p := r.command()
	switch {
	case p != nil:
		return nil, p
	case len(command.Steps) == 0:
		return c.sendRerun(id, w.Status, nil)
	}
	ctx, cancel := c.context()
	defer cancel()
	if _, err := c.api.Workflows.RerunWorkflow(c.withActor(ctx), command); err != nil {
		return nil, c.failWorkflowWrite(err, id)
	}
	return c.sendRerun(id, fsm.Status_STARTED, r.names())
}

func (c *call) sendRerun(id string, status fsm.Status, steps []string) (any, error) {
	b := appendString(append(c.buf[:0], `{"id":`...), id)
	b = appendText(b, "status", status.String())
	return c.json(http.StatusOK, c.appendWarnings(append(appendStrings(append(b, `,"steps":`...), steps), '}'))), nil
}

// refuseStep returns a problem for tasks of workflows, because they cannot be retried alone. It
// returns nil for other tasks.
func (c *call) refuseStep(t *fsm.Task) *problem {
	if t.Step == nil {
		return nil
	}
	id, advice := fsm.Key(t.Step.Workflow).String(), ""
	if name := c.stepName(t.Step); name != "" {
		advice = fmt.Sprintf(` To run it and the steps that need its result again, send {"from": "%s"} to `+
			"POST /workflows/%s/rerun, or use `pytasks workflow rerun %s --from %s`.", name, id, id, name)
	}
	return &problem{code: "conflict", message: "This task is a step of a workflow." + advice}
}

// rerun finds out which steps of a finished workflow run again, and how.
type rerun struct {
	*call
	w    *fsm.WorkflowState
	body rerunRequest
	// again is true for each step that runs again.
	again []bool
	// onlyFailed is true for each step of which only the failed parts run again.
	onlyFailed []bool
}

// choose decides which steps run again, and sets again and onlyFailed.
func (r *rerun) choose() *problem {
	body := r.body
	r.again, r.onlyFailed = make([]bool, len(r.w.Steps)), make([]bool, len(r.w.Steps))
	if body.From != "" {
		i := slices.IndexFunc(r.w.Steps, func(s *fsm.Step) bool { return s.Name == body.From })
		if i < 0 {
			return &problem{
				code:    wire.CodeInvalid,
				message: refs.UnknownStep(body.From, stepNames(r.w.Workflow)).Error(),
			}
		}
		r.again[i] = true
	}
	var unknown []string
	for i, s := range r.w.Steps {
		t := r.w.States[i].Task
		switch {
		case slices.ContainsFunc(s.After, func(earlier uint32) bool { return r.again[earlier] }):
			r.again[i] = true
		case body.From != "":
		case t == nil:
			if body.Only == "changed" || r.w.Status != fsm.Status_SUCCESS {
				unknown = append(unknown, s.Name)
			}
		case body.Only == "changed":
			r.again[i] = r.hasChanged(t)
		default:
			r.again[i] = t.Failed()
			r.onlyFailed[i] = t.Failed() && t.Parts != nil
		}
	}
	if unknown == nil {
		return nil
	}
	text := "the step " + unknown[0] + " is no longer kept, so it cannot run again even if it needs to"
	if !slices.Contains(r.again, true) {
		return &problem{code: wire.CodeInvalid, message: text + "; start a new workflow"}
	}
	r.warn(text)
	return nil
}

// hasChanged reports whether the code of a task, or one of its variables, has changed since it ran.
func (r *rerun) hasChanged(t *fsm.Task) bool {
	release := r.newestRelease(t)
	now, _ := r.api.Catalog.SpecIn(t.Type, release)
	isNewer := func(v *fsm.EnvVariable) bool { return v.ChangedMs > t.CreatedMs }
	if now != nil && slices.ContainsFunc(r.rules.variablesOf(now), isNewer) {
		return true
	}
	if release == t.Release {
		return false
	}
	before, _ := r.api.Catalog.SpecIn(t.Type, t.Release)
	return before == nil || now == nil || before.Code == "" || before.Code != now.Code
}

// newestRelease returns the release on which a task would run now.
func (r *rerun) newestRelease(t *fsm.Task) string {
	if taskpacks.IsScript(t.Release) {
		if newer := r.api.newerScript(t); newer != "" {
			return newer
		}
		return t.Release
	}
	_, release, _ := r.api.Catalog.Spec(t.Type)
	return release
}

// command returns the command that runs the steps again, or the reason why that is not possible.
func (r *rerun) command() (*fsm.WorkflowRerun, *problem) {
	key := fsm.NewKeyRange(r.api.Now())
	command := &fsm.WorkflowRerun{Key: r.w.Key, Reruns: r.w.Reruns}
	var faults []workflow.Fault
	for i, s := range r.w.Steps {
		if !r.again[i] {
			continue
		}
		taskKey := key.At(uint32(i) + 1)
		step := &fsm.RerunStep{Step: uint32(i), Key: taskKey[:], OnlyFailed: r.onlyFailed[i]}
		p := r.checkStep(step)
		if p == nil {
			p = r.keepParts(step)
		}
		if p != nil && p.err != nil {
			return nil, p
		}
		if p != nil {
			for _, f := range p.asFaults() {
				faults = append(faults, workflow.Fault{Step: s.Name, Fault: f})
			}
			continue
		}
		if t := r.w.States[i].Task; taskpacks.IsScript(t.Release) && step.Release == t.Release && t.Failed() {
			r.warn("the step " + s.Name + " runs the same version of its script again; " +
				"if you have fixed the file, send it first: `pytasks workflow rerun --script FILE`")
		}
		command.Steps = append(command.Steps, step)
	}
	if faults != nil {
		refused := &problem{code: wire.CodeInvalid}
		refused.setStepFaults(faults)
		return nil, refused
	}
	return command, nil
}

// checkStep checks that a step can run again, and sets its release and its cache.
func (r *rerun) checkStep(step *fsm.RerunStep) *problem {
	refuse := func(text string) *problem { return &problem{code: wire.CodeInvalid, message: text} }
	i := step.Step
	t := r.w.States[i].Task
	if t == nil {
		return refuse("its task is no longer kept; start a new workflow")
	}
	for _, earlier := range r.w.Steps[i].After {
		if r.again[earlier] {
			continue
		}
		if kept, err := r.isKept(r.w.States[earlier].Task); err != nil {
			return &problem{err: err}
		} else if !kept {
			name := r.w.Steps[earlier].Name
			return refuse("the result of the step " + name + " is no longer kept; start a new workflow")
		}
	}
	var wanted []byte
	if taskpacks.IsScript(t.Release) {
		wanted = quoted(r.newestRelease(t))
	}
	spec, release, p := r.specOf(r.r.Context(), t.Type, wanted)
	if p != nil {
		return p
	}
	step.Release, step.Cache = release, r.cacheAgain(r.w.Steps[i], t, spec, release)
	if release == t.Release {
		return nil
	}
	if p := r.reserveArgs(t); p != nil {
		return p
	}
	defer r.releaseBody()
	args, p, err := r.argsOf(t)
	if err != nil {
		return &problem{err: err}
	}
	if p == nil {
		if err := spec.CheckOpen(args, refs.IsRef); err != nil {
			p = &problem{
				code:    wire.CodeInvalid,
				message: "its args do not fit the current release of its pack: " + err.Error(),
			}
		}
	}
	return p
}

// isKept reports whether the cluster has the result of a step. That of a step with parts is in its parts, which
// a purge deletes first.
func (r *rerun) isKept(step *fsm.Task) (bool, error) {
	if step.GetStatus() != fsm.Status_SUCCESS || step.Parts == nil || r.api.State == nil {
		return step != nil, nil
	}
	err := results.EachSucceeded(r.api.State, fsm.Key(step.Key), nil)
	if errors.Is(err, results.ErrPartsGone) {
		return false, nil
	}
	return err == nil, err
}

// cacheAgain returns the option cache of a step for the code that it runs now. t is its last task.
func (r *rerun) cacheAgain(s *fsm.Step, t *fsm.Task, spec *taskpacks.Spec, release string) *fsm.StepCache {
	before, _ := r.api.Catalog.SpecIn(t.Type, t.Release)
	if s.Cache == nil || before != nil && before.Cache != 0 && spec.Cache == 0 { // its author has removed it
		return nil
	}
	c := r.rules.cacheOf(spec, release, s.Cache.Options)
	c.Forced = s.Name == r.body.From
	return c
}

// keepParts makes sure that a rerun of the failed steps repeats no part that has succeeded. A step may also
// run again because one before it does. Its list of items may then change, so its parts are compared by their
// arguments. That proves nothing if the arguments refer to a result that changes.
func (r *rerun) keepParts(step *fsm.RerunStep) *problem {
	s, t := r.w.Steps[step.Step], r.w.States[step.Step].Task
	if r.body.From != "" || r.body.Only == "changed" || r.api.State == nil || t.Parts == nil && s.Reuse == nil {
		return nil
	}
	if condition, err := refs.ParseCondition(s.Condition); !step.OnlyFailed && (err != nil || condition.When != refs.OnSuccess) {
		return nil // it cleans up or reports after each run
	}
	canCompare := r.api.State.Level() >= fsm.Level3
	if !step.OnlyFailed && (!canCompare || r.argsChange(t)) {
		r.warn("all parts of the step " + s.Name + " run again, because their arguments may change")
		return nil
	}
	step.Reuse = canCompare
	for _, run := range append(slices.Clip(s.Reuse), t.Key) {
		switch err := results.EachSucceeded(r.api.State, fsm.Key(run), nil); {
		case errors.Is(err, results.ErrPartsGone):
			return &problem{code: wire.CodeInvalid, message: err.Error()}
		case err != nil:
			return &problem{err: err}
		}
	}
	return nil
}

// argsChange reports whether the args of a step with parts refer to a step that runs again.
func (r *rerun) argsChange(t *fsm.Task) bool {
	args, err := refs.Parse(t.Args)
	if err != nil || t.ArgsBlob != nil {
		return true
	}
	again := r.names()
	return slices.ContainsFunc(args.Steps(), func(name string) bool { return slices.Contains(again, name) })
}

// names returns the steps that run again.
func (r *rerun) names() (names []string) {
	for i, s := range r.w.Steps {
		if r.again[i] {
			names = append(names, s.Name)
		}
	}
	return names
}

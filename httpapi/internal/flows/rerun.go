package flows

import (
	"cmp"
	"errors"
	"net/http"
	"slices"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/fsm/results"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/wire"
	"pytasks/httpapi/workflow"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// maxReruns is how often a workflow can run again. The tasks of all its runs are kept until the
// workflow is deleted, because later runs may use the results of their parts.
const maxReruns = 1000

// rerunRequest has a name of its own, because errors about the body mention it.
type rerunRequest wire.RerunRequest

// rerunWorkflow is POST /workflows/:id/rerun. It gives new tasks to some steps of a finished
// workflow, and to all steps that wait for them. They run on the current release of their pack; for
// a script, that is the newest version that the owner of the workflow has run.
func (a *API) rerunWorkflow(c *rest.Call) (any, error) {
	var body rerunRequest
	if c.Request.ContentLength != 0 {
		if err := c.ReadStruct(&body); err != nil {
			return nil, err
		}
	}
	if body.From != "" && body.Only != "" || !slices.Contains([]string{"", "failed", "changed"}, body.Only) {
		return nil, problem.BadRequest(`Send {"from": STEP}, {"only": "failed"} or {"only": "changed"}.`)
	}
	// A node that is behind may miss the end of the workflow and the newest code, and may have parts that a
	// purge has deleted.
	w, err := a.finishedWorkflow(c, "cancel")
	if err != nil {
		return nil, err
	}
	id := fsm.Key(w.Key).String()
	if w.Reruns >= maxReruns {
		return nil, problem.Newf(wire.CodeInvalid,
			"This workflow was already run again %d times. Start a new one.", w.Reruns)
	}
	r := rerun{Call: c, flows: a, by: a.RulesOf(c).For(&c.Sender), w: w, body: body}
	if p := r.choose(); p != nil {
		return nil, p
	}
	command, p := r.command()
	switch {
	case p != nil:
		return nil, p
	case len(command.Steps) == 0:
		return sendRerun(c, id, w.Status, nil)
	}
	if _, err := a.Workflows.RerunWorkflow(c.WriteContext(), command); err != nil {
		return nil, failWorkflowWrite(err, id)
	}
	return sendRerun(c, id, fsm.Status_STARTED, r.names())
}

func sendRerun(c *rest.Call, id string, status fsm.Status, steps []string) (any, error) {
	b := jsonbuf.String(append(c.Buf[:0], `{"id":`...), id)
	b = jsonbuf.Text(b, "status", status.String())
	return c.JSON(http.StatusOK, c.AppendWarnings(append(jsonbuf.Strings(append(b, `,"steps":`...), steps), '}'))), nil
}

// rerun finds out which steps of a finished workflow run again, and how.
type rerun struct {
	*rest.Call
	flows *API
	by    *admit.Submitter
	w     *fsm.WorkflowState
	body  rerunRequest
	// again is true for each step that runs again.
	again []bool
	// onlyFailed is true for each step of which only the failed parts run again.
	onlyFailed []bool
}

// choose decides which steps run again, and sets again and onlyFailed.
func (r *rerun) choose() *problem.Problem {
	body := r.body
	r.again, r.onlyFailed = make([]bool, len(r.w.Steps)), make([]bool, len(r.w.Steps))
	if body.From != "" {
		i := slices.IndexFunc(r.w.Steps, func(s *fsm.Step) bool { return s.Name == body.From })
		if i < 0 {
			return problem.New(wire.CodeInvalid, refs.UnknownStep(body.From, tasks.StepNames(r.w.Workflow)).Error())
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
		return problem.New(wire.CodeInvalid, text+"; start a new workflow")
	}
	r.Warn(text)
	return nil
}

// hasChanged reports whether the code of a task, or one of its variables, has changed since it ran.
func (r *rerun) hasChanged(t *fsm.Task) bool {
	release := r.newestRelease(t)
	now, _ := r.flows.Catalog.SpecIn(t.Type, release)
	isNewer := func(v *fsm.EnvVariable) bool { return v.ChangedMs > t.CreatedMs }
	if now != nil && slices.ContainsFunc(r.flows.Rules.VariablesOf(now), isNewer) {
		return true
	}
	if release == t.Release {
		return false
	}
	before, _ := r.flows.Catalog.SpecIn(t.Type, t.Release)
	return before == nil || now == nil || before.Code == "" || before.Code != now.Code
}

// newestRelease returns the release on which a task would run now.
func (r *rerun) newestRelease(t *fsm.Task) string {
	if taskpacks.IsScript(t.Release) {
		return cmp.Or(r.flows.NewerScript(t), t.Release)
	}
	_, release, _ := r.flows.Catalog.Spec(t.Type)
	return release
}

// command returns the command that runs the steps again, or the reason why that is not possible.
func (r *rerun) command() (*fsm.WorkflowRerun, *problem.Problem) {
	key := fsm.NewKeyRange(r.Server.Now())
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
		if p != nil && p.Err != nil {
			return nil, p
		}
		if p != nil {
			for _, f := range p.AsFaults() {
				faults = append(faults, workflow.Fault{Step: s.Name, Fault: f})
			}
			continue
		}
		if t := r.w.States[i].Task; taskpacks.IsScript(t.Release) && step.Release == t.Release && t.Failed() {
			r.Warn("the step " + s.Name + " runs the same version of its script again; " +
				"if you have fixed the file, send it first: `pytasks workflow rerun --script FILE`")
		}
		command.Steps = append(command.Steps, step)
	}
	if faults != nil {
		refused := &problem.Problem{Code: wire.CodeInvalid}
		admit.SetStepFaults(refused, faults)
		return nil, refused
	}
	return command, nil
}

// checkStep checks that a step can run again, and sets its release and its cache.
func (r *rerun) checkStep(step *fsm.RerunStep) *problem.Problem {
	refuse := func(text string) *problem.Problem { return problem.New(wire.CodeInvalid, text) }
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
			return &problem.Problem{Err: err}
		} else if !kept {
			name := r.w.Steps[earlier].Name
			return refuse("the result of the step " + name + " is no longer kept; start a new workflow")
		}
	}
	var wanted []byte
	if taskpacks.IsScript(t.Release) {
		wanted = jsonbuf.Quoted(r.newestRelease(t))
	}
	spec, release, p := r.by.SpecOf(r.Request.Context(), t.Type, wanted)
	if p != nil {
		return p
	}
	step.Release, step.Cache = release, r.cacheAgain(r.w.Steps[i], t, spec, release)
	if release == t.Release {
		return nil
	}
	if p := tasks.ReserveArgs(r.Call, t); p != nil {
		return p
	}
	defer r.ReleaseBody()
	args, p, err := r.flows.ArgsOf(r.Call, t)
	if err != nil {
		return &problem.Problem{Err: err}
	}
	if p == nil {
		if !t.Tagged {
			args = rawjson.EscapeMembers(args)
		}
		if err := spec.CheckTagged(args, refs.IsRef); err != nil {
			p = problem.New(wire.CodeInvalid, "its args do not fit the current release of its pack: "+err.Error())
		}
	}
	return p
}

// isKept reports whether the cluster has the result of a step. That of a step with parts is in its parts, which
// a purge deletes first.
func (r *rerun) isKept(step *fsm.Task) (bool, error) {
	if step.GetStatus() != fsm.Status_SUCCESS || step.Parts == nil || r.flows.State == nil {
		return step != nil, nil
	}
	err := results.EachSucceeded(r.flows.State, fsm.Key(step.Key), nil)
	if errors.Is(err, results.ErrPartsGone) {
		return false, nil
	}
	return err == nil, err
}

// cacheAgain returns the option cache of a step for the code that it runs now. t is its last task.
func (r *rerun) cacheAgain(s *fsm.Step, t *fsm.Task, spec *taskpacks.Spec, release string) *fsm.StepCache {
	before, _ := r.flows.Catalog.SpecIn(t.Type, t.Release)
	if s.Cache == nil || before != nil && before.Cache != 0 && spec.Cache == 0 { // its author has removed it
		return nil
	}
	c := r.flows.Rules.CacheOf(spec, release, s.Cache.Options)
	c.Forced = s.Name == r.body.From
	return c
}

// keepParts makes sure that a rerun of the failed steps repeats no part that has succeeded. A step may also
// run again because one before it does. Its list of items may then change, so its parts are compared by their
// arguments. That proves nothing if the arguments refer to a result that changes.
func (r *rerun) keepParts(step *fsm.RerunStep) *problem.Problem {
	s, t := r.w.Steps[step.Step], r.w.States[step.Step].Task
	if r.body.From != "" || r.body.Only == "changed" || r.flows.State == nil || t.Parts == nil && s.Reuse == nil {
		return nil
	}
	if condition, err := refs.ParseCondition(s.Condition); !step.OnlyFailed && (err != nil || condition.When != refs.OnSuccess) {
		return nil // it cleans up or reports after each run
	}
	canCompare := r.flows.State.Level() >= fsm.Level3
	if !step.OnlyFailed && (!canCompare || r.argsChange(t)) {
		r.Warn("all parts of the step " + s.Name + " run again, because their arguments may change")
		return nil
	}
	step.Reuse = canCompare
	for _, run := range append(slices.Clip(s.Reuse), t.Key) {
		switch err := results.EachSucceeded(r.flows.State, fsm.Key(run), nil); {
		case errors.Is(err, results.ErrPartsGone):
			return problem.New(wire.CodeInvalid, err.Error())
		case err != nil:
			return &problem.Problem{Err: err}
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

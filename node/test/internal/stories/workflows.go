package stories

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"
)

// This file has the stories of workflows.

// item returns a reference to a value in the item of a part.
func item(path string) object { return object{"$item": path} }

// startWorkflow starts a workflow for the inputs of the story and returns its id. The inputs in
// Story.Failing fail until the given time.
func (p *player) startWorkflow(ctx context.Context, failUntil time.Time) (string, error) {
	s := p.story
	var items []workArgs
	for _, n := range s.Inputs {
		args := workArgs{N: n, Ms: n % 7 * 200} // the same for equal calls
		if slices.Contains(s.Failing, n) {
			args.Ms, args.FailUntil = 1500, failUntil.UnixMilli()
		}
		items = append(items, args)
	}
	steps := []object{
		{"name": firstStep, "type": workFunc, "each": items, "args": item("")},
		{"name": secondStep, "type": workFunc, "each": object{"$from": firstStep}, "args": object{"n": item("/value")}},
		{"name": sumStep, "type": sumFunc, "args": object{"parts": object{"$from": secondStep}}},
		{"name": alarmStep, "type": workFunc, "args": workArgs{}, "after": []string{sumStep}, "if": "failure"},
	}
	for _, step := range steps {
		step["tags"] = []string{s.Tag}
		if s.Cache && step["name"] != alarmStep {
			step["cache"] = true
		}
	}
	if s.Limit != nil {
		steps[0]["limit"] = s.Limit.option()
	}
	var started struct{ ID string }
	if err := p.submit(ctx, "/workflows", object{"steps": steps}, &started); err != nil {
		return "", err
	}
	p.publish("/workflows/" + started.ID)
	return started.ID, nil
}

// readWorkflow returns the current state of a workflow.
func (p *player) readWorkflow(ctx context.Context, id string) (*Workflow, error) {
	a, err := p.ask(ctx, get("/workflows/"+id+"?"+current))
	if err != nil {
		return nil, err
	}
	w := &Workflow{ID: id, Status: Gone}
	if a.status == http.StatusNotFound {
		return w, nil
	}
	return w, a.decode(w)
}

// awaitWorkflow waits until a workflow has ended, and records it as a run.
func (p *player) awaitWorkflow(ctx context.Context, id string, r Request) error {
	for {
		w, err := p.readWorkflow(ctx, id)
		if err != nil {
			return err
		}
		if w.Status == Gone || isFinal(w.Status) {
			return p.addRun(ctx, Run{Request: r, Workflow: w})
		}
		// The answer may be about the run before a rerun, so it only says when to look again.
		_, _ = p.try(ctx, get("/workflows/"+id+"?wait=10s&results=false"))
		if !pause(ctx, pollEvery/10) {
			return fmt.Errorf("workflow %s never ended: %+v", id, w.Steps)
		}
	}
}

// firstRun starts a workflow and waits until it has ended, and until its failing parts would succeed.
func (p *player) firstRun(ctx context.Context) (id string, err error) {
	failUntil := time.Now().Add(5 * time.Second)
	if id, err = p.startWorkflow(ctx, failUntil); err != nil {
		return "", err
	}
	if err = p.awaitWorkflow(ctx, id, Submit); len(p.story.Failing) > 0 {
		pause(ctx, time.Until(failUntil))
	}
	return id, err
}

// rerun runs steps of a workflow again, unless the cluster refuses that.
func (p *player) rerun(ctx context.Context, id string, r Request) error {
	body := object{"only": "failed"}
	if r == RerunSecond {
		body = object{"from": secondStep}
	}
	partsGone, err := p.hasLostParts(ctx)
	if err != nil {
		return err
	}
	a, err := p.ask(ctx, post("/workflows/"+id+"/rerun", body))
	if err != nil {
		return err
	}
	// An earlier try of the request may have started the run, even if this one is refused.
	if err := p.awaitWorkflow(ctx, id, r); err != nil {
		return err
	}
	run := &p.story.Runs[len(p.story.Runs)-1]
	if run.PartsGone = partsGone; !a.ok() && a.status != http.StatusConflict {
		run.Refused = a.code()
	}
	return nil
}

// hasLostParts reports whether the cluster has deleted a part of the first step that had succeeded in the
// first run.
func (p *player) hasLostParts(ctx context.Context) (bool, error) {
	tasks, err := p.list(ctx, p.filter())
	return slices.ContainsFunc(p.story.Runs[0].Tasks, func(t Task) bool {
		return t.Step == firstStep && t.Part != nil && t.Status == success && !Run{Tasks: tasks}.lists(t)
	}), err
}

// workflowInputs returns the inputs for a new workflow.
func (p *player) workflowInputs() []int {
	if p.story.Quiet {
		return p.newInputs(2 + p.rng.IntN(3))
	}
	return p.newInputs(2 + p.rng.IntN(12))
}

// runWorkflow runs a workflow, sometimes with a limit on its parts.
func (p *player) runWorkflow(ctx context.Context) error {
	if p.story.Inputs = p.workflowInputs(); p.rng.IntN(2) == 0 {
		p.story.Limit = &runningLimit
	}
	id, err := p.firstRun(ctx)
	if err != nil {
		return err
	}
	return p.conclude(ctx, id)
}

// repeatWorkflow runs two equal workflows with the cache. Other users run them, too.
func (p *player) repeatWorkflow(ctx context.Context) error {
	p.story.Inputs, p.story.Cache = p.sharedInputs(), true
	first, err := p.firstRun(ctx)
	if err != nil {
		return err
	}
	second, err := p.startWorkflow(ctx, time.Time{})
	if err != nil {
		return err
	}
	if err := p.awaitWorkflow(ctx, second, Repeat); err != nil {
		return err
	}
	return p.conclude(ctx, first, second)
}

// replaceWorkflow starts two equal workflows with the cache, so that the parts of the second wait for those of
// the first. Then it cancels and deletes the first one. The second must succeed all the same.
func (p *player) replaceWorkflow(ctx context.Context) error {
	p.story.Inputs, p.story.Cache = p.workflowInputs(), true
	other := p.load.newPlayer(p.user)
	other.story = p.load.addStory(p.user, "replaced workflow")
	other.story.Inputs, other.story.Cache = p.story.Inputs, true
	first, err := other.startWorkflow(ctx, time.Time{})
	if err != nil {
		return err
	}
	second, err := p.startWorkflow(ctx, time.Time{})
	if err != nil {
		return err
	}
	if _, err := p.ask(ctx, post("/workflows/"+first+"/cancel", nil)); err != nil { // it may have finished
		return err
	}
	if err := other.delete(ctx, other.filter(), []string{first}); err != nil {
		return err
	}
	if err := p.awaitWorkflow(ctx, second, Submit); err != nil {
		return err
	}
	return p.conclude(ctx, second)
}

// rerunWorkflow runs a workflow in which a part fails, and runs that part again. Sometimes it then asks
// for the second step once more.
func (p *player) rerunWorkflow(ctx context.Context) error {
	p.story.Inputs = p.workflowInputs()
	p.story.Failing = []int{p.story.Inputs[p.rng.IntN(len(p.story.Inputs))]}
	id, err := p.firstRun(ctx)
	if err != nil {
		return err
	}
	for _, r := range []Request{RerunFailed, RerunSecond}[:1+p.rng.IntN(2)] {
		if err := p.rerun(ctx, id, r); err != nil {
			return err
		}
	}
	return p.conclude(ctx, id)
}

// rerunLate runs the failed part or the second step of a workflow again, after newer results have begun to
// push the workflow out of the cluster.
func (p *player) rerunLate(ctx context.Context) error {
	p.story.Inputs = p.newInputs(p.cfg.MaxFinished / 10)
	r := RerunSecond
	if p.rng.IntN(2) == 0 {
		r, p.story.Failing = RerunFailed, p.story.Inputs[:1]
	}
	id, err := p.firstRun(ctx)
	if err != nil {
		return err
	}
	for range 10 {
		tasks, err := p.list(ctx, p.filter())
		if err != nil {
			return err
		}
		if len(tasks) < len(p.story.Runs[0].Tasks) {
			break
		}
		if err := p.submitTasks(ctx, p.newInputs(p.cfg.MaxFinished/10), 0, p.story.Tag+"-newer", nil); err != nil {
			return err
		}
		pause(ctx, pollEvery)
	}
	return p.rerun(ctx, id, r)
}

// cancelWorkflow cancels a workflow while it runs. None of its tasks may go on.
func (p *player) cancelWorkflow(ctx context.Context) error {
	p.story.Inputs, p.story.Limit, p.story.Cancelled = p.workflowInputs(), &runningLimit, true
	id, err := p.startWorkflow(ctx, time.Time{})
	if err != nil {
		return err
	}
	pause(ctx, time.Duration(p.rng.IntN(3000))*time.Millisecond)
	if _, err := p.ask(ctx, post("/workflows/"+id+"/cancel", nil)); err != nil { // it may have finished
		return err
	}
	if p.rng.IntN(2) == 0 { // at once, while the cluster may still be cancelling parts
		return p.delete(ctx, p.filter(), []string{id})
	}
	if err := p.waitTasks(ctx, p.filter()); err != nil {
		return err
	}
	return p.awaitWorkflow(ctx, id, Submit)
}

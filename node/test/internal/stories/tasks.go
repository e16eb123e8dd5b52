package stories

import (
	"context"
	"fmt"
	"net/http"
	"time"
)

// This file has the stories of tasks without a workflow.

// object is a JSON object in a request.
type object = map[string]any

// All users have the same limit keys.
var (
	runningLimit = Limit{Key: "slots", Running: 2}
	rateKey      = "pace"
)

// option returns the limit as the API takes it.
func (l *Limit) option() object {
	option := object{"key": l.Key}
	if l.Running > 0 {
		option["running"] = l.Running
	}
	if l.Starts > 0 {
		option["rate"] = fmt.Sprintf("%d/%ds", l.Starts, l.Period/time.Second)
	}
	return option
}

// newTask returns a task with a tag and further options.
func newTask(args workArgs, tag string, options object) object {
	task := object{"type": workFunc, "args": args, "tags": []string{tag}}
	for name, value := range options {
		task[name] = value
	}
	return task
}

// submitTasks submits a task for each input.
func (p *player) submitTasks(ctx context.Context, inputs []int, ms int, tag string, options object) error {
	var tasks []object
	for _, n := range inputs {
		tasks = append(tasks, newTask(workArgs{N: n, Ms: ms}, tag, options))
	}
	var queued struct{ IDs []string }
	if err := p.submit(ctx, "/tasks/batch", object{"tasks": tasks}, &queued); err != nil {
		return err
	}
	if len(queued.IDs) != len(inputs) {
		return fmt.Errorf("got %d ids for %d tasks", len(queued.IDs), len(inputs))
	}
	p.publish("/task/" + queued.IDs[0])
	return nil
}

// runTasks runs a task for each input of the story, and records how they end.
func (p *player) runTasks(ctx context.Context, r Request, ms int, options object) error {
	if err := p.submitTasks(ctx, p.story.Inputs, ms, p.story.Tag, options); err != nil {
		return err
	}
	if err := p.waitTasks(ctx, p.filter()); err != nil {
		return err
	}
	return p.addRun(ctx, Run{Request: r})
}

// repeatTasks makes the same calls twice, with the cache. Other users make these calls, too.
func (p *player) repeatTasks(ctx context.Context) error {
	p.story.Inputs, p.story.Cache = p.sharedInputs(), true
	for _, r := range []Request{Submit, Repeat} {
		if err := p.runTasks(ctx, r, 0, object{"cache": true, "cpu": 0.5}); err != nil {
			return err
		}
	}
	return p.conclude(ctx)
}

// limitRunning runs more tasks than may run at once.
func (p *player) limitRunning(ctx context.Context) error {
	return p.runLimited(ctx, &runningLimit, 500+p.rng.IntN(1500))
}

// limitRate runs more tasks than may start in two periods.
func (p *player) limitRate(ctx context.Context) error {
	period := max(time.Second, (p.cfg.Duration / 120).Truncate(time.Second))
	return p.runLimited(ctx, &Limit{Key: rateKey, Starts: 2, Period: period}, 0)
}

func (p *player) runLimited(ctx context.Context, limit *Limit, ms int) error {
	p.story.Inputs, p.story.Limit = p.newInputs(6), limit
	if err := p.runTasks(ctx, Submit, ms, object{"limit": limit.option(), "cpu": 0.25}); err != nil {
		return err
	}
	return p.conclude(ctx)
}

// flood runs many short tasks. One of the webhooks refuses the events of half of the floods.
func (p *player) flood(ctx context.Context) error {
	return p.runFlood(ctx, p.cfg.MaxFinished/3+p.rng.IntN(p.cfg.MaxFinished/2), p.rng.IntN(2) == 0)
}

func (p *player) runFlood(ctx context.Context, count int, isRefused bool) error {
	p.story.Inputs, p.story.Flood = p.newInputs(count), true
	tags := []string{p.story.Tag, floodTag}
	if isRefused {
		tags = append(tags, refusedTag)
	}
	return p.runTasks(ctx, Submit, 0, object{"tags": tags})
}

// daily returns the option for tasks of which one a day may start.
func daily(key string) object { return object{"key": key, "rate": "1/d"} }

// passHeldCall makes a call with the cache while a limit holds an equal call for a day.
func (p *player) passHeldCall(ctx context.Context) error {
	inputs, heldTag := p.newInputs(2), p.story.Tag+"-held"
	p.story.Inputs, p.story.Cache = inputs[1:], true
	if err := p.submitTasks(ctx, inputs, 0, heldTag, object{"cache": true, "limit": daily("daily")}); err != nil {
		return err
	}
	if err := p.runTasks(ctx, Submit, 0, object{"cache": true}); err != nil {
		return err
	}
	return p.changeAll(ctx, "cancel", "tag="+heldTag)
}

// queueManyNeeds queues tasks that no node can run, each with other needs, until it has a thousand or the
// cluster refuses more. It cancels them after the quiet user has run tasks with yet other needs.
func (p *player) queueManyNeeds(ctx context.Context) error {
	const batches, size = 10, 100
	for batch := range batches {
		var tasks []object
		for i, n := range p.newInputs(size) {
			needs := object{"gpu": 1, "memory": (100 + batch*size + i) << 20}
			tasks = append(tasks, newTask(workArgs{N: n}, p.story.Tag, needs))
		}
		r := post("/tasks/batch", object{"tasks": tasks})
		r.key = fmt.Sprint(p.story.Tag, "-", batch)
		a, err := p.ask(ctx, r)
		if err != nil {
			return err
		}
		if a.status == http.StatusTooManyRequests || a.status == http.StatusRequestEntityTooLarge {
			break
		}
		if !a.ok() {
			return a.unexpected()
		}
	}
	p.load.newPlayer(quietUser).play(ctx, plot{"cached tasks", (*player).repeatTasks})
	return p.changeAll(ctx, "cancel", p.filter())
}

// hoard takes all that one user can take, and keeps it until the end of the workload: the limit keys that
// the others use, and more results than the cluster keeps, in a workflow that cannot finish.
func (p *player) hoard(ctx context.Context) error {
	tag := p.story.Tag
	if err := p.submitTasks(ctx, p.newInputs(2), 0, tag, object{"limit": daily(rateKey)}); err != nil {
		return err
	}
	endless := int((p.cfg.Duration + 2*p.cfg.Patience).Milliseconds())
	slots := Limit{Key: runningLimit.Key, Running: runningLimit.Running + 1} // only equal limits are shared
	options := object{"limit": slots.option(), "cpu": 0.25}
	if err := p.submitTasks(ctx, p.newInputs(slots.Running), endless, tag, options); err != nil {
		return err
	}
	return p.submit(ctx, "/workflows", object{"steps": []object{
		{"name": "many", "type": workFunc, "each": p.newInputs(p.cfg.MaxFinished + 20), "args": object{"n": item("")}},
		{
			"name": "never", "type": workFunc, "args": workArgs{N: p.newInputs(1)[0]}, "after": []string{"many"},
			"where": object{"zone": "none"},
		},
	}}, nil)
}

package history

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"pytasks/taskpacks"
)

// This file has the tasks that outlast faults, and the checks of their leases and checkpoints.

const (
	stepsFunc = "chaos.main.steps"
	// maxDefaultLease is the longest lease of a task without lost_after.
	maxDefaultLease = 10 * time.Minute
)

type stepsArgs struct {
	N     int `json:"n"`
	Ms    int `json:"ms"`
	Steps int `json:"steps" default:"10"`
}

// steps saves a checkpoint after each step, and moves when its node is stopping.
func (c chaos) steps(ctx context.Context, in stepsArgs) (int, error) {
	return c.run(ctx, in.N, func(attempt int) error {
		call, _ := taskpacks.CallFrom(ctx)
		for step := savedStep(call) + 1; step <= in.Steps; step++ {
			if pause(ctx, time.Duration(in.Ms/in.Steps)*time.Millisecond); ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if err := call.Save(fmt.Append(nil, step)); err != nil {
				return err
			}
			err := c.journal.Write(Entry{
				At: time.Now().UnixNano(), Task: call.ID, Attempt: attempt, Node: call.Node, N: in.N, End: EndStep, Step: step,
			})
			if err != nil {
				return err
			}
			select {
			case <-call.Stopping:
				return taskpacks.ErrMove
			default:
			}
		}
		return nil
	})
}

// savedStep returns the step from which an attempt continues, or -1 if its checkpoint is damaged.
func savedStep(call taskpacks.Call) (step int) {
	if call.Saved != nil && json.Unmarshal(call.Saved, &step) != nil {
		return -1
	}
	return step
}

// randomLongTask returns task n, which takes longer than the shortest lease.
func randomLongTask(rng *rand.Rand, name string, n int) (Task, taskBody) {
	t := Task{
		N: n, Func: []string{workFunc, stepsFunc}[rng.IntN(2)], Ms: 20_000 + rng.IntN(60_000),
		LostAfter: []int{0, 0, 40, 300}[rng.IntN(4)],
	}
	return t, taskBody{
		Type: t.Func, Tags: []string{taskTag(name, n)}, Args: map[string]int{"n": n, "ms": t.Ms}, LostAfter: t.LostAfter,
	}
}

// longLease returns how long the lease of the task's attempts may become, 0 if it stays the shortest.
func (t *task) longLease() time.Duration {
	switch {
	case t.request == nil || t.request.LostAfter == 0 && t.request.Ms < 15_000:
		return 0
	case t.request.LostAfter > 0:
		return time.Duration(t.request.LostAfter) * time.Second
	}
	return maxDefaultLease
}

// checkLeases finds attempts that were given up long before their lost_after, although their process lived.
// The history does not show when a node lost contact, only that this was not long before it started the attempt.
func checkLeases(v *view, _ Options) (bad []string) {
	for _, id := range v.ids {
		t := v.tasks[id]
		last := t.last()
		if last == nil || t.request == nil || t.request.LostAfter == 0 {
			continue
		}
		for _, r := range t.runs {
			lost := slices.ContainsFunc(last.Past, func(p Past) bool {
				return p.Attempt == r.Attempt && (p.Reason == reasonLost || p.Reason == "cut_off")
			})
			early := r.At + int64(t.longLease()/2)
			died := slices.ContainsFunc(v.down[r.Node], func(at int64) bool {
				return at >= r.At && at <= r.ended+int64(time.Minute) // a node stops its tasks before it exits
			})
			if lost && r.outcome == EndStopped && r.ended < early && !died {
				bad = append(bad, fmt.Sprintf("task %s has a lease of %v, but lost %v", id, t.longLease(), r))
			}
		}
	}
	return bad
}

// checkCheckpoints finds attempts that did not start from the last acknowledged checkpoint. The one after it
// is allowed too, because its answer may have been lost.
func checkCheckpoints(v *view, _ Options) (bad []string) {
	for _, id := range v.ids {
		runs := slices.SortedFunc(slices.Values(v.tasks[id].runs), func(a, b *run) int { return a.Attempt - b.Attempt })
		saved := 0
		for _, r := range runs {
			if r.Step != saved && r.Step != saved+1 {
				bad = append(bad, fmt.Sprintf("task %s had saved step %d, but continued from %d: %v", id, saved, r.Step, r))
			}
			saved = max(r.Step, r.saved)
		}
	}
	return bad
}

package scheduler

import (
	"math"
	"math/rand/v2"
	"time"

	"pytasks/fsm"
)

// endedWork is a number of equal attempts that a log entry ends on a node.
type endedWork struct {
	node uint32
	fsm.Work
	runs
}

// readFinishes returns the attempts that the requests end, and records how long they took.
func (t *term) readFinishes(rs []*request) (ended []endedWork) {
	for _, r := range rs {
		for _, c := range r.cmds {
			f := c.GetFinish()
			if len(f.GetKey()) != len(fsm.Key{}) || f.RunUs <= 0 {
				continue
			}
			task, _ := t.state.TaskByKey(fsm.Key(f.Key)) // Apply reports a damaged record
			if task.GetStatus() != fsm.Status_STARTED || task.Attempt != f.Attempt {
				continue
			}
			node, needs := task.NodeBoot.GetNode(), task.Resources
			work := fsm.Work{Type: task.Type, Needs: needs.Needs(), Group: needs.GroupFor(task.Type, task.Release)}
			if n := len(ended); n == 0 || ended[n-1].node != node || ended[n-1].Work != work {
				ended = append(ended, endedWork{node: node, Work: work})
			}
			ended[len(ended)-1].add(time.Duration(f.RunUs) * time.Microsecond)
		}
	}
	for _, e := range ended {
		t.durations.recordRuns(e.Type, e.runs)
	}
	return ended
}

// replace lets the entry that ends short tasks also assign those that wait at the node in their place. That saves
// every second entry. The CPUs themselves are free only when the state says so.
func (a *assigner) replace(ended []endedWork) {
	for _, e := range ended {
		if e.Group.Size > 0 || a.paceOf(e.Type).ahead == 0 {
			continue
		}
		for _, w := range a.workers {
			if w.Number == e.node && w.Used.CPU > w.total().CPU {
				w.Used.CPU = max(w.total().CPU, w.Used.CPU-e.Needs.Times(e.count).CPU)
			}
		}
	}
}

// prepareFinish sets the delay before a failed attempt is retried.
func (t *term) prepareFinish(f *fsm.Finish) {
	if len(f.Key) != len(fsm.Key{}) {
		return
	}
	key := fsm.Key(f.Key)
	if f.Error == nil || f.Permanent || f.Again != nil {
		return
	}
	if f.RetryAfterMs > 0 {
		f.RetryInMs = f.RetryAfterMs
		return
	}
	policyFor := func(r *fsm.Retry) *fsm.Retry {
		if r == nil && f.WantsRetry {
			return fsm.NewRetry(0) // only its delays count
		}
		return r
	}
	task, err := t.state.TaskByKey(key)
	switch {
	case err != nil:
		t.log.Warn("could not read the retry policy of a task", "task", key, "err", err)
	case task != nil:
		f.RetryInMs = backoff(policyFor(task.Retry), task.Failures+1, rand.Float64())
	default: // the node that ran the task is ahead: this one has not applied the Submit yet
		f.RetryInMs = backoff(policyFor(t.flight.retryOf(key)), 1, rand.Float64())
	}
}

// backoff returns the delay before the n-th retry in ms: initial * factor^(n-1), at most max,
// varied by jitter. random is between 0 and 1.
func backoff(r *fsm.Retry, n uint32, random float64) int64 {
	if r == nil {
		return 0
	}
	ms := float64(r.InitialMs) * math.Pow(max(1, r.Factor), float64(n-1))
	if r.MaxMs > 0 {
		ms = min(ms, float64(r.MaxMs))
	}
	ms *= 1 + r.Jitter*(2*random-1)
	return int64(max(0, min(ms, float64(math.MaxInt64/4))))
}

package scheduler

import (
	"fmt"
	"time"

	"pytasks/fsm"
)

// explainDelayed explains a task that waits for other tasks or for a time.
func (t *term) explainDelayed(task *fsm.Task) *fsm.Explanation {
	if e := t.state.ExplainAfter(task); e != nil {
		return e
	}
	left := formatDuration(time.Duration(max(0, task.DueMs+task.ClockOffsetMs-t.clock.now())) * time.Millisecond)
	past := task.PastAttempts
	switch {
	case task.Status != fsm.Status_RETRY:
		return &fsm.Explanation{Reason: "starts in " + left}
	case len(past) > 0 && past[len(past)-1].Reason == fsm.ReasonAgain:
		return &fsm.Explanation{Reason: "runs again in " + left}
	}
	return &fsm.Explanation{Reason: fmt.Sprintf("attempt %d failed; the next one starts in %s", task.Attempts(), left)}
}

// explainEqual explains a task that waits for the result of an equal one.
func (t *term) explainEqual(task *fsm.Task) *fsm.Explanation {
	equal, _ := t.state.EqualTask(task) // without it, the explanation is only less exact
	if equal == nil || equal.Status == fsm.Status_STARTED {
		return &fsm.Explanation{Reason: "an equal task is running; this one gets its result"}
	}
	e := t.explainWait(equal)
	e.Reason = "gets the result of the equal task " + equal.ID() + ", which waits: " + e.Reason
	return e
}

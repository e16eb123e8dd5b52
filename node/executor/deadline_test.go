package executor

import (
	"testing"
	"time"

	"pytasks/fsm"
)

// A deadline that is further away than the longest time.Duration does not end an attempt.
func TestFarDeadline(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		task := newTask(1, "blocks", 1)
		task.TimeoutMs, task.Deadline = 10, &fsm.Moment{TimerMs: time.Now().AddDate(400, 0, 0).UnixMilli()}
		h.assign(task)
		time.Sleep(10 * time.Millisecond)
		h.wantReports(1, 0)
		if f := h.finished[0]; f.Reason != fsm.ReasonTimeout {
			t.Errorf("reported %v, want a timeout", f)
		}
	})
}

package executor

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
)

func newProgram(number byte, code string, reason string) *fsm.Task {
	task := newTask(number, code, 1)
	task.Program, task.Reason = true, reason
	return task
}

// TestCancelledPrograms: one that runs is reported only when its code has returned, and one that waits never starts.
func TestCancelledPrograms(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newProgram(1, "stops slowly", ""), newProgram(2, "blocks", ""))
		h.assign(newProgram(1, "stops slowly", fsm.ReasonCancelled), newProgram(2, "blocks", fsm.ReasonCancelled))
		h.wantRequeued(map[byte]string{2: fsm.ReasonNotStarted})
		time.Sleep(slowStop)
		h.wantReports(0, 2)
		h.wantRequeued(map[byte]string{1: fsm.ReasonCancelled, 2: fsm.ReasonNotStarted})
	})
}

// TestCancelledProgramSavesSlowly: a large folder takes longer to reach a majority than other code may take to stop.
func TestCancelledProgramSavesSlowly(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.cfg.Checkpoint = func(ctx context.Context, _ *fsm.Checkpoint) error {
			loops.Sleep(ctx, 2*saveGrace)
			return ctx.Err()
		}
		h.assign(newProgram(1, "blocks", ""))
		saved, call := make(chan error), h.callOf("b")
		go func() { saved <- call.Save([]byte("1")) }()
		synctest.Wait()
		h.assign(newProgram(1, "blocks", fsm.ReasonCancelled))
		if err := <-saved; err != nil {
			t.Errorf("Save = %v, want nil", err)
		}
	})
}

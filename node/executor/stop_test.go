package executor

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// TestRequeueStuck: attempts are requeued if no slot has become free for a while.
func TestRequeueStuck(t *testing.T) {
	testExecutor(t, 2, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1))
		time.Sleep(stuckAfter)
		h.requeueStuck() // one slot is still free
		h.assign(newTask(2, "blocks", 1), newTask(3, "blocks", 1), newTask(4, "blocks", 1))
		time.Sleep(stuckAfter - time.Millisecond)
		h.requeueStuck()
		h.wantReports(0, 0)
		time.Sleep(time.Millisecond)
		h.requeueStuck()
		h.requeueStuck()
		h.wantReports(0, 2)
		h.wantRequeued(map[byte]string{3: fsm.ReasonNotStarted, 4: fsm.ReasonNotStarted})
		for _, i := range []byte{3, 4} {
			h.setStatus(newTask(i, "blocks", 1), fsm.Status_PENDING)
		}
		h.wantHeld(2, 2)
		h.unblock()
		h.wantReports(2, 2)
	})
}

// TestRequeuedTaskReturns: the next attempt of a requeued task may be assigned to the same node,
// even before its state shows that the first one ended.
func TestRequeuedTaskReturns(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1), newTask(2, "blocks", 1))
		time.Sleep(stuckAfter)
		h.requeueStuck()
		h.wantReports(0, 1)
		h.notify(99, newTask(2, "blocks", 2))
		h.setStatus(newTask(2, "blocks", 1), fsm.Status_PENDING)
		h.wantHeld(1, 2)
		h.unblock()
		h.wantReports(2, 1)
		for _, f := range h.finished {
			if want := uint32(f.Key[15]); f.Attempt != want {
				t.Errorf("task %d: attempt %d finished, want %d", f.Key[15], f.Attempt, want)
			}
		}
	})
}

// TestAbandon: all attempts are stopped and requeued. After that, the node takes new ones.
func TestAbandon(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1), newTask(2, "blocks", 1))
		h.Abandon()
		h.wantReports(0, 2)
		h.wantRequeued(map[byte]string{1: fsm.ReasonCutOff, 2: fsm.ReasonNotStarted})
		if got := h.cancelCause("b"); !errors.Is(got, context.Canceled) {
			t.Errorf("the code was cancelled with %v, want %v", got, context.Canceled)
		}
		h.Abandon() // does nothing the second time
		h.wantReports(0, 2)
		h.Register(testBoot)
		h.assign(newTask(3, "echo", 1))
		h.wantReports(1, 2)
	})
}

// TestDrain: waiting attempts are requeued at once. Running ones may finish in the time given, then
// they are stopped and requeued.
func TestDrain(t *testing.T) {
	testExecutor(t, 2, func(t *testing.T, h *harness) {
		short := newTask(1, "blocks", 1)
		short.TimeoutMs = 1000 // finishes by its timeout
		long, waiting := newTask(2, "blocks", 1), newTask(3, "echo", 1)
		h.assign(short, long, waiting)
		h.reportErr = h.applyReports(short, long, waiting)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		start := time.Now()
		drained := make(chan struct{})
		go func() {
			h.Drain(ctx)
			close(drained)
		}()
		h.wantReports(0, 1)
		h.wantRequeued(map[byte]string{3: fsm.ReasonNotStarted})
		<-drained
		if took := time.Since(start); took != 5*time.Second {
			t.Errorf("Drain took %s, want 5s", took)
		}
		h.wantReports(1, 2)
		h.wantRequeued(map[byte]string{2: fsm.ReasonDrain, 3: fsm.ReasonNotStarted})
		if got := h.cancelCause("c"); !errors.Is(got, context.Canceled) {
			t.Errorf("the long task was cancelled with %v, want %v", got, context.Canceled)
		}
		h.wantHeld(0, 0)
	})
}

// applyReports returns a function for reportErr that applies the end of each reported task to the
// state.
func (h *harness) applyReports(tasks ...*fsm.Task) func(context.Context) error {
	applied := map[byte]bool{}
	return func(context.Context) error {
		reported := map[byte]bool{}
		h.locked(func() {
			for _, f := range h.finished {
				reported[f.Key[15]] = true
			}
			for _, r := range h.requeued {
				reported[r.Key[15]] = true
			}
			for number := range applied {
				delete(reported, number)
			}
			for number := range reported {
				applied[number] = true
			}
		})
		for _, task := range tasks {
			if reported[task.Key[15]] {
				h.setStatus(task, fsm.Status_PENDING)
			}
		}
		return nil
	}
}

// TestDrainReturnsWhenIdle: Drain returns as soon as no attempts are left.
func TestDrainReturnsWhenIdle(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		start := time.Now()
		h.Drain(t.Context())
		task := newTask(1, "blocks", 1)
		h.assign(task)
		time.AfterFunc(time.Second, h.unblock)
		h.reportErr = h.applyReports(task)
		h.Drain(t.Context())
		if took := time.Since(start); took != time.Second {
			t.Errorf("Drain took %s, want 1s, as long as the task", took)
		}
		h.wantReports(1, 0)
	})
}

// TestNothingStartsAfterLeave: the node has declared itself down by then, so other nodes run its tasks.
func TestNothingStartsAfterLeave(t *testing.T) {
	testExecutor(t, 2, func(t *testing.T, h *harness) {
		h.Leave(t.Context())
		h.assign(newTask(1, "echo", 1))
		h.notify(100, newTask(2, "echo", 1))
		h.wantReports(0, 2)
		h.wantRequeued(map[byte]string{1: fsm.ReasonNotStarted, 2: fsm.ReasonNotStarted})
	})
}

// TestDrainWithoutLeader: Drain gives up when no leader accepts the reports.
func TestDrainWithoutLeader(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.reportErr = func(ctx context.Context) error {
			<-ctx.Done()
			return fsm.ErrNoLeader
		}
		h.assign(newTask(1, "blocks", 1), newTask(2, "blocks", 1))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		h.Drain(ctx)
		if took := time.Since(start); took > time.Second+drainGrace {
			t.Errorf("Drain took %s, want at most %s", took, time.Second+drainGrace)
		}
		if got := h.cancelCause("b"); !errors.Is(got, context.Canceled) {
			t.Errorf("the code was cancelled with %v, want %v", got, context.Canceled)
		}
		h.wantReports(0, 2)
	})
}

// TestClose: Close cancels code and reports, does not wait forever for code that ignores this, and
// nothing starts afterwards.
func TestClose(t *testing.T) {
	testExecutor(t, 2, func(t *testing.T, h *harness) {
		h.reportErr = func(ctx context.Context) error {
			<-ctx.Done()
			return context.Cause(ctx)
		}
		h.assign(newTask(1, "echo", 1)) // its report hangs
		h.assign(newTask(2, "blocks", 1), newTask(3, "never stops", 1), newTask(4, "blocks", 1))
		start := time.Now()
		if h.Close(2 * time.Second) {
			t.Error("Close = true, want false because one task still runs")
		}
		if took := time.Since(start); took != 2*time.Second {
			t.Errorf("Close took %s, want 2s", took)
		}
		if got := h.cancelCause("c"); !errors.Is(got, context.Canceled) {
			t.Errorf("the code was cancelled with %v, want %v", got, context.Canceled)
		}
		h.assign(newTask(5, "echo", 1))
		synctest.Wait()
		if got := h.started.Load(); got != 3 {
			t.Errorf("%d attempts were started, want 3, none of them after Close", got)
		}
		h.wantReports(1, 0)
	})
}

// TestRequeueAfterCodeStopped: an attempt that was told to stop is requeued only when its code has
// returned. If the code does not stop, Drain returns the task's id and the attempt is not requeued.
func TestRequeueAfterCodeStopped(t *testing.T) {
	drainNow := func(h *harness) []string {
		ctx, cancel := context.WithCancel(h.t.Context())
		cancel()
		return h.Drain(ctx)
	}
	for reason, stop := range map[string]func(*harness){
		fsm.ReasonCutOff: func(h *harness) { h.Abandon() },
		fsm.ReasonDrain:  func(h *harness) { go drainNow(h) },
	} {
		t.Run(reason, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				h.assign(newTask(1, "stops slowly", 1))
				stop(h)
				time.Sleep(slowStop - time.Millisecond)
				h.wantReports(0, 0)
				h.wantHeld(1, 1)
				time.Sleep(time.Millisecond)
				h.wantReports(0, 1)
				h.wantRequeued(map[byte]string{1: reason})
				time.Sleep(time.Minute) // Drain returns
			})
		})
	}
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "never stops", 1))
		if got := drainNow(h); len(got) != 1 || got[0] != "b" {
			t.Errorf("Drain = %v, want b, which still runs", got)
		}
		h.wantReports(0, 0)
		h.unblock()
		h.wantReports(1, 0) // the result counts, because the code finished after all
	})
}

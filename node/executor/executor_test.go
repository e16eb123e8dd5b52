package executor

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

func TestSlots(t *testing.T) {
	testExecutor(t, 3, func(t *testing.T, h *harness) {
		for i := range byte(10) {
			h.assign(newTask(i, "blocks", 1))
		}
		if busy, waiting, _ := h.Usage(); busy != 3 || waiting != 7 {
			t.Errorf("%d attempts run and %d wait, want 3 and 7", busy, waiting)
		}
		h.unblock()
		h.wantReports(10, 0)
		if got := h.maxRunning.Load(); got != 3 {
			t.Errorf("up to %d attempts ran at once, want 3", got)
		}
	})
}

// TestFailuresInARow checks that a node gives back the waiting tasks of a type that keeps failing, but not each time.
func TestFailuresInARow(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		batch := func(first byte) {
			tasks := []*fsm.Task{}
			for i := range byte(10) {
				tasks = append(tasks, newTask(first+i, "fails", 1))
			}
			h.assign(append(tasks, newTask(first+10, "echo", 1))...)
		}
		batch(0)
		h.wantReports(3+1, 7)
		time.Sleep(time.Second)
		batch(20)
		h.wantReports(3+1+11, 7)
	})
}

func TestOutcomes(t *testing.T) {
	for code, want := range map[string]struct {
		result, reason, errorType, message, traceback string
		permanent                                     bool
		retryAfter                                    int64
	}{
		"echo":              {result: `{"x":1}`},
		"fails":             {reason: fsm.ReasonError, errorType: "Error", message: "no no no"},
		"fails permanently": {reason: fsm.ReasonError, errorType: "Error", message: "never", permanent: true},
		"panics": {
			reason: fsm.ReasonPanic, errorType: "PanicError", message: "panic: oops", traceback: "harness_test.go",
		},
		"asks for a retry":      {reason: fsm.ReasonError, message: "busy", retryAfter: 60_000},
		"needs too much memory": {reason: fsm.ReasonMemory, message: "too much"},

		"large":   {reason: fsm.ReasonError, message: "larger than 1048576 bytes", permanent: true},
		"unknown": {reason: fsm.ReasonError, message: "no func p.unknown", permanent: true},
	} {
		t.Run(code, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				h.assign(newTask(4, code, 2))
				h.wantReports(1, 0)
				f := h.finished[0]
				if f.Key[15] != 4 || f.Attempt != 2 || f.RunUs < 1 || string(f.Result) != want.result {
					t.Errorf("reported %v, want attempt 2 of task 4 with result %q", f, want.result)
				}
				if (f.Error != nil) != (want.reason != "") {
					t.Fatalf("reported the error %v, want an error: %v", f.Error, want.reason != "")
				}
				if f.Error == nil {
					return
				}
				if f.Reason != want.reason || f.Permanent != want.permanent ||
					!strings.Contains(f.Error.Message, want.message) || !strings.Contains(f.Error.Traceback, want.traceback) {
					t.Errorf("reported %v, want %+v", f, want)
				}
				if want.errorType != "" && f.Error.Type != want.errorType {
					t.Errorf("reported an error of type %q, want %q", f.Error.Type, want.errorType)
				}
				if f.WantsRetry != (want.retryAfter > 0) || f.RetryAfterMs != want.retryAfter {
					t.Errorf("reported a retry after %d ms, want %d", f.RetryAfterMs, want.retryAfter)
				}
				if len(f.Error.Message) > maxErrorMessage+len("...") {
					t.Errorf("the error message has %d bytes, want at most %d", len(f.Error.Message), maxErrorMessage)
				}
			})
		})
	}
}

// TestCall checks that a task's code can see the task's id, the attempt and the node.
func TestCall(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(2, "echo", 5))
		h.wantReports(1, 0)
		if len(h.calls) != 1 {
			t.Fatalf("the code was called %d times, want once", len(h.calls))
		}
		describe := func(c taskpacks.Call) string { return fmt.Sprint(c.ID, c.Attempt, c.Node) }
		if got, want := describe(h.calls[0]), describe(taskpacks.Call{ID: "c", Attempt: 5, Node: "n"}); got != want {
			t.Errorf("the code saw the call %s, want %s", got, want)
		}
	})
}

func TestTimeout(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		start := time.Now()
		task := newTask(1, "blocks", 1)
		task.TimeoutMs = 1500
		h.assign(task)
		time.Sleep(1499 * time.Millisecond)
		h.wantReports(0, 0)
		time.Sleep(time.Millisecond)
		h.wantReports(1, 0)
		f := h.finished[0]
		if f.Reason != fsm.ReasonTimeout || f.Error.Type != "Timeout" || !strings.Contains(f.Error.Message, "1.5s") ||
			f.Permanent || f.RunUs != time.Since(start).Microseconds() {
			t.Errorf("reported %v, want a timeout after 1.5s", f)
		}
		h.setStatus(task, fsm.Status_RETRY)
		h.wantHeld(0, 0)
	})
}

// TestDeadline: an attempt is stopped at the deadline of its task, even if its timeout is later. If it
// is still waiting for a slot then, it never runs.
func TestDeadline(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		cut, late := newTask(1, "blocks", 3), newTask(2, "blocks", 1)
		cut.TimeoutMs, cut.Deadline = 1500, &fsm.Moment{TimerMs: time.Now().UnixMilli() + 1000}
		late.Deadline = cut.Deadline
		h.assign(cut, late)
		time.Sleep(999 * time.Millisecond)
		h.wantReports(0, 0)
		time.Sleep(time.Millisecond)
		h.wantReports(2, 0)
		for i, f := range h.finished {
			if f.Reason != fsm.ReasonDeadline || !f.Permanent || f.Error.Type != fsm.DeadlineError {
				t.Errorf("report %d is %v, want a missed deadline", i, f)
			}
		}
		if got := h.started.Load(); got != 1 {
			t.Errorf("%d attempts ran, want only the one that had time left", got)
		}
		early := newTask(3, "blocks", 1) // its own timeout comes first
		early.TimeoutMs, early.Deadline = 10, &fsm.Moment{TimerMs: time.Now().UnixMilli() + 1000}
		h.setStatus(cut, fsm.Status_FAILURE)
		h.assign(early)
		time.Sleep(10 * time.Millisecond)
		h.wantReports(3, 0)
		if f := h.finished[2]; f.Reason != fsm.ReasonTimeout || f.Permanent {
			t.Errorf("reported %v, want a timeout that may be retried", f)
		}
	})
}

// TestDefaultTimeout: a task without a timeout gets the one from the configuration.
func TestDefaultTimeout(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1))
		time.Sleep(time.Hour)
		h.wantReports(1, 0)
		if got := h.cancelCause("b"); !errors.Is(got, errTimeout) {
			t.Errorf("the code was cancelled with %v, want %v", got, errTimeout)
		}
	})
}

// TestTimeoutOfSlowCode: a timeout is reported only after the code has returned, because the next
// attempt may start at once.
func TestTimeoutOfSlowCode(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		task := newTask(1, "stops slowly", 1)
		task.TimeoutMs = 100
		h.assign(task)
		for range 8 {
			time.Sleep(slowStop / 8)
			h.failOverdue()
			h.wantReports(0, 0)
		}
		time.Sleep(100 * time.Millisecond)
		h.wantReports(1, 0)
		if f := h.finished[0]; f.Reason != fsm.ReasonTimeout || f.Permanent {
			t.Errorf("reported %v, want a timeout that may be retried", f)
		}
	})
}

// TestCodeIgnoresTimeout: if code keeps running after its timeout, the attempt fails anyway. The task is
// not retried, because two attempts would run at the same time. The slot stays in use until the code
// returns, and its result is ignored.
func TestCodeIgnoresTimeout(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		endless := newTask(1, "never stops", 1)
		endless.TimeoutMs = 100
		next := newTask(2, "echo", 1)
		h.assign(endless, next)
		time.Sleep(100*time.Millisecond + stopTimeout)
		h.failOverdue()
		h.wantReports(0, 0)
		time.Sleep(time.Millisecond)
		h.failOverdue()
		h.failOverdue()
		h.wantReports(1, 0)
		if f := h.finished[0]; f.Key[15] != 1 || f.Reason != fsm.ReasonTimeout || !f.Permanent ||
			!strings.Contains(f.Error.Message, "does not stop") {
			t.Errorf("reported %v, want a permanent timeout of task 1", f)
		}
		h.setStatus(endless, fsm.Status_FAILURE)
		h.wantHeld(1, 1)
		h.LeaderAnswered(0)
		h.unblock()
		h.wantReports(2, 0)
		if f := h.finished[1]; f.Key[15] != 2 || f.Error != nil {
			t.Errorf("reported %v, want the result of task 2", f)
		}
		h.setStatus(next, fsm.Status_SUCCESS)
		h.wantHeld(0, 0)
	})
}

// TestRevoked: the code of a revoked task is cancelled and its outcome is not reported. If the task
// still waits for a slot, it never starts.
func TestRevoked(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		running, waiting := newTask(1, "blocks", 1), newTask(2, "blocks", 1)
		h.assign(running, waiting)
		h.setStatus(waiting, fsm.Status_REVOKED)
		h.setStatus(running, fsm.Status_REVOKED)
		h.wantReports(0, 0)
		h.wantHeld(0, 0)
		if got := h.cancelCause("b"); !errors.Is(got, context.Canceled) {
			t.Errorf("the code was cancelled with %v, want %v", got, context.Canceled)
		}
		if got := h.started.Load(); got != 1 {
			t.Errorf("%d attempts were started, want 1", got)
		}
	})
}

// TestNewerAttempt: a newer attempt of a task cancels and replaces the older one. An older one that
// arrives late is ignored.
func TestNewerAttempt(t *testing.T) {
	testExecutor(t, 2, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1))
		h.notify(h.applied.Load()+5, newTask(1, "blocks", 3))
		h.notify(h.applied.Load()+5, newTask(1, "blocks", 2))
		h.wantHeld(1, 1)
		if got := h.cancelCause("b"); !errors.Is(got, context.Canceled) {
			t.Errorf("the first attempt was cancelled with %v, want %v", got, context.Canceled)
		}
		h.unblock()
		h.wantReports(1, 0)
		if got := h.finished[0].Attempt; got != 3 {
			t.Errorf("attempt %d was reported, want 3", got)
		}
	})
}

// TestNotice: a node learns about an attempt twice, from the leader's notice and from its own state, but
// runs it once. It ignores notices for other nodes and for its own earlier boots.
func TestNotice(t *testing.T) {
	testExecutor(t, 4, func(t *testing.T, h *harness) {
		task := newTask(1, "echo", 1)
		h.notify(1, task)
		h.wantReports(1, 0)
		h.assign(task)
		h.wantReports(1, 0)
		h.notify(h.applied.Load(), task)
		h.setStatus(task, fsm.Status_SUCCESS)
		h.notify(h.applied.Load(), task)
		h.wantReports(1, 0)
		if got := h.started.Load(); got != 1 {
			t.Errorf("the task ran %d times, want once", got)
		}
		h.wantHeld(0, 0)

		otherNode, earlierBoot := newTask(2, "echo", 1), newTask(3, "echo", 1)
		otherNode.NodeBoot = &fsm.NodeBoot{Node: testBoot.Node + 1, Boot: testBoot.Boot}
		earlierBoot.NodeBoot = &fsm.NodeBoot{Node: testBoot.Node, Boot: testBoot.Boot - 1}
		h.notify(h.applied.Load()+1, otherNode, earlierBoot)
		h.assign(otherNode, earlierBoot)
		h.wantReports(1, 0)
		h.wantHeld(0, 0)
	})
}

// TestKeepReportedAttempts: a node can finish an attempt before its own state shows the assignment. It
// must remember the attempt until the state shows the end, or it would run the task again.
func TestKeepReportedAttempts(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		task := newTask(1, "echo", 1)
		h.notify(9, task)
		h.wantReports(1, 0)
		h.wantHeld(0, 1)
		h.notify(9, task) // a repeated notice
		h.assign(task)
		h.wantHeld(0, 1)
		h.setStatus(task, fsm.Status_SUCCESS)
		h.wantHeld(0, 0)
		if got := h.started.Load(); got != 1 {
			t.Errorf("the task ran %d times, want once", got)
		}
	})
}

// TestKeepRejectedAttempts: a node must also remember an attempt while its report is unanswered, and
// after the cluster has rejected the report.
func TestKeepRejectedAttempts(t *testing.T) {
	for _, err := range []error{fsm.ErrStale, fsm.ErrNotFound} {
		testExecutor(t, 1, func(t *testing.T, h *harness) {
			answer := make(chan error)
			h.reportErr = func(ctx context.Context) error {
				select {
				case err := <-answer:
					return err
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			}
			task := newTask(1, "echo", 1)
			h.notify(9, task)
			time.Sleep(time.Hour)
			h.wantReports(1, 0)
			h.wantHeld(0, 1)
			answer <- err
			h.wantHeld(0, 1)
			h.assign(task)
			h.setStatus(task, fsm.Status_PENDING)
			h.wantHeld(0, 0)
			if got := h.started.Load(); got != 1 {
				t.Errorf("the task ran %d times, want once", got)
			}
		})
	}
}

// TestNotRegistered: a node takes no tasks before it is registered.
func TestNotRegistered(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.Register(nil)
		unassigned := newTask(1, "echo", 1)
		unassigned.NodeBoot = nil
		h.assign(unassigned, newTask(2, "echo", 1))
		h.notify(99, unassigned, newTask(2, "echo", 1))
		h.Resync(h.applied.Load(), []*fsm.Task{unassigned})
		h.wantHeld(0, 0)
		if got := h.started.Load(); got != 0 {
			t.Errorf("%d attempts were started, want none", got)
		}
	})
}

func TestResync(t *testing.T) {
	testExecutor(t, 4, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 2), newTask(2, "blocks", 1), newTask(3, "blocks", 1))
		otherNode := newTask(5, "blocks", 1)
		otherNode.NodeBoot = &fsm.NodeBoot{Node: testBoot.Node + 1, Boot: 1}
		h.Resync(h.applied.Load(), []*fsm.Task{
			newTask(1, "blocks", 2), newTask(3, "blocks", 2), newTask(4, "blocks", 1), otherNode,
		})
		h.wantHeld(3, 3)
		for id, want := range map[string]bool{"b": false, "c": true, "d": true} {
			if got := h.cancelCause(id); errors.Is(got, context.Canceled) != want {
				t.Errorf("task %s was cancelled with %v, want it cancelled: %v", id, got, want)
			}
		}
		h.unblock()
		h.wantReports(3, 0)
		for _, f := range h.finished {
			if want := map[byte]uint32{1: 2, 3: 2, 4: 1}[f.Key[15]]; f.Attempt != want {
				t.Errorf("task %d: attempt %d was reported, want %d", f.Key[15], f.Attempt, want)
			}
		}
	})
}

// TestResyncKeepsNewer: a snapshot does not cancel attempts that were assigned after it was taken.
// Otherwise they would start again when the node reads their assignments in the log.
func TestResyncKeepsNewer(t *testing.T) {
	testExecutor(t, 4, func(t *testing.T, h *harness) {
		task := newTask(1, "echo", 1)
		h.notify(9, task)
		h.wantReports(1, 0)
		h.Resync(5, nil)
		h.wantHeld(0, 1)
		h.assign(task)
		h.wantReports(1, 0)
		h.Resync(9, nil)
		h.wantHeld(0, 0)
	})
}

// TestStateBehindLeader: a node whose state is out of date may still have tasks in it that have ended. It
// must not start those before it has caught up. It must start tasks that the leader announces at once.
func TestStateBehindLeader(t *testing.T) {
	testExecutor(t, 4, func(t *testing.T, h *harness) {
		ended, current, announced := newTask(1, "echo", 1), newTask(2, "echo", 1), newTask(3, "echo", 1)
		h.LeaderAnswered(4)
		h.assign(ended, current)
		h.notify(9, announced)
		h.wantReports(1, 0)
		if got := h.finished[0].Key[15]; got != 3 {
			t.Errorf("task %d ran first, want the announced one, 3", got)
		}
		h.setStatus(ended, fsm.Status_PENDING)
		h.wantReports(1, 0)
		h.setStatus(announced, fsm.Status_SUCCESS) // index 4: the state has caught up
		h.wantReports(2, 0)
		if got := h.finished[1].Key[15]; got != 2 {
			t.Errorf("task %d ran second, want the one that is still assigned, 2", got)
		}
	})
}

// TestNoticeWaitsForVariables: a task from a notice starts when the state has the last change of a variable,
// even if the leader is far ahead by then.
func TestNoticeWaitsForVariables(t *testing.T) {
	testExecutor(t, 4, func(t *testing.T, h *harness) {
		other := newTask(2, "echo", 1)
		h.AcceptNotice(&fsm.AssignmentNotice{Index: 9, EnvIndex: 1, Tasks: []*fsm.Task{newTask(1, "echo", 1)}})
		h.LeaderAnswered(100)
		h.wantReports(0, 0)
		h.setStatus(other, fsm.Status_SUCCESS) // index 1
		h.wantReports(1, 0)
	})
}

// TestNoLeaderContact: nothing starts if no leader has answered for LeaderTimeout.
func TestNoLeaderContact(t *testing.T) {
	testExecutor(t, 4, func(t *testing.T, h *harness) {
		time.Sleep(LeaderTimeout + time.Second)
		h.notify(9, newTask(1, "echo", 1))
		h.assign(newTask(2, "echo", 1))
		h.wantReports(0, 0)
		h.LeaderAnswered(1)
		h.wantReports(2, 0)
	})
}

// TestSecrets checks that a task's code gets the secrets it declares. Its log, progress and errors must
// not show them, or the secrets of other tasks in the pack.
func TestSecrets(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.notify(8, newTask(1, "secret", 1))
		h.wantReports(1, 0)
		if f := h.finished[0]; !f.Permanent || f.Error.GetMessage() != "KEY is not set" {
			t.Errorf("without the secret, the outcome is %v", f)
		}
		h.notify(9, newTask(2, "secret", 1))
		if p := h.Progress(); len(p) != 1 || p[0].Text != "KEY=*** ***" {
			t.Errorf("the progress is %v", p)
		}
		h.unblock()
		h.wantReports(2, 0)
		f := h.finished[1]
		if f.Error.GetMessage() != "KEY=*** ***" || f.Error.GetTraceback() != "KEY=*** ***" || string(f.Log) != "KEY=*** ***" {
			t.Errorf("the outcome is %v", f)
		}
	})
}

package executor

import (
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

func openTask(code string, attempt uint32) *fsm.Task {
	task := newTask(1, code, attempt)
	task.Open = true
	return task
}

func (h *harness) send(task *fsm.Task, number uint64, args string) *fsm.OpenReply {
	r := &fsm.OpenRequest{Key: task.Key, Attempt: task.Attempt, Number: number, Calls: 2}
	if args != "" {
		r.Args = []byte(args)
	}
	reply := h.Send(h.t.Context(), r)
	synctest.Wait()
	return reply
}

func (h *harness) wantOutcome(result, args string) *fsm.Finish {
	h.t.Helper()
	synctest.Wait()
	h.wantReports(1, 0)
	f := h.finished[0]
	if string(f.Result) != result || string(f.Args) != args {
		h.t.Errorf("got the result %s and the args %s, want %s and %s", f.Result, f.Args, result, args)
	}
	return f
}

func TestOpenTaskEnds(t *testing.T) {
	const first = `{"n":1}`
	for name, tt := range map[string]struct {
		then   func(h *harness, task *fsm.Task)
		result string
	}{
		"its sender closes it":   {func(h *harness, task *fsm.Task) { h.send(task, 2, "") }, "null"},
		"a request comes twice":  {func(h *harness, task *fsm.Task) { h.send(task, 1, first) }, first},
		"it is idle":             {func(*harness, *fsm.Task) { time.Sleep(openIdle) }, first},
		"its node is going down": {func(h *harness, _ *fsm.Task) { h.AnnounceStop() }, first},
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				task := openTask("echo", 1)
				h.assign(task)
				if reply := h.send(task, 1, first); !reply.Open || string(reply.Result) != first {
					t.Fatalf("got %v, want the result", reply)
				}
				h.wantReports(0, 0)
				tt.then(h, task)
				h.wantOutcome(tt.result, "")
				if reply := h.send(task, 3, first); reply.Open || reply.Result != nil || h.started.Load() != 1 {
					t.Errorf("got %v after %d calls, want nothing after one", reply, h.started.Load())
				}
			})
		})
	}
}

func TestOpenTaskKeepsItsCPUForASecond(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		task, began, number := openTask("echo", 1), time.Now(), uint64(1)
		h.assign(task)
		for ; h.send(task, number, `{}`).Open; number++ {
			time.Sleep(30 * time.Millisecond)
		}
		if took := time.Since(began); took < OpenFor || took > OpenFor+30*time.Millisecond {
			t.Errorf("it was open for %v, want %v", took, OpenFor)
		}
		if got := h.wantOutcome(`{}`, "").Usage.GetSucceeded(); uint64(got) != 2*(number-1) {
			t.Errorf("got %d calls, want %d", got, 2*(number-1))
		}
	})
}

func TestLateResultIsThatOfTheTask(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		task := openTask("blocks", 1)
		h.assign(task)
		if reply := h.send(task, 1, `{"n":1}`); reply.Open || reply.Result != nil {
			t.Errorf("got %v, want neither a result nor another turn", reply)
		}
		h.unblock()
		h.wantOutcome("1", `{"n":1}`)
	})
}

func TestOpenTaskThatWaitsOrRunsAgain(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		task := openTask("echo", 2)
		if reply := h.send(task, 0, ""); !reply.Waiting {
			t.Errorf("got %v before the assignment, want it to wait", reply)
		}
		h.assign(task)
		h.wantOutcome("null", "")
		if reply := h.send(task, 0, ""); reply.Open || reply.Waiting {
			t.Errorf("got %v from a second attempt, want it to be closed", reply)
		}
	})
}

package executor

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// needing returns a task that needs these resources.
func needing(number byte, code string, needs *fsm.Resources) *fsm.Task {
	task := newTask(number, code, 1)
	task.Resources = needs
	return task
}

// wantStarted checks which tasks have started so far, in any order.
func (h *harness) wantStarted(ids string) {
	h.t.Helper()
	synctest.Wait()
	var got []string
	h.locked(func() {
		for _, call := range h.calls {
			got = append(got, call.ID)
		}
	})
	slices.Sort(got)
	if strings.Join(got, "") != ids {
		h.t.Errorf("the tasks %q have started, want %q", got, ids)
	}
}

// lentCPU returns how many thousandths of a CPU the attempts lend.
func (h *harness) lentCPU() int64 {
	has, _ := h.Lending()
	return has.CPU
}

// TestRoom: attempts start when there is enough of everything for them.
func TestRoom(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 4000, Memory: 1000, GPUs: 2}, func(t *testing.T, h *harness) {
		h.assign(
			needing(1, "blocks", &fsm.Resources{CpuMilli: 500, Memory: 600}),
			needing(2, "blocks", &fsm.Resources{CpuMilli: 1500, Gpus: 1}),
			needing(3, "blocks", &fsm.Resources{Memory: 600}), // too much memory
			needing(4, "blocks", &fsm.Resources{}),            // does not overtake the one before it
		)
		h.wantStarted("bc")
		h.setStatus(needing(1, "blocks", &fsm.Resources{}), fsm.Status_REVOKED)
		h.wantStarted("bcde")
		call := h.callOf("c")
		if call.CPU != 1.5 || call.Memory != 0 || !slices.Equal(call.GPUs, []string{"0"}) {
			t.Errorf("the task got %v CPUs, %d bytes and the GPUs %q, want 1.5, 0 and 0", call.CPU, call.Memory, call.GPUs)
		}
		h.assign(needing(5, "blocks", &fsm.Resources{CpuMilli: 100, Gpus: 1}), needing(6, "blocks", &fsm.Resources{CpuMilli: 100, Gpus: 1}))
		h.wantStarted("bcdef")
		if call := h.callOf("f"); !slices.Equal(call.GPUs, []string{"1"}) {
			t.Errorf("the second task got the GPUs %q, want 1", call.GPUs)
		}
		h.setStatus(needing(2, "blocks", &fsm.Resources{}), fsm.Status_REVOKED)
		h.wantStarted("bcdefg")
		if call := h.callOf("g"); !slices.Equal(call.GPUs, []string{"0"}) {
			t.Errorf("the next task got the GPUs %q, want 0, which is free again", call.GPUs)
		}
		h.unblock()
		synctest.Wait()
		if h.room.free != (fsm.Amounts{CPU: 4000, Memory: 1000, GPUs: 2}) || len(h.room.cards[0].held)+len(h.room.cards[1].held) > 0 {
			t.Errorf("in the end %v is free, want everything", h.room.free)
		}
	})
}

// TestWaiting: a task that waits for another one lends its CPU, and gets it back before new tasks
// start.
func TestWaiting(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1), newTask(2, "blocks", 1), newTask(3, "blocks", 1))
		h.wantStarted("b")
		parent, child := h.callOf("b"), func() taskpacks.Call { return h.callOf("c") }
		resume, err := parent.Waiting()
		if err != nil {
			t.Fatal(err)
		}
		h.wantStarted("bc")
		if got := h.lentCPU(); got != 1000 {
			t.Errorf("the task lends %d, want 1000", got)
		}
		resumed := make(chan struct{})
		go func() { resume(); close(resumed) }()
		synctest.Wait()
		if got := h.lentCPU(); got != 0 {
			t.Errorf("a task that continues lends %d, want 0", got)
		}
		select {
		case <-resumed:
			t.Error("the task continued while another one used its CPU")
		default:
		}
		_, _ = child().Waiting()
		<-resumed
		h.wantStarted("bc") // the third one must wait for the first
		h.unblock()
		h.wantReports(3, 0)
		if h.room.free.CPU != 1000 || h.room.waits != 0 || h.room.running != 0 || h.lentCPU() != 0 {
			t.Errorf("in the end: %+v, want everything free", h.room)
		}
		resume, _ = parent.Waiting() // by code that outlives its attempt
		resume()
		if h.room.free.CPU != 1000 || h.room.waits != 0 {
			t.Errorf("after the end of the attempt: %+v, want everything free", h.room)
		}
	})
}

// TestWaitingThreads: several threads of a task wait. The last one to continue needs the CPU.
func TestWaitingThreads(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1), newTask(2, "blocks", 1))
		parent := h.callOf("b")
		first, _ := parent.Waiting()
		second, _ := parent.Waiting()
		h.wantStarted("bc")
		first()
		third := make(chan func())
		go func() {
			resume, _ := parent.Waiting() // while the second one waits for the CPU
			third <- resume
		}()
		second()
		if got := h.lentCPU(); got != 1000 {
			t.Errorf("the task lends %d, want 1000: a thread still waits", got)
		}
		h.setStatus(newTask(2, "blocks", 1), fsm.Status_REVOKED)
		(<-third)()
		if got := h.lentCPU(); got != 0 {
			t.Errorf("the task lends %d, want 0", got)
		}
	})
}

// TestStoppedWhileWaiting: an attempt that is stopped while it waits, or while it needs its CPU back,
// keeps nothing.
func TestStoppedWhileWaiting(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1), newTask(2, "blocks", 1), newTask(3, "blocks", 1), newTask(4, "blocks", 1))
		resume, _ := h.callOf("b").Waiting()
		h.wantStarted("bc")
		_, _ = h.callOf("c").Waiting()
		h.wantStarted("bcd")
		go resume()
		synctest.Wait()
		for _, i := range []byte{1, 2} {
			h.setStatus(newTask(i, "blocks", 1), fsm.Status_REVOKED)
		}
		h.wantHeld(1, 2)
		h.setStatus(newTask(3, "blocks", 1), fsm.Status_REVOKED)
		h.wantStarted("bcde")
		h.unblock()
		h.wantReports(1, 0)
		if h.room.free.CPU != 1000 || len(h.room.resuming) > 0 || h.lentCPU() != 0 {
			t.Errorf("in the end: %+v, want everything free", h.room)
		}
	})
}

func TestTooManyWaiting(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		for i := range byte(minWaits) {
			h.assign(newTask(i, "blocks", 1))
			if _, err := h.calls[i].Waiting(); err != nil {
				t.Fatal(err)
			}
		}
		h.assign(newTask(minWaits, "blocks", 1))
		_, err := h.calls[minWaits].Waiting()
		var failed *taskpacks.Error
		if !errors.As(err, &failed) || failed.Reason != taskpacks.ReasonMemory || !strings.Contains(failed.Message, "64 tasks on node n wait") {
			t.Errorf("got %v, want that too many tasks wait", err)
		}
		time.Sleep(stuckAfter)
	})
}

// TestTaken: attempts that wait at the node leave to other people what these use.
func TestTaken(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 3000, Memory: 1000}, func(t *testing.T, h *harness) {
		h.SetTaken(2, 500)
		h.assign(newTask(1, "blocks", 1), newTask(2, "blocks", 1), needing(3, "blocks", &fsm.Resources{Memory: 600}))
		h.wantStarted("b")
		h.SetTaken(0, 500)
		h.wantStarted("bc")
		h.SetTaken(0, 0)
		h.wantStarted("bcd")
		h.cfg.Level = func() uint32 { return fsm.Level4 }
		if h.SetTaken(1, 0); h.Taken().CPU != 0 {
			t.Error("the node holds back CPUs although its leader may not understand that")
		}
		h.unblock()
	})
}

func TestTimeoutNamesOtherPeople(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		task := newTask(1, "blocks", 1)
		task.TimeoutMs = 1000
		h.assign(task)
		h.wantStarted("b")
		h.SetTaken(1, 0)
		time.Sleep(time.Second)
		if h.wantReports(1, 0); !strings.Contains(h.finished[0].Error.Message, "other people") {
			t.Errorf("reported %v, want a timeout that names other people", h.finished[0])
		}
	})
}

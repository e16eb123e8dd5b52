package executor

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// sharing returns tasks of one group, of which size share a CPU and a GPU.
func sharing(size uint32, code string, numbers ...byte) (tasks []*fsm.Task) {
	for _, number := range numbers {
		tasks = append(tasks, needing(number, code, &fsm.Resources{Concurrency: size, Gpus: 1}))
	}
	return tasks
}

func (h *harness) revoke(tasks ...*fsm.Task) {
	for _, task := range tasks {
		h.setStatus(task, fsm.Status_REVOKED)
	}
	synctest.Wait()
}

// wantTogether checks that tasks were told the same reservation and GPUs, and returns its number.
func (h *harness) wantTogether(ids ...string) uint64 {
	h.t.Helper()
	first := h.callOf(ids[0])
	for _, id := range ids {
		if c := h.callOf(id); c.Reservation == 0 || c.Reservation != first.Reservation || !slices.Equal(c.GPUs, first.GPUs) {
			h.t.Errorf("task %s has reservation %d with GPUs %q, want %d with %q",
				id, c.Reservation, c.GPUs, first.Reservation, first.GPUs)
		}
	}
	return first.Reservation
}

func TestGroupFillsItsFullestReservation(t *testing.T) {
	all := fsm.Amounts{CPU: 2000, GPUs: 2}
	testExecutorWith(t, all, func(t *testing.T, h *harness) {
		tasks := sharing(3, "blocks", 1, 2, 3, 4, 5, 6, 7)
		h.assign(tasks...)
		h.wantStarted("bcdefg")
		if h.wantTogether("b", "c", "d") == h.wantTogether("e", "f", "g") {
			t.Error("six calls share one reservation for three")
		}
		if got := h.Busy(); got != 2 {
			t.Errorf("%d reservations are busy, want 2", got)
		}
		h.revoke(tasks[0], tasks[1], tasks[2])
		h.wantStarted("bcdefgh")
		h.revoke(tasks[3])
		<-h.LendingChanged()
		if groups := h.Groups(); len(groups) != 1 || groups[0].Reservations != 2 {
			t.Errorf("three calls in two reservations are reported as %v", groups)
		}
		h.assign(sharing(3, "blocks", 8)...)
		h.wantTogether("f", "g", "i")
		h.revoke(tasks[6])
		<-h.LendingChanged()
		if groups := h.Groups(); groups != nil {
			t.Errorf("one reservation is reported as %v, want nothing", groups)
		}
		h.unblock()
		synctest.Wait()
		if h.room.free != all || len(h.room.groups) > 0 || slices.Contains(h.room.numbers, true) {
			t.Errorf("in the end: %+v, want everything free", h.room)
		}
	})
}

func TestGroupLendsItsCPUWhileAllCallsWait(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 1000, GPUs: 1}, func(t *testing.T, h *harness) {
		tasks := sharing(5, "blocks", 1, 2, 3)
		h.assign(append(tasks, newTask(4, "blocks", 1))...)
		resume, _ := h.callOf("b").Waiting()
		late, _ := h.callOf("c").Waiting()
		h.wantStarted("bcd")
		h.revoke(tasks[2]) // the only one that did not wait
		h.wantStarted("bcde")
		if has, _ := h.Lending(); has != (fsm.Amounts{CPU: 1000, GPUs: 1}) {
			t.Errorf("two waiting calls hold %v, want one CPU and one GPU", has)
		}
		resume() // does not wait for the CPU
		if running, _, waiting := h.Usage(); h.lentCPU() != 0 || running != 2 || waiting != 1 {
			t.Errorf("%d is lent, %d attempts run and %d wait, want 0, 2 and 1", h.lentCPU(), running, waiting)
		}
		h.unblock()
		synctest.Wait()
		late()
		if r := h.room; r.free.CPU != 1000 || r.waits != 0 || r.running != 0 || r.lent != 0 {
			t.Errorf("in the end: %+v, want everything free", r)
		}
	})
}

// TestWaitingCallsCountAsOneProcess: the limit on waiting tasks is about the memory of processes.
func TestWaitingCallsCountAsOneProcess(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 1000, GPUs: 1}, func(t *testing.T, h *harness) {
		for number := range byte(2 * minWaits) {
			task := sharing(1000, "blocks", number)[0]
			h.assign(task)
			if _, err := h.callOf(task.CustomId).Waiting(); err != nil {
				t.Fatalf("call %d cannot wait: %v", number, err)
			}
		}
	})
}

func TestCallIsOverdueOnlyAfterItsNeighbours(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 1000, GPUs: 1}, func(t *testing.T, h *harness) {
		tasks := sharing(2, "never stops", 1, 2)
		tasks[0].TimeoutMs, tasks[1].TimeoutMs = 1000, time.Hour.Milliseconds()
		h.assign(tasks...)
		time.Sleep(time.Hour)
		h.failOverdue()
		h.wantReports(0, 0)
		time.Sleep(stopTimeout + time.Second)
		h.failOverdue()
		h.wantReports(2, 0)
	})
}

func TestLatestReleaseWithoutConcurrency(t *testing.T) {
	testExecutorWith(t, fsm.Amounts{CPU: 1000, GPUs: 1}, func(t *testing.T, h *harness) {
		tasks := sharing(5, "blocks", 1, 2) // its spec allows no sharing
		tasks[0].Latest, tasks[1].Latest = true, true
		h.assign(tasks...)
		h.wantStarted("b")
		if got := h.callOf("b").Concurrency; got != 0 {
			t.Errorf("the call has the concurrency %d, want 0", got)
		}
	})
}

func TestWarmProcesses(t *testing.T) {
	testExecutor(t, 2, func(t *testing.T, h *harness) {
		want := func(n int, when string) {
			t.Helper()
			synctest.Wait()
			if got := h.WarmProcesses(fsm.QueueKey{Pack: "p", Needs: fsm.Amounts{CPU: 1000}}); got != n {
				t.Errorf("%s, %d processes are warm, want %d", when, got, n)
			}
		}
		h.use(func(ctx context.Context) error {
			<-h.unblocked
			return taskpacks.Ready(ctx)
		}).CallsReady = true
		h.assign(newTask(1, "f", 1))
		want(0, "while one starts")
		h.unblock()
		want(2, "while its outcome is reported")
		h.setStatus(newTask(1, "f", 1), fsm.Status_SUCCESS)
		want(1, "after its call")
		time.Sleep(2 * warmFor)
		want(0, "much later")
	})
}

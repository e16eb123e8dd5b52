package executor

import (
	"slices"
	"testing"
	"time"

	"pytasks/fsm"
)

func TestUrgentAttemptsGoFirst(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.assign(newTask(1, "blocks", 1), newTask(2, "echo", 1), newTask(3, "echo", 1))
		var want []byte
		for n := byte(10); n < 10+yieldEvery; n++ {
			urgent := newTask(n, "echo", 1)
			urgent.Priority = 9
			h.assign(urgent)
			want = append(want, n)
		}
		want = append(slices.Insert(want, yieldEvery-1, 2), 3)
		var got []byte
		for _, a := range h.waiting {
			got = append(got, slices.Max(a.task.Key))
		}
		if !slices.Equal(got, want) {
			t.Errorf("got the order %v, want %v", got, want)
		}
	})
}

// TestSlowBacklog has tasks that were assigned as short ones, and take a little less than stuckAfter. Below level 4,
// they stay, because their first run would be attempt 2.
func TestSlowBacklog(t *testing.T) {
	for level, run := range map[uint32]int{fsm.Level3: 40, fsm.Level4: 10} {
		testExecutor(t, 1, func(t *testing.T, h *harness) {
			h.cfg.Level = func() uint32 { return level }
			tasks, _ := h.sleepers(slices.Repeat([]string{"210ms"}, 40)...)
			h.assign(tasks...)
			for range 9 * time.Second / checkEvery {
				time.Sleep(checkEvery)
				h.requeueStuck()
			}
			h.wantReports(run, 40-run)
		})
	}
}

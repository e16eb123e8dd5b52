package scheduler

import (
	"testing"
	"time"

	"pytasks/fsm"
)

func TestTinyTasksGoToFewNodes(t *testing.T) {
	paceAfter := func(durations ...time.Duration) pace {
		all := newTaskDurations()
		for _, d := range durations {
			all.record("p.f", d)
		}
		return all.pace("p.f")
	}
	tiny, short := paceAfter(99*time.Microsecond), paceAfter(5*time.Millisecond)
	for name, c := range map[string]struct {
		nodes, tasks int
		pace         pace
		wantUsed     int
	}{
		"one bunch":            {50, 40, tiny, 1},
		"three bunches":        {50, 100, tiny, 3},
		"more than all take":   {50, 5000, tiny, 50},
		"tasks of 5 ms spread": {50, 40, short, 40},
		"one slow call":        {50, 40, paceAfter(time.Microsecond, 20*time.Millisecond), 3},
		"a small cluster":      {7, 40, tiny, 7},
	} {
		picks, used := uint64(0), map[uint32]bool{}
		a := &assigner{
			able: map[fsm.QueueKey][]*Worker{}, paces: map[string]pace{"p.f": c.pace}, reservations: newReservations(),
			onPick: func(w *Worker) { picks++; w.lastPicked = picks },
		}
		for i := range c.nodes {
			a.workers = append(a.workers, worker(uint32(i+1), 2, 0))
		}
		for range c.tasks {
			used[a.pick(plain, "p.f", wishes{}).Number] = true
		}
		if len(used) != c.wantUsed {
			t.Errorf("%s: got %d nodes with tasks, want %d", name, len(used), c.wantUsed)
		}
	}
}

package scheduler

import (
	"testing"
	"time"

	"pytasks/fsm"
)

func TestUrgentTasksOvertake(t *testing.T) {
	withPriority := func(p uint32) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Priority = p } }
	for name, c := range map[string]struct {
		backlog    int           // tasks of priority 5 that were assigned as short ones
		later      time.Duration // how long their type takes now
		priority   uint32
		wantPlaced int // of three tasks, on a node with one CPU
	}{
		"short tasks":          {100, time.Millisecond, 9, 1},
		"they have slowed":     {100, 10 * time.Second, 9, 1},
		"the same priority":    {100, time.Millisecond, 5, 0},
		"a lower priority":     {100, 10 * time.Second, 1, 0},
		"the only task is run": {1, 10 * time.Second, 9, 0},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d, term := lead(t, Config{}, 1)
			term.durations.record("p.short", time.Millisecond)
			var backlog, urgent []*fsm.NewTask
			for range c.backlog {
				backlog = append(backlog, d.task("p.short", withPriority(5)))
			}
			term.commit(asked(submit(backlog...)))
			d.is(fsm.Status_STARTED, keysOf(backlog...)...)
			term.durations.record("p.short", c.later)
			for range 3 {
				urgent = append(urgent, d.task("p.urgent", withPriority(c.priority)))
			}
			d.queue(urgent[0]) // the others find a task that waits
			placed := len(term.commit(asked(submit(urgent[1:]...))).assignments) + len(term.commit().assignments)
			if placed != c.wantPlaced {
				t.Errorf("got %d tasks assigned, want %d", placed, c.wantPlaced)
			}
		})
	}
}

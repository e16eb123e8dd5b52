package tasks

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// TestSlots checks that nodes with 1 and 8 slots get tasks in proportion and never more than they
// have slots for, and that a long task does not wait for a busy slot while another one is free.
func TestSlots(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartClusterWith(t, []string{"--cpus", "1"}, []string{"--cpus", "8"})
	slots := map[string]int{"n1": 1, "n2": 8}
	ps.WaitAllRunTasks()

	t.Run("in proportion", func(t *testing.T) {
		ps.ReportTo(t)
		ran := map[string]int{}
		// They are queued at once. If they came slowly, n2 alone would be enough for them.
		for _, task := range ps.WaitAllSucceeded(submitBatch(ps[0],
			harness.Repeat(harness.SleepTask(150*time.Millisecond), 90))) {
			ran[task.Node]++
		}
		if ran["n1"] < 5 || ran["n1"] > 20 || ran["n1"]+ran["n2"] != 90 {
			t.Errorf("of 90 tasks n1 and n2 ran %v, want about 10 and 80", ran)
		}
	})
	t.Run("never more than slots", func(t *testing.T) {
		ps.ReportTo(t)
		ids := ps.SubmitAll(harness.Repeat(harness.SleepTask(500*time.Millisecond), 18), 18)
		for ended := false; !ended; {
			members, err := ps[0].GetMembers()
			if err != nil {
				t.Fatal(err)
			}
			for name, m := range members {
				if m.Running > slots[name] {
					t.Fatalf("%s was assigned %d long tasks at once, want at most %d", name, m.Running, slots[name])
				}
			}
			last, err := ps[0].Task(ids[17])
			ended = err == nil && last.Finished()
		}
		ps.WaitAllSucceeded(ids)
	})
	t.Run("long tasks use free slots", func(t *testing.T) {
		ps.ReportTo(t)
		// From many tasks that end at once the leader learns that this type is short, and more of
		// them keep coming. Long tasks of the same type must still start right away.
		ps.RunAll(harness.Repeat(harness.SleepTask(0), 500), 16)
		var stop atomic.Bool
		short := make(chan []string, 1)
		go func() {
			var ids []string
			defer func() { short <- ids }()
			for !stop.Load() {
				ids = append(ids, ps[len(ids)%2].Submit(harness.SleepTask(0)))
			}
		}()
		const long = 6 * time.Second // a task that waits for a busy slot waits about as long
		ids := ps.SubmitAll(harness.Repeat(harness.SleepTask(long), 9), 9)
		tasks := ps.WaitAllSucceeded(ids)
		stop.Store(true)
		ps.WaitAllSucceeded(<-short)
		for _, task := range tasks {
			if waited := harness.TimeBetween(t, task.CreatedAt, task.StartedAt); waited > long-time.Second {
				t.Errorf("a long task on %s waited %s, although there were 9 slots for 9 long tasks; earlier attempts: %v", task.Node, waited, task.Attempts)
			}
		}
	})
}

// TestStuckSlots checks that short tasks which the leader assigned ahead, to a node whose slots
// then stay busy for long, are requeued once and not again and again until a slot is free.
func TestStuckSlots(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartClusterWith(t, []string{"--cpus", "2"})
	ps.RunAll(harness.Repeat(harness.SleepTask(0), 500), 16) // the leader learns that the type is short
	long := ps.SubmitAll(harness.Repeat(harness.SleepTask(4*time.Second), 2), 2)
	for _, id := range long {
		ps[0].WaitStarted(id)
	}
	for _, task := range ps.RunAll(harness.Repeat(harness.SleepTask(0), 200), 16) {
		// A busy machine may cause a few more. Without the limit there are more than ten.
		if task.Attempt > 7 {
			t.Fatalf("task %s was sent %d times to the one node, want hardly more than twice", task.ID, task.Attempt)
		}
	}
	ps.WaitAllSucceeded(long)
}

// TestPriorities checks that tasks with a high priority overtake others while all slots are busy,
// that tasks of equal priority start in order, and that tasks with a low priority do not wait
// forever.
func TestPriorities(t *testing.T) {
	ps := harness.StartClusterWith(t, []string{"--cpus", "1"})
	p := ps[0]
	first := p.Submit(harness.SleepTask(time.Hour)) // keeps the slot busy until all others are queued
	names := map[string]string{}
	add := func(kind string, i int, options string) {
		names[p.Submit(harness.SleepTask(30*time.Millisecond, options))] = fmt.Sprintf("%s%02d", kind, i)
	}
	for i := range 10 {
		add("low", i, `"priority":1`)
	}
	for i := range 40 {
		add("high", i, `"priority":9`)
	}
	p.Request(http.StatusOK, http.MethodPost, "/task/"+first+"/cancel", "")
	var order []*client.Task
	for id := range names {
		order = append(order, p.WaitSucceeded(id, time.Minute))
	}
	slices.SortFunc(order, func(a, b *client.Task) int { return strings.Compare(a.StartedAt, b.StartedAt) })
	var low, high []string
	overtaken := 0 // low ones that started before the last high one
	for _, task := range order {
		if name := names[task.ID]; strings.HasPrefix(name, "high") {
			high = append(high, name)
			overtaken = len(low)
		} else {
			low = append(low, name)
		}
	}
	if !slices.IsSorted(high) || !slices.IsSorted(low) {
		t.Errorf("started in the order %v and %v, want each first in, first out", high, low)
	}
	if overtaken < 1 || overtaken > 4 {
		t.Errorf("%d low tasks started before the last of 40 high ones, want every 16th of all", overtaken)
	}
}

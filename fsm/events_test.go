package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
)

// eventsText returns the events after a position as text: the number of the task, or "workflow", its new
// status and its attempt.
func (m *machine) eventsText(after EventID) (events []string) {
	m.t.Helper()
	page, err := m.Events(after, math.MaxUint64)
	if err != nil {
		m.t.Fatalf("Events(%s): %v", after, err)
	}
	for _, e := range page {
		name := fmt.Sprint(e.Key[15])
		if e.IsWorkflow {
			name = "workflow"
		}
		events = append(events, fmt.Sprintf("%s %s %d", name, e.Status, e.Attempt))
	}
	return events
}

// TestEvents checks that there is exactly one event for each new status and each new attempt of a task.
// Readers can continue after any event, whether it is in memory or in the store.
func TestEvents(t *testing.T) {
	m := newCluster(t)
	m.ok(submit(task(9)), levelRaise(Level2)) // before Level2 there are no events
	start := m.EventsEnd()
	m.ok(submit(task(1, at(place(1, 1)), attempts(2)), task(2, delayed(100))), fail(k(1), 1, retryIn(50)))
	m.clock += 100
	m.ok(tick(10), assign(k(1), 2, place(2, 1)), release(k(1), 2, ReasonNotStarted), assign(k(1), 3, place(2, 1)))
	m.do(finish(k(1), 3, `1`), cancel(k(2).String()))
	want := []string{
		"1 STARTED 1", "2 SCHEDULED 0", "1 RETRY 1", "1 PENDING 1", "2 PENDING 0", "1 STARTED 2", "1 PENDING 2", "1 STARTED 3",
		"1 SUCCESS 3", "2 REVOKED 0",
	}
	for _, when := range []string{"in memory", "in the store", "in both"} {
		if when == "in the store" {
			m.mustFlush()
		}
		if when == "in both" {
			m.ok(submit(task(3)))
			want = append(want, "3 PENDING 0")
		}
		if got := m.eventsText(start); !slices.Equal(got, want) {
			t.Fatalf("%s, the events are\n%q, want\n%q", when, got, want)
		}
		all, err := m.Events(start, math.MaxUint64)
		if err != nil {
			t.Fatal(err)
		}
		for i, e := range all {
			if got := m.eventsText(e.ID); !slices.Equal(got, want[i+1:]) {
				t.Errorf("%s, the events after %s are\n%q, want\n%q", when, e.ID, got, want[i+1:])
			}
		}
	}
	if page, err := m.Events(start, start.Index+1); err != nil || len(page) != 2 {
		t.Errorf("the events of the first entry are %v, %v; want two", page, err)
	}
	for index, want := range map[uint64]uint64{1: start.Index, start.Index: start.Index, start.Index + 2: start.Index + 2, m.index + 1: m.index + 1} {
		if got, err := m.NextEvents(index); got != want || err != nil {
			t.Errorf("from log entry %d on, the first one with events is %d, %v; want %d", index, got, err, want)
		}
	}
	if got := m.eventsText(m.EventsEnd()); got != nil {
		t.Errorf("the events after the end are %q", got)
	}
}

// TestEventsOfWorkflow checks that there is an event when a workflow starts, and one when it ends, after
// that of its last task.
func TestEventsOfWorkflow(t *testing.T) {
	m := workflowMachine(t)
	start := m.EventsEnd()
	m.ok(workflow(newStep("a")), runStep(stepTask(0)))
	m.run(stepTask(0), false)
	seventh := k(7)
	m.ok(rerun(0, &RerunStep{Key: seventh[:]}))
	want := []string{
		"workflow STARTED 0", "1 SCHEDULED 0", "1 PENDING 0", "1 STARTED 1", "1 FAILURE 1", "workflow FAILURE 0",
		"workflow STARTED 0", "7 SCHEDULED 0",
	}
	if got := m.eventsText(start); !slices.Equal(got, want) {
		t.Errorf("the events are\n%q, want\n%q", got, want)
	}
}

// TestEventsSince checks that readers can start at a time, and get all events from then on.
func TestEventsSince(t *testing.T) {
	m := newCluster(t)
	m.ok(levelRaise(Level2))
	for i := range 20 {
		m.clock += 1000
		m.ok(submit(task(i)), tick(1), tick(1))
		if i == 12 {
			m.mustFlush()
		}
	}
	for first := range 21 {
		ms := startClock + int64(first)*1000 + 1
		after, err := m.EventsSince(ms)
		if err != nil {
			t.Fatal(err)
		}
		if got := m.eventsText(after); len(got) != 20-first {
			t.Errorf("since %d ms there are the events %q, want %d", ms, got, 20-first)
		}
	}
}

// TestPurgeEvents checks that a purge deletes old events together with the tasks that finished then, and
// more if events take too much space. Readers that missed some get an error.
func TestPurgeEvents(t *testing.T) {
	for _, tt := range []struct {
		name string
		p    *Purge
		gone int // number of tasks whose events are gone
	}{
		{"nothing", &Purge{}, 0},
		{"old tasks", &Purge{FinishedBeforeMs: startClock + 2000}, 2},
		{"few bytes", &Purge{MaxEventBytes: 80}, 3}, // the two events of a task and their times take 40 bytes
		{"no bytes", &Purge{MaxEventBytes: 1}, 5},
	} {
		t.Run(tt.name, func(t *testing.T) {
			m := newCluster(t)
			m.ok(levelRaise(Level2))
			start := m.EventsEnd()
			for i := range 5 {
				m.ok(submit(task(i, at(place(1, 1)))), finish(k(i), 1, `1`))
				m.clock += 1000
			}
			all, err := m.Events(start, math.MaxUint64)
			if err != nil {
				t.Fatal(err)
			}
			tt.p.MaxCount, tt.p.MaxBytes, tt.p.Limit = 100, 1<<30, 100
			m.ok(purge(tt.p))
			for _, when := range []string{"purged", "written", "opened again"} {
				switch when {
				case "written":
					m.mustFlush()
				case "opened again":
					if err := m.Restore(bytes.NewReader(snapshotBytes(t, m.State))); err != nil {
						t.Fatal(err)
					}
				}
				for i, e := range all {
					got, err := m.Events(e.ID, math.MaxUint64)
					if missed := i < 2*tt.gone-1; missed != errors.Is(err, ErrEventsGone) || !missed && len(got) != len(all)-i-1 {
						t.Errorf("%s: the events after number %d of %d are %v, %v", when, i+1, len(all), got, err)
					}
				}
				if after, err := m.EventsSince(0); err != nil || len(m.eventsText(after)) != len(all)-2*tt.gone {
					t.Errorf("%s: the first event is after %s, %v", when, after, err)
				}
			}
		})
	}
}

// TestParseEventID checks that ParseEventID reads what String returns, and refuses everything else.
func TestParseEventID(t *testing.T) {
	for _, id := range []EventID{{}, {Index: 812, Position: 3}, {Index: 1<<64 - 1, Position: 1<<32 - 1}} {
		if got, ok := ParseEventID(id.String()); !ok || got != id {
			t.Errorf("ParseEventID(%s) = %v, %v", id, got, ok)
		}
	}
	for _, text := range []string{"", "812", "812-", "-3", "812-3-1", "a-3", "812-4294967296", " 1-1"} {
		if id, ok := ParseEventID(text); ok {
			t.Errorf("ParseEventID(%q) = %v, want an error", text, id)
		}
	}
}

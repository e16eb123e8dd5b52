package fsm

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
)

// runsText returns the latest runs of the schedule "nightly" as text: the tick, relative to startClock,
// and the number of the task or the reason why there is none.
func (m *machine) runsText() string {
	var runs []string
	for _, r := range m.Schedule("nightly").GetRuns() {
		what := r.Reason
		if r.Task != nil {
			what = fmt.Sprint(r.Task[15])
		}
		since := ""
		if r.SinceMs != 0 {
			since = fmt.Sprint(r.SinceMs-startClock, "-")
		}
		runs = append(runs, fmt.Sprint(since, r.TickMs-startClock, " ", what))
	}
	return strings.Join(runs, ", ")
}

// TestEachTickOnce checks that a tick queues only one task, even if two leaders handle it, and that only
// the next tick can queue one.
func TestEachTickOnce(t *testing.T) {
	const first = startClock + 1000
	m := newMachine(t)
	m.ok(levelRaise(Level2), schedulePut())
	version := m.Schedule("nightly").Version
	m.ok(fire(version, first, first+1000, task(1)))
	m.gives(Code_STALE, fire(version, first, first+1000, task(2))) // another leader handles the same tick
	m.ok(fire(version, first, first+1000, task(1)))                // the first leader sends its command again
	m.gives(Code_STALE, fire(version, first+2000, first+3000, task(2)))
	m.gives(Code_STALE, fire(version+1, first+1000, first+2000, task(2)))
	m.ok(fire(version, first+1000, first+2000, task(3)))
	if got, want := m.runsText(), "1000 1, 2000 3"; got != want {
		t.Errorf("the runs are %s, want %s", got, want)
	}
	m.is(Status_PENDING, 0, k(1), k(3))
	if n := m.get(k(3).String()); n.Owner != "ann" || n.Schedule.GetName() != "nightly" || n.Schedule.TickMs != first+1000 {
		t.Errorf("the task is %v, want one that belongs to ann and shows its tick", n)
	}

	m.ok(schedulePut(func(p *SchedulePut) { p.Version, p.Paused = version, true }))
	m.gives(Code_STALE, fire(m.Schedule("nightly").Version, first+2000, first+3000, task(4)))
	m.ok(fire(m.Schedule("nightly").Version, 0, 0, task(4))) // a user runs it now
	if got, want := m.Schedule("nightly").NextMs, int64(first+2000); got != want {
		t.Errorf("the next tick is %d after a run by a user, want %d", got, want)
	}
}

// TestScheduleOverlap checks what a tick does while an earlier task is unfinished. The earlier task
// counts even after many ticks, when it is no longer one of the latest runs.
func TestScheduleOverlap(t *testing.T) {
	for _, tt := range []struct {
		overlap, runs string
		first         Status
		byUser        Code
	}{
		{OverlapAllow, "4000 3, 5000 4, 6000 5, 7000 6, 8000 7, 9000 8, 10000 9, 11000 10, 12000 11, 13000 12", Status_PENDING, Code_OK},
		{OverlapForbid, "1000 0, 2000-13000 overlap", Status_PENDING, Code_CONFLICT},
		{OverlapReplace, "4000 3, 5000 4, 6000 5, 7000 6, 8000 7, 9000 8, 10000 9, 11000 10, 12000 11, 13000 12", Status_REVOKED, Code_OK},
	} {
		t.Run(tt.overlap, func(t *testing.T) {
			m := newMachine(t)
			m.ok(levelRaise(Level2), schedulePut(func(p *SchedulePut) { p.Plan.Overlap = tt.overlap }))
			s := m.Schedule("nightly")
			for i := range 13 {
				tick := s.NextMs + int64(i)*1000
				m.ok(fire(s.Version, tick, tick+1000, task(i)))
			}
			if got := m.runsText(); got != tt.runs {
				t.Errorf("the runs are %s, want %s", got, tt.runs)
			}
			m.is(tt.first, 0, k(0))
			m.gives(tt.byUser, fire(s.Version, 0, 0, task(20)))
		})
	}
}

// TestReplaceSchedule checks that a changed schedule keeps its next tick, unless its times have changed
// or it was paused. A change that is based on an old version is refused.
func TestReplaceSchedule(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level2), schedulePut())
	next := func(want int64, change func(*SchedulePut)) {
		t.Helper()
		m.ok(schedulePut(func(p *SchedulePut) {
			p.Version, p.NextMs = m.Schedule("nightly").Version, startClock+9000
			change(p)
		}))
		if got := m.Schedule("nightly").NextMs - startClock; got != want {
			t.Errorf("entry %d: the next tick is %d, want %d", m.index, got, want)
		}
	}
	next(1000, func(p *SchedulePut) { p.Plan.Task = []byte(`{"type":"p.g"}`) })
	next(1000, func(p *SchedulePut) { p.Paused = true })
	next(9000, func(p *SchedulePut) {})
	next(8000, func(p *SchedulePut) { p.Plan.Cron, p.NextMs = "0 4 * * *", startClock+8000 })
	m.gives(Code_CONFLICT, schedulePut())
	m.gives(Code_CONFLICT, scheduleRemove("nightly", 1))
	m.ok(scheduleRemove("nightly", m.Schedule("nightly").Version))
	m.gives(Code_NOT_FOUND, scheduleRemove("nightly", 0))
}

// TestIntervalKeepsTime checks what happens to schedules when the members' clocks are set: "@every"
// keeps its interval, and a cron expression follows the clocks.
func TestIntervalKeepsTime(t *testing.T) {
	for cron, want := range map[string]int64{"@every 1s": 3_600_000, "0 3 * * *": 0} {
		m := newMachine(t)
		m.ok(levelRaise(Level2), schedulePut(func(p *SchedulePut) { p.Plan.Cron = cron }))
		m.ok(clockStep(-3_600_000)) // the clocks are an hour ahead now
		s := m.Schedule("nightly")
		due, ok := s.DueAt(m.ClockOffset())
		if wantDue := startClock + 1000 - 3_600_000 + want; due != wantDue || !ok {
			t.Errorf("%s is due at %d, %v; want %d", cron, due, ok, wantDue)
		}
		m.ok(fire(s.Version, s.NextMs, s.NextMs+1000, task(1)))
		s = m.Schedule("nightly")
		if got := s.NextMs - startClock; got != want+2000 || s.Runs[0].TickMs-startClock != want+1000 {
			t.Errorf("%s: the run was at %d and the next is at %d, want %d and %d",
				cron, s.Runs[0].TickMs-startClock, got, want+1000, want+2000)
		}
	}
}

// TestSchedulesSurvive checks that a snapshot has the schedules and knows which of their tasks are
// unfinished.
func TestSchedulesSurvive(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level2), schedulePut(func(p *SchedulePut) { p.Plan.Overlap = OverlapForbid }))
	s := m.Schedule("nightly")
	m.ok(fire(s.Version, s.NextMs, s.NextMs+1000, task(1)))

	other := newMachine(t)
	if err := other.Restore(bytes.NewReader(snapshotBytes(t, m.State))); err != nil {
		t.Fatal(err)
	}
	other.index = other.Applied()
	other.ok(fire(s.Version, s.NextMs+1000, s.NextMs+2000, task(2)))
	if got, want := other.runsText(), "1000 1, 2000 overlap"; got != want {
		t.Errorf("the runs are %s, want %s", got, want)
	}
}

// TestScheduleLimits checks which schedules are refused.
func TestScheduleLimits(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level2))
	for name, change := range map[string]func(*SchedulePut){
		"no name":    func(p *SchedulePut) { p.Name = "" },
		"no plan":    func(p *SchedulePut) { p.Plan = nil },
		"no time":    func(p *SchedulePut) { p.Plan.Cron = "" },
		"no task":    func(p *SchedulePut) { p.Plan.Task = nil },
		"large task": func(p *SchedulePut) { p.Plan.Task = make([]byte, MaxScheduleTask+1) },
		"long zone":  func(p *SchedulePut) { p.Plan.Timezone = strings.Repeat("z", maxScheduleText+1) },
	} {
		if out := m.do(schedulePut(change))[0]; out.Code != Code_INVALID {
			t.Errorf("%s: %v, want %v", name, out.Code, Code_INVALID)
		}
	}
}

// TestScheduleOfRemovedUser checks that the schedules of a removed user are paused, except those of
// packs. Otherwise they would start again without notice if the user is restored.
func TestScheduleOfRemovedUser(t *testing.T) {
	m := newMachine(t)
	ofPack := func(p *SchedulePut) { p.Name, p.Plan.Pack = "p.f", "p" }
	m.ok(levelRaise(Level2), userPut("ann"), schedulePut(), schedulePut(ofPack), userRemove("ann"), userPut("ann", restore))
	if !m.Schedule("nightly").Paused || m.Schedule("p.f").Paused {
		t.Errorf("the schedules are %v, want a pause for the one that is not part of a pack", m.Schedules())
	}
}

// TestReusedScheduleName checks that a new schedule with the name of a deleted one does not cancel the
// tasks of the old owner.
func TestReusedScheduleName(t *testing.T) {
	m := newMachine(t)
	m.ok(levelRaise(Level2), schedulePut())
	remove := &Command{Kind: &Command_ScheduleRemove{ScheduleRemove: &ScheduleRemove{Name: "nightly"}}}
	m.ok(fire(m.Schedule("nightly").Version, 0, 0, task(1)), remove)
	m.ok(schedulePut(func(p *SchedulePut) { p.Owner, p.Plan.Overlap = "eve", OverlapReplace }))
	m.ok(fire(m.Schedule("nightly").Version, 0, 0, task(2)), fire(m.Schedule("nightly").Version, 0, 0, task(3)))
	m.is(Status_PENDING, 0, k(1), k(3))
	m.is(Status_REVOKED, 0, k(2))
}

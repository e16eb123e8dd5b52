package fsm

import (
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

func (m *model) schedulePut(c *SchedulePut) *Outcome {
	old := m.schedules[c.Name]
	switch {
	case c.Name == "" || c.Plan == nil:
		return &Outcome{Code: Code_INVALID}
	case old != nil && old.Owner == c.Owner && old.Paused == c.Paused && proto.Equal(old.Plan, c.Plan):
		m.schedules[c.Name] = proto.CloneOf(old)
		m.schedules[c.Name].Origin = m.origin(old.Origin)
		return &Outcome{}
	case c.Version != old.GetVersion():
		return &Outcome{Code: Code_CONFLICT}
	}
	s := &Schedule{
		Name: c.Name, Plan: c.Plan, Owner: c.Owner, Paused: c.Paused, Version: m.index, ChangedMs: m.clock(), Runs: old.GetRuns(),
		NextMs: c.NextMs, ClockOffsetMs: m.ahead, PlannedMs: m.clock(), Origin: m.origin(old.GetOrigin()),
	}
	if old != nil && !old.Paused && old.Plan.Cron == c.Plan.Cron {
		s.NextMs, s.ClockOffsetMs, s.PlannedMs = old.NextMs, old.ClockOffsetMs, old.PlannedMs
	}
	m.schedules[c.Name] = s
	return &Outcome{}
}

func (m *model) scheduleRemove(c *ScheduleRemove) *Outcome {
	s := m.schedules[c.Name]
	if s == nil {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	if c.Version != 0 && c.Version != s.Version {
		return &Outcome{Code: Code_CONFLICT}
	}
	delete(m.schedules, c.Name)
	return &Outcome{}
}

// runsOf returns the unfinished tasks of a schedule without the parts of steps, in the order of the queue.
func (m *model) runsOf(name string) []*Task {
	return m.inOrder(func(t *Task) bool {
		return t.Schedule.GetName() == name && t.Step.GetPart() == 0 && m.ended[Key(t.Key)] == 0
	})
}

func (m *model) scheduleFire(c *ScheduleFire) *Outcome {
	s := m.schedules[c.Name]
	if s == nil {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	if c.Task != nil {
		if c.Task.CustomId != "" || c.Task.ArgsBlob != nil || c.Task.Files != nil || !cacheable(c.Task.Cache) || misplaced(c.Task) {
			return &Outcome{Code: Code_INVALID}
		}
		if t := m.tasks[Key(c.Task.Key)]; t != nil {
			return &Outcome{Ids: []string{t.ID()}, Status: t.Status}
		}
	}
	if c.Workflow != nil {
		if w := m.workflows[Key(c.Workflow.Key)]; w != nil {
			return &Outcome{Ids: []string{Key(w.Key).String()}, Status: w.Status}
		}
	}
	planned := c.TickMs != 0
	if c.Version != s.Version || planned && (s.Paused || c.TickMs != s.NextMs) {
		return &Outcome{Code: Code_STALE}
	}
	s = proto.CloneOf(s)
	run := &ScheduleRun{TickMs: m.clock(), Reason: c.Reason, Error: c.Error}
	if planned {
		moved := int64(0)
		if s.Plan.Cron == "@every 1s" {
			moved = s.ClockOffsetMs - m.ahead
		}
		add := func(ms int64) int64 {
			if ms == 0 {
				return 0
			}
			return ms + moved
		}
		run.TickMs, s.NextMs = add(c.TickMs), add(c.NextMs)
		if c.LastMs != 0 {
			run.TickMs, run.SinceMs = add(c.LastMs), add(c.TickMs)
		}
		s.ClockOffsetMs, s.PlannedMs = m.ahead, m.clock()
	}
	out := &Outcome{}
	running := slices.DeleteFunc(m.runsOf(c.Name), func(t *Task) bool { return s.Plan.Pack == "" && t.Owner != s.Owner })
	switch {
	case c.Task == nil && c.Workflow == nil:
	case len(running) > 0 && s.Plan.Overlap == "forbid" && !planned:
		return &Outcome{Code: Code_CONFLICT, Ids: []string{running[0].ID()}}
	case len(running) > 0 && s.Plan.Overlap == "forbid":
		run.Reason = "overlap"
	default:
		m.sub, m.ticking = s.Owner, &ScheduleTick{Name: c.Name, TickMs: run.TickMs}
		defer func() { m.ticking = nil }()
		if c.Workflow != nil {
			if out = m.workflowStart(c.Workflow); out.Code != Code_OK {
				return &Outcome{Code: out.Code}
			}
			run.Workflow = c.Workflow.Key
		} else {
			if !m.takes(c.Task) {
				return &Outcome{Code: Code_NO_PACK}
			}
			out.Ids, out.Status = []string{Key(c.Task.Key).String()}, m.queue(c.Task)
			run.Task = c.Task.Key
		}
		for _, t := range running {
			switch {
			case s.Plan.Overlap != "replace" || m.ended[Key(t.Key)] != 0:
			case t.Step != nil:
				m.workflowCancel(&WorkflowCancel{Key: t.Step.Workflow})
			default:
				m.change(t, func(t *Task) { t.Status, t.Reason = Status_REVOKED, "replaced" })
			}
		}
	}
	ran := func(r *ScheduleRun) bool { return r.Task != nil || r.Workflow != nil }
	if ran(run) || run.Reason != "" {
		last := len(s.Runs) - 1
		if last >= 0 && !ran(run) && !ran(s.Runs[last]) && s.Runs[last].Reason == run.Reason && s.Runs[last].Error == run.Error {
			run.SinceMs = cmp.Or(s.Runs[last].SinceMs, s.Runs[last].TickMs)
			s.Runs[last] = run
		} else {
			s.Runs = append(s.Runs, run)
		}
		s.Runs = s.Runs[max(0, len(s.Runs)-10):]
	}
	m.schedules[c.Name] = s
	return out
}

// schedules compares the records of the schedules, and their unfinished tasks in the index.
func (c *comparison) schedules(s *State, want *model) {
	c.t.Helper()
	there := slices.SortedFunc(maps.Values(want.schedules), func(a, b *Schedule) int { return cmp.Compare(a.Name, b.Name) })
	if got := s.Schedules(); !slices.EqualFunc(got, there, func(a, b *Schedule) bool { return proto.Equal(a, b) && s.Schedule(a.Name) == a }) {
		c.t.Fatalf("schedules are\n%v\nwant\n%v", got, there)
	}
	names := map[string]bool{}
	for _, t := range want.tasks {
		if t.Schedule != nil && t.Step.GetPart() == 0 && want.ended[Key(t.Key)] == 0 {
			names[t.Schedule.Name] = true
		}
	}
	if len(s.index.runs) != len(names) {
		c.t.Fatalf("the index has unfinished tasks of the schedules %v, want %v", s.index.runs, names)
	}
	for name := range names {
		same := func(l *unfinishedTask, t *Task) bool { return l.Key == Key(t.Key) }
		if got, want := s.index.runsOf(name), want.runsOf(name); !slices.EqualFunc(got, want, same) {
			c.t.Fatalf("the index has %d unfinished tasks of %s, want %v", len(got), name, want)
		}
	}
}

// drawSchedule draws a command about one of two schedules. kind is the number of the command.
func drawSchedule(rt *rapid.T, m *model, kind int) *Command {
	name := rapid.SampledFrom([]string{"nightly", "nightly", "nightly", "often", "often"}).Draw(rt, "schedule")
	s := m.schedules[name]
	version := rapid.SampledFrom([]uint64{s.GetVersion(), s.GetVersion(), s.GetVersion(), s.GetVersion(), 0, m.index + 9}).Draw(rt, "version")
	if kind == 31 {
		return scheduleRemove(name, version)
	}
	if kind == 30 || s == nil && rapid.IntRange(0, 5).Draw(rt, "create") > 0 {
		return schedulePut(func(p *SchedulePut) {
			p.Name = rapid.SampledFrom([]string{name, name, name, name, name, name, name, ""}).Draw(rt, "name")
			p.Version, p.NextMs = version, m.clock()+rapid.SampledFrom([]int64{500, 1000}).Draw(rt, "first tick")
			p.Plan.Cron = rapid.SampledFrom([]string{"0 3 * * *", "@every 1s"}).Draw(rt, "cron")
			p.Plan.Overlap = rapid.SampledFrom([]string{OverlapAllow, OverlapForbid, OverlapReplace}).Draw(rt, "overlap")
			p.Owner = rapid.SampledFrom([]string{"ann", "ann", "bob"}).Draw(rt, "owner")
			p.Paused = rapid.IntRange(0, 4).Draw(rt, "paused") == 4
		})
	}
	ticks := []int64{s.GetNextMs(), s.GetNextMs(), s.GetNextMs(), 0, s.GetNextMs() + 1}
	n := drawNew(rt, m)
	if rapid.IntRange(0, 9).Draw(rt, "valid") > 0 {
		n.CustomId, n.ArgsBlob, n.Files, n.Where = "", nil, nil, ""
	}
	c := fire(version, rapid.SampledFrom(ticks).Draw(rt, "tick"), 0, n)
	f := c.GetScheduleFire()
	f.Name = name
	f.NextMs = rapid.SampledFrom([]int64{f.TickMs + 1000, f.TickMs + 1000, 0}).Draw(rt, "next tick")
	f.LastMs = rapid.SampledFrom([]int64{0, 0, f.TickMs + 100}).Draw(rt, "last tick")
	if rapid.IntRange(0, 3).Draw(rt, "workflow") == 3 {
		m.ranges++
		f.Task, f.Workflow = nil, drawStart(rt, m, Key{0: 8, 1: m.ranges}).GetWorkflowStart()
	}
	if rapid.IntRange(0, 3).Draw(rt, "no task") == 3 {
		f.Workflow = nil
		f.Task, f.Reason = nil, rapid.SampledFrom([]string{"", ReasonMissed, ReasonError}).Draw(rt, "reason")
	}
	return c
}

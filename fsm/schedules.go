package fsm

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/record"
)

// What a schedule does about ticks that it missed because the cluster was down.
const (
	MissedOne  = "one"  // one task for all of them
	MissedSkip = "skip" // none
	MissedAll  = "all"  // one for each, up to a limit
)

// What a schedule does when it is due and its last task is still unfinished.
const (
	OverlapAllow   = "allow"   // start another one
	OverlapForbid  = "forbid"  // start none
	OverlapReplace = "replace" // start another one, and cancel the unfinished one
)

// Reasons why a tick of a schedule queued no task, apart from ReasonError.
const (
	ReasonMissed  = "missed"  // the cluster was down at that time
	ReasonOverlap = "overlap" // an earlier task was unfinished
)

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	// MaxSchedules limits the number of schedules.
	MaxSchedules = 10_000

	maxScheduleText = 255 // of each text in a plan, in bytes
	maxScheduleRuns = 10  // in a record
)

func validSchedule(c *SchedulePut) bool {
	p := c.Plan
	return c.Name != "" && len(c.Name) <= maxScheduleText && len(c.Owner) <= record.MaxUserName && p != nil &&
		(p.Cron != "" || p.AtMs > 0) && (len(p.Task) > 0) != (len(p.Workflow) > 0) &&
		max(len(p.Task), len(p.Workflow)) <= p.MaxSize() &&
		max(len(p.Cron), len(p.Timezone), len(p.Missed), len(p.Overlap), len(p.Pack)) <= maxScheduleText
}

// sameTimes reports whether two plans have the same ticks.
func sameTimes(p *SchedulePlan, other *SchedulePlan) bool {
	return p.Cron == other.Cron && p.Timezone == other.Timezone && p.AtMs == other.AtMs
}

// schedulePut creates or replaces a schedule. A command that changes nothing succeeds, so it can be
// applied twice. Its sender still takes the schedule over, which then outlasts the API key that it was set with.
func (a *applier) schedulePut(c *SchedulePut) (*Outcome, error) {
	old := a.mem.Schedules.ByName[c.Name]
	if !validSchedule(c) || old == nil && len(a.mem.Schedules.ByName) >= MaxSchedules {
		return &Outcome{Code: Code_INVALID}, nil
	}
	origin := a.input().Origin(old.GetOrigin())
	if old != nil && c.Owner == old.Owner && c.Paused == old.Paused && proto.Equal(c.Plan, old.Plan) {
		if !proto.Equal(origin, old.Origin) {
			s := record.Copy(old)
			s.Origin = origin
			a.putSchedule(s.Name, s)
		}
		return &Outcome{}, nil
	}
	if c.Version != old.GetVersion() {
		return &Outcome{Code: Code_CONFLICT}, nil
	}
	plan := record.Detach(c.Plan)
	s := &Schedule{
		Name: strings.Clone(c.Name), Plan: plan, Owner: strings.Clone(c.Owner), Paused: c.Paused,
		Version: a.changes.Index, ChangedMs: a.clock(), Runs: old.GetRuns(), Origin: origin,
	}
	if old != nil && sameTimes(plan, old.Plan) && (!old.Paused || plan.AtMs != 0) {
		// Keep the next tick. Otherwise, frequent changes could delay an interval for ever, and a
		// single tick could come twice.
		s.NextMs, s.ClockOffsetMs, s.PlannedMs = old.NextMs, old.ClockOffsetMs, old.PlannedMs
	} else {
		s.NextMs, s.ClockOffsetMs, s.PlannedMs = c.NextMs, a.clockOffset, a.clock()
	}
	a.putSchedule(s.Name, s)
	return &Outcome{}, nil
}

// pauseSchedules pauses the schedules that match.
func (a *applier) pauseSchedules(match func(*Schedule) bool) {
	for _, old := range a.mem.Schedules.ByName {
		if old.Paused || !match(old) {
			continue
		}
		s := record.Copy(old)
		s.Paused, s.Version, s.ChangedMs = true, a.changes.Index, a.clock()
		a.putSchedule(s.Name, s)
	}
}

func (a *applier) scheduleRemove(c *ScheduleRemove) (*Outcome, error) {
	s := a.mem.Schedules.ByName[c.Name]
	switch {
	case s == nil:
		return &Outcome{Code: Code_NOT_FOUND}, nil
	case c.Version != 0 && c.Version != s.Version:
		return &Outcome{Code: Code_CONFLICT}, nil
	}
	a.putSchedule(s.Name, nil)
	return &Outcome{}, nil
}

// scheduleFire ends a tick: it starts the task or the workflow, which belongs to the owner of the
// schedule, and plans the next tick. If TickMs is 0, a user runs the schedule now, in addition to
// its ticks.
func (a *applier) scheduleFire(c *ScheduleFire) (*Outcome, error) {
	old := a.mem.Schedules.ByName[c.Name]
	byUser := c.TickMs == 0
	if old == nil {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	if out, err := a.startedBefore(c); out != nil || err != nil {
		return out, err
	}
	if c.Version != old.Version || !byUser && (old.Paused || c.TickMs != old.NextMs) {
		return &Outcome{Code: Code_STALE}, nil
	}
	s := record.Copy(old)
	run := &ScheduleRun{TickMs: a.clock(), Reason: strings.Clone(c.Reason), Error: strings.Clone(c.Error)}
	if !byUser {
		moved := int64(0) // how far the clocks were set since the tick was planned
		if s.Plan.IsInterval() {
			moved = s.ClockOffsetMs - a.clockOffset
		}
		run.TickMs = c.TickMs + moved
		if c.LastMs != 0 {
			run.SinceMs, run.TickMs = run.TickMs, c.LastMs+moved
		}
		if s.NextMs = c.NextMs; s.NextMs != 0 {
			s.NextMs += moved
		}
		s.ClockOffsetMs, s.PlannedMs = a.clockOffset, a.clock()
	}
	out := &Outcome{}
	if c.Task != nil || c.Workflow != nil {
		var running []*unfinishedTask // started by earlier ticks
		if s.Plan.Overlap != OverlapAllow {
			running = slices.DeleteFunc(a.index.runsOf(s.Name), func(l *unfinishedTask) bool {
				return s.Plan.Pack == "" && l.Line.Owner != s.Owner // another user had a schedule with this name
			})
		}
		if len(running) > 0 && s.Plan.Overlap == OverlapForbid {
			if byUser {
				return &Outcome{Code: Code_CONFLICT, Ids: []string{Key(running[0].Key).String()}}, nil
			}
			run.Reason = ReasonOverlap
		} else if err := a.startRun(s, run, c, running, out); err != nil || out.Code != Code_OK {
			return out, err
		}
	}
	if hasStarted(run) || run.Reason != "" {
		addScheduleRun(s, run)
	}
	a.putSchedule(s.Name, s)
	return out, nil
}

// startedBefore returns the outcome of a command that is invalid, or that was applied before. It
// returns nil for a valid new one.
func (a *applier) startedBefore(c *ScheduleFire) (*Outcome, error) {
	invalid := &Outcome{Code: Code_INVALID}
	switch {
	case c.Task != nil && c.Workflow != nil:
		return invalid, nil
	case c.Task != nil:
		if !validScheduled(c.Task) {
			return invalid, nil
		}
		t, err := a.task(Key(c.Task.Key))
		if t != nil {
			return &Outcome{Ids: []string{t.ID()}, Status: t.Status}, nil
		}
		return nil, err
	case c.Workflow != nil:
		if !record.ValidRange(c.Workflow.Key) {
			return invalid, nil
		}
		w, err := a.workflow(Key(c.Workflow.Key))
		if w != nil {
			return &Outcome{Ids: []string{Key(w.Key).String()}, Status: w.Status}, nil
		}
		return nil, err
	}
	return nil, nil
}

// startRun starts the task or the workflow of a tick. With OverlapReplace, it then cancels those in
// running.
func (a *applier) startRun(
	s *Schedule, run *ScheduleRun, c *ScheduleFire, running []*unfinishedTask, out *Outcome,
) error {
	a.actor = &Actor{User: s.Owner} // whoever sent the command
	a.scheduleTick = &ScheduleTick{Name: s.Name, TickMs: run.TickMs}
	defer func() { a.scheduleTick = nil }()
	if c.Workflow != nil {
		started, err := a.workflowStart(c.Workflow)
		if err != nil || started.Code != Code_OK {
			out.Code = started.GetCode()
			return err
		}
		run.Workflow, out.Ids, out.Status = bytes.Clone(c.Workflow.Key), started.Ids, started.Status
	} else {
		if !a.releaseInstalled(c.Task) {
			out.Code = Code_NO_PACK
			return nil
		}
		t := a.newTask(c.Task, a.taskOwner())
		a.enqueue(nil, t)
		run.Task, out.Ids, out.Status = t.Key, []string{t.ID()}, t.Status
	}
	if s.Plan.Overlap != OverlapReplace {
		return nil
	}
	for _, l := range running {
		old, err := a.task(l.Key)
		switch {
		case err != nil:
			return err
		case old.Status.Final(): // it was cancelled with its workflow
		case old.Step != nil:
			if _, err := a.workflowCancel(&WorkflowCancel{Key: old.Step.Workflow}); err != nil {
				return err
			}
		default:
			a.end(old, Status_REVOKED, ReasonReplaced, nil)
		}
	}
	return nil
}

// hasStarted reports whether the tick has started a task or a workflow.
func hasStarted(r *ScheduleRun) bool { return r.Task != nil || r.Workflow != nil }

// addScheduleRun adds a run to the latest ones. If several ticks in a row started nothing for the same
// reason, one run stands for all of them.
func addScheduleRun(s *Schedule, r *ScheduleRun) {
	runs := s.Runs
	if n := len(runs); n > 0 {
		if last := runs[n-1]; !hasStarted(r) && !hasStarted(last) && last.Reason == r.Reason && last.Error == r.Error {
			r.SinceMs = cmp.Or(last.SinceMs, last.TickMs)
			runs = runs[:n-1]
		}
	}
	runs = runs[max(0, len(runs)-maxScheduleRuns+1):]
	s.Runs = append(slices.Clip(runs), r)
}

// putSchedule stores the record of a schedule. nil deletes it.
func (a *applier) putSchedule(name string, s *Schedule) {
	a.changes.Schedules, a.changes.ScheduleNames = true, append(a.changes.ScheduleNames, name)
	a.mem.Schedules.Put(name, s)
	i, found := slices.BinarySearchFunc(a.scheduleList, name, func(s *Schedule, name string) int {
		return cmp.Compare(s.Name, name)
	})
	switch {
	case s == nil:
		a.scheduleList = slices.Delete(a.scheduleList, i, i+1)
	case found:
		a.scheduleList[i] = s
	default:
		a.scheduleList = slices.Insert(a.scheduleList, i, s)
	}
}

// runsOf returns the unfinished tasks of a schedule, in the order of the queue.
func (x *index) runsOf(schedule string) []*unfinishedTask {
	return slices.SortedFunc(maps.Keys(x.runs[schedule]), compareOrder)
}

// setRun updates the unfinished tasks of a schedule after a change of task t. The parts of a step
// do not count: there can be thousands, and their step is unfinished, too.
func (x *index) setRun(t *Task, l *unfinishedTask) {
	if t.Step.GetPart() > 0 {
		return
	}
	runs := x.runs[t.Schedule.Name]
	if !t.Status.Final() {
		if runs == nil {
			runs = map[*unfinishedTask]bool{}
			x.runs[t.Schedule.Name] = runs
		}
		runs[l] = true
		return
	}
	if delete(runs, l); len(runs) == 0 {
		delete(x.runs, t.Schedule.Name)
	}
}

// Schedule returns the record of a schedule, nil if there is none.
func (s *State) Schedule(name string) *Schedule {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.mem.Schedules.ByName[name]
}

// Schedules returns the records of all schedules, sorted by name.
func (s *State) Schedules() []*Schedule {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Clone(s.scheduleList)
}

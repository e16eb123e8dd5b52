package scheduler

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
)

// Schedules knows what is not in the log: the times at which a schedule is due, which are its
// ticks, and the tasks that it then starts.
type Schedules interface {
	// Next returns the first tick after a time, or the zero time if there is none.
	Next(p *fsm.SchedulePlan, after time.Time) (time.Time, error)
	// Start sets f.Task or f.Workflow to what a schedule starts now. The error is for the owner of
	// the schedule, for example that they may no longer run this task.
	Start(s *fsm.Schedule, f *fsm.ScheduleFire, now time.Time) error
	// OfPacks returns the schedules in the code of the installed packs.
	OfPacks() []*fsm.SchedulePut
}

const (
	// maxLate is how late a tick can be without counting as missed. A change of leader takes less.
	maxLate = time.Minute
	// maxMissed is the largest number of missed ticks of a schedule that each queue a task, with
	// fsm.MissedAll.
	maxMissed = 100
	// maxSetBack is how far the clocks can be set back without any tick coming twice. If it is
	// more, the clocks must have been wrong before, and schedules follow the new time. The cron of
	// Linux has the same limit.
	maxSetBack = 3 * time.Hour
	// retryTick is how long a schedule waits before it tries again if the queue is full.
	retryTick = time.Second
	// maxTickTime limits the work on schedules for one entry, because tasks wait for it. Ten
	// thousand schedules may be due, and each checks a request, which may be a workflow with a
	// thousand steps.
	maxTickTime = 10 * time.Millisecond
)

// ticks says when the leader must look at the schedules again.
type ticks struct {
	agenda  agenda
	changed atomic.Bool // a schedule changed since the leader last looked
	refused atomic.Bool // the log refused a tick; upkeep makes the leader look again
	dueMs   int64       // by the cluster's time; used by run only
	offset  int64       // fsm.State.ClockOffset when dueMs was set; used by run only
}

// endedTick is a tick that a log entry ends.
type endedTick struct {
	schedule string
	command  int // index in the entry
	late     time.Duration
}

// endTicks adds a command to the entry for each schedule that is due.
func (t *term) endTicks(e *entry) {
	offset := e.now - e.clock
	if t.ticks.changed.Swap(false) || offset != t.ticks.offset {
		t.ticks.dueMs, t.ticks.offset = 0, offset
	}
	if e.now < t.ticks.dueMs {
		return
	}
	t.ticks.dueMs = e.now + time.Hour.Milliseconds()
	if t.cfg.Schedules == nil {
		return
	}
	ending := t.flight.schedules() // before the state, which may change in between
	t.ticks.agenda.update(t.cfg.State, offset, func(s *fsm.Schedule) int64 { return t.nextLook(s, e) })
	// Begin with the one that was due first. Otherwise, the last ones might never have a turn.
	began := time.Now()
	t.ticks.agenda.byTime.Ascend(func(item agendaItem) bool {
		if item.ms > e.now || e.isFull() || time.Since(began) > maxTickTime {
			t.ticks.dueMs = min(t.ticks.dueMs, max(item.ms, e.now))
			return false
		}
		if ending[item.name] {
			return true
		}
		if s := findSchedule(t.cfg.State, item.name); s != nil && !s.Paused {
			t.ticks.dueMs = min(t.ticks.dueMs, t.endTick(e, s))
		}
		return true
	})
}

func (e *entry) isFull() bool { return len(e.cmds) >= maxEntryCommands || e.bytes >= maxEntryBytes }

// nextLook returns from when endTick has something to do for a schedule that is not paused, by the cluster's time.
func (t *term) nextLook(s *fsm.Schedule, e *entry) (ms int64) {
	due, ok := s.DueAt(e.now - e.clock)
	switch {
	case !ok: // its only tick is over; the schedule is kept as long as a finished task
		return s.PlannedMs + e.now - e.clock + t.cfg.KeepFinished.Milliseconds()
	case wasSetBack(s, e.clock):
		return 0
	}
	return due
}

// wasSetBack reports whether a schedule follows the clocks, and these were set back by a lot since it was planned.
func wasSetBack(s *fsm.Schedule, clock int64) bool {
	return s.PlannedMs > clock+maxSetBack.Milliseconds() && s.Plan.Cron != "" && !s.Plan.IsInterval()
}

// endTick adds a command if a schedule is due. It returns when to look at the schedule again, by
// the cluster's time, unless the command changes the schedule.
func (t *term) endTick(e *entry, s *fsm.Schedule) (againMs int64) {
	const never = 1 << 62
	due, ok := s.DueAt(e.now - e.clock)
	if !ok {
		if removeMs := t.nextLook(s, e); removeMs > e.now {
			return removeMs
		}
		remove := &fsm.ScheduleRemove{Name: s.Name, Version: s.Version}
		e.add(&fsm.Command{Kind: &fsm.Command_ScheduleRemove{ScheduleRemove: remove}}, origin{})
		return never
	}
	f, err := t.nextTick(s, e, due)
	switch {
	case err != nil:
		t.log.Warn("could not find the next time of a schedule", "schedule", s.Name, "err", err)
		return e.now + time.Minute.Milliseconds()
	case f == nil:
		return due
	}
	if tasks := f.NewTasks(); len(tasks) > 0 {
		a := admission{&fsm.Submit{Tasks: tasks}, &fsm.Actor{User: s.Owner}, f.Workflow != nil}
		switch out := t.checkLimits(a, e); {
		case out.GetTooLarge():
			f.Task, f.Workflow, f.Reason, f.Error = nil, nil, fsm.ReasonError, out.Message
		case out != nil:
			return e.now + retryTick.Milliseconds()
		default:
			e.countSubmitted(s.Owner, len(tasks))
		}
	}
	late := time.Duration(max(0, e.now-due)) * time.Millisecond
	e.ticks = append(e.ticks, endedTick{s.Name, len(e.cmds), late})
	e.add(&fsm.Command{Kind: &fsm.Command_ScheduleFire{ScheduleFire: f}}, origin{})
	return never
}

// nextTick returns the command for a schedule whose next tick is at dueMs, by the cluster's time.
// It returns nil if there is nothing to do yet.
func (t *term) nextTick(s *fsm.Schedule, e *entry, dueMs int64) (*fsm.ScheduleFire, error) {
	f := &fsm.ScheduleFire{Name: s.Name, Version: s.Version, TickMs: s.NextMs}
	if wasSetBack(s, e.clock) { // plan the next tick anew, and start nothing now
		var err error
		f.NextMs, err = t.tickAfter(s.Plan, e.clock)
		return f, err
	}
	if dueMs > e.now {
		return nil, nil
	}
	now := s.NextMs + e.now - dueMs // by the same clocks as the tick
	last, missed, err := t.lastTick(s, now)
	if err == nil {
		f.NextMs, err = t.tickAfter(s.Plan, last)
	}
	if err != nil {
		return nil, err
	}
	if last != f.TickMs {
		f.LastMs = last
	}
	if missed {
		f.Reason = fsm.ReasonMissed
		return f, nil
	}
	if err := t.cfg.Schedules.Start(s, f, time.UnixMilli(e.clock)); err != nil {
		f.Task, f.Workflow, f.Reason, f.Error = nil, nil, fsm.ReasonError, err.Error()
	}
	return f, nil
}

// lastTick returns the last of the ticks that end with one command. That is usually the next tick,
// but a later one if the cluster was down. missed is true if they queue no task.
func (t *term) lastTick(s *fsm.Schedule, now int64) (last int64, missed bool, err error) {
	if now-s.NextMs <= maxLate.Milliseconds() {
		return s.NextMs, false, nil
	}
	if s.Plan.Missed == fsm.MissedAll {
		newest, err := t.newestTicks(s, now, maxMissed+1)
		if err != nil || len(newest) <= maxMissed {
			return s.NextMs, false, err
		}
		return newest[0], true, nil
	}
	newest, err := t.newestTicks(s, now, 1)
	if err != nil {
		return 0, false, err
	}
	last = newest[0]
	return last, s.Plan.Missed == fsm.MissedSkip && now-last > maxLate.Milliseconds(), nil
}

// newestTicks returns the last n ticks of a schedule that is due, oldest first, or all of them if
// there are fewer.
func (t *term) newestTicks(s *fsm.Schedule, now int64, n int) ([]int64, error) {
	first := s.NextMs
	if s.Plan.IsInterval() {
		next, err := t.tickAfter(s.Plan, first)
		if err != nil {
			return nil, err
		}
		count := (now-first)/(next-first) + 1
		newest := make([]int64, min(count, int64(n)))
		for i := range newest {
			newest[i] = first + (next-first)*(count-int64(len(newest)-i))
		}
		return newest, nil
	}
	// Look back further and further, because some schedules have a tick every minute, and others
	// not even one a year.
	for window := time.Minute.Milliseconds(); ; window *= 2 {
		newest, from := []int64{first}, now-window
		if from > first {
			newest = nil
		}
		for at := max(first, from); ; {
			next, err := t.tickAfter(s.Plan, at)
			if err != nil {
				return nil, err
			}
			if next == 0 || next > now {
				break
			}
			newest, at = append(newest, next), next
		}
		if len(newest) >= n || from <= first {
			return newest[max(0, len(newest)-n):], nil
		}
	}
}

// tickAfter returns the first tick after a time in ms, 0 if there is none.
func (t *term) tickAfter(p *fsm.SchedulePlan, ms int64) (int64, error) {
	next, err := t.cfg.Schedules.Next(p, time.UnixMilli(ms))
	if err != nil || next.IsZero() {
		return 0, err
	}
	return next.UnixMilli(), nil
}

// prepareSchedulePut sets the first tick of a schedule. It returns false if this node does not
// understand the plan.
func (t *term) prepareSchedulePut(c *fsm.SchedulePut, clock int64) bool {
	if t.cfg.Schedules == nil || c.Plan == nil {
		return false
	}
	var err error
	if c.NextMs = c.Plan.AtMs; c.Plan.Cron != "" {
		c.NextMs, err = t.tickAfter(c.Plan, clock)
	}
	return err == nil
}

// ticksEnded makes the leader look at the schedules of an entry again, because they are still due
// if the entry failed. If the log refused a tick, for example because a pack is being removed, the
// leader waits until the next upkeep. Otherwise, it would fill the log with such commands.
func (t *term) ticksEnded(e *entry, outs []*fsm.Outcome) {
	if len(e.ticks) == 0 {
		return
	}
	for _, tick := range e.ticks {
		if outs != nil && (outs[tick.command].Code == fsm.Code_NO_PACK || outs[tick.command].Code == fsm.Code_INVALID) {
			t.ticks.refused.Store(true)
			return
		}
	}
	t.ticks.changed.Store(true)
}

// observeTicks counts the ticks that an entry has ended.
func (t *term) observeTicks(e *entry, outs []*fsm.Outcome) {
	for _, tick := range e.ticks {
		f, out := e.cmds[tick.command].GetScheduleFire(), outs[tick.command]
		outcome := f.Reason
		switch {
		case out.Code != fsm.Code_OK || outcome == "" && len(f.NewTasks()) == 0:
			continue
		case len(out.Ids) > 0:
			outcome = "queued"
			t.metrics.late.Observe(tick.late.Seconds())
		case outcome == "":
			outcome = fsm.ReasonOverlap
		}
		t.metrics.ticks.WithLabelValues(outcome).Inc()
	}
}

// startPackUpdate updates the schedules of packs if the installed packs may have changed.
func (t *term) startPackUpdate(ctx context.Context) {
	if t.cfg.Schedules == nil || !t.packsChanged.Load() || t.cfg.State.Level() < fsm.Level2 ||
		!t.packsUpdate.CompareAndSwap(false, true) {
		return
	}
	t.packsChanged.Store(false)
	t.wg.Go(func() {
		defer t.packsUpdate.Store(false)
		if err := t.updatePacks(ctx); err != nil {
			t.log.Debug("could not update the schedules of packs", "err", err)
			t.packsFailed.Store(true)
		}
	})
}

// updatePacks makes the schedules of packs match the installed packs.
func (t *term) updatePacks(ctx context.Context) error {
	wanted := t.cfg.Schedules.OfPacks()
	byName := make(map[string]*fsm.SchedulePut, len(wanted))
	for _, p := range wanted {
		byName[p.Name] = p
	}
	var cmds []*fsm.Command
	for _, s := range t.cfg.State.Schedules() {
		if s.Plan.Pack == "" {
			continue
		}
		p := byName[s.Name]
		if p == nil {
			cmds = append(cmds, &fsm.Command{Kind: &fsm.Command_ScheduleRemove{
				ScheduleRemove: &fsm.ScheduleRemove{Name: s.Name, Version: s.Version},
			}})
			continue
		}
		p.Paused, p.Version = s.Paused, s.Version
		if p.Owner == s.Owner && proto.Equal(p.Plan, s.Plan) {
			delete(byName, p.Name)
		}
	}
	for _, p := range wanted {
		if byName[p.Name] != nil {
			cmds = append(cmds, &fsm.Command{Kind: &fsm.Command_SchedulePut{SchedulePut: p}})
		}
	}
	if cmds == nil {
		return nil
	}
	outs, err := t.do(ctx, cmds)
	for i, out := range outs {
		switch {
		case err != nil:
		case out.Code == fsm.Code_CONFLICT: // a user has just paused it
			err = out.Code.Err()
		case out.Code == fsm.Code_INVALID:
			t.log.Warn("could not create the schedule of a pack", "schedule", cmds[i].GetSchedulePut().GetName())
		}
	}
	return err
}

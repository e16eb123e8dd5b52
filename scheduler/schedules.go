package scheduler

import (
	"context"
	"time"

	"pytasks/fsm"
	"pytasks/scheduler/internal/schedules"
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

// maxTickTime limits the work on schedules for one entry, because tasks wait for it. Ten
// thousand schedules may be due, and each checks a request, which may be a workflow with a
// thousand steps.
const maxTickTime = 10 * time.Millisecond

// endTicks adds a command to the entry for each schedule that is due.
func (t *term) endTicks(e *entry) {
	e.firstTick = len(e.cmds)
	began := time.Now()
	isFull := func() bool { return e.isFull() || time.Since(began) > maxTickTime }
	failed := t.agenda.Fire(schedules.Time{NowMs: e.now, ClockMs: e.clock}, isFull, func(tick schedules.Tick) bool {
		if f := tick.GetScheduleFire(); f != nil && !t.admitTick(e, f, tick.Owner) {
			return false
		}
		e.ticks = append(e.ticks, tick)
		e.add(tick.Command, origin{})
		return true
	})
	for name, err := range failed {
		t.log.Warn("could not find the next time of a schedule", "schedule", name, "err", err)
	}
}

// admitTick reports whether the queue has room for the tasks of a tick. If they could never fit, it makes
// the tick record an error instead.
func (t *term) admitTick(e *entry, f *fsm.ScheduleFire, owner string) bool {
	tasks := f.NewTasks()
	if len(tasks) == 0 {
		return true
	}
	out := t.checkLimits(admission{&fsm.Submit{Tasks: tasks}, &fsm.Actor{User: owner}, f.Workflow != nil}, e)
	if out == nil {
		e.countSubmitted(owner, len(tasks))
	} else if out.TooLarge {
		f.Task, f.Workflow, f.Reason, f.Error = nil, nil, fsm.ReasonError, out.Message
	}
	return out == nil || out.TooLarge
}

// settleTicks passes the outcomes of an entry's ticks to the agenda, and counts them. outs is nil if the entry failed.
func (t *term) settleTicks(e *entry, outs []*fsm.Outcome) {
	if len(e.ticks) == 0 {
		return
	}
	if outs != nil {
		outs = outs[e.firstTick:][:len(e.ticks)]
	}
	t.agenda.Settle(e.ticks, outs)
	for i, out := range outs {
		f := e.ticks[i].GetScheduleFire()
		outcome := f.GetReason()
		switch {
		case f == nil || out.Code != fsm.Code_OK || outcome == "" && len(f.NewTasks()) == 0:
			continue
		case len(out.Ids) > 0:
			outcome = "queued"
			t.metrics.late.Observe(e.ticks[i].Late.Seconds())
		case outcome == "":
			outcome = fsm.ReasonOverlap
		}
		t.metrics.ticks.WithLabelValues(outcome).Inc()
	}
}

// startPackUpdate updates the schedules of packs if the installed packs may have changed.
func (t *term) startPackUpdate(ctx context.Context) {
	if t.cfg.Schedules == nil || !t.packsChanged.Load() || t.state.Level() < fsm.Level2 ||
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
	cmds := schedules.MatchPacks(t.cfg.Schedules.OfPacks(), t.state.Schedules())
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

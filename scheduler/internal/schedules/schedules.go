// Package schedules decides when schedules fire, and what happens to the ticks that the cluster has
// missed. It does no I/O: the records and the time go in, and commands for the log come out.
package schedules

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/btree"
	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
)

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
)

// State is the part of fsm.State that an Agenda reads.
type State interface {
	Schedules() []*fsm.Schedule
	Schedule(name string) *fsm.Schedule
}

// Planner is the part of scheduler.Schedules that an Agenda needs.
type Planner interface {
	Next(p *fsm.SchedulePlan, after time.Time) (time.Time, error)
	Start(s *fsm.Schedule, f *fsm.ScheduleFire, now time.Time) error
}

// Time is the time of a log entry, by the cluster's time and by the members' clocks.
type Time struct{ NowMs, ClockMs int64 }

func (t Time) offset() int64 { return t.NowMs - t.ClockMs }

// Agenda sorts the schedules that are not paused by when the leader must look at them. So a tick costs the
// same however many schedules there are. Any goroutine may call Observe and Settle, but only one the rest.
type Agenda struct {
	state        State
	planner      Planner
	keepFinished time.Duration

	mu      sync.Mutex
	changed []string        // guarded by mu; names of the schedules that have changed since the last update
	loaded  bool            // guarded by mu; all other schedules are up to date
	ending  map[string]bool // guarded by mu; schedules whose tick is in an entry in flight

	stale   atomic.Bool // dueMs may be too late
	refused atomic.Bool // the log refused a tick; see Retry

	byTime *btree.BTreeG[agendaItem]
	byName map[string]agendaItem
	dueMs  int64 // see DueMs
	offset int64 // fsm.State.ClockOffset at the last update
}

type agendaItem struct {
	ms   int64 // by the cluster's time
	name string
}

func (a agendaItem) before(b agendaItem) bool { return a.ms < b.ms || a.ms == b.ms && a.name < b.name }

// New returns the agenda of a new leader. With a nil planner, nothing is ever due. A schedule whose only
// tick is over is removed after keepFinished.
func New(state State, planner Planner, keepFinished time.Duration) *Agenda {
	return &Agenda{state: state, planner: planner, keepFinished: keepFinished, ending: map[string]bool{}}
}

// Observe notes which schedules have changed.
func (a *Agenda) Observe(c fsm.Changes) {
	if !c.Schedules {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.loaded = a.loaded && !c.Reset; a.loaded {
		a.changed = append(a.changed, c.ScheduleNames...)
	}
	a.stale.Store(true)
}

// Tick is a ScheduleFire for a schedule that is due, or the ScheduleRemove for one that is over.
type Tick struct {
	*fsm.Command
	Owner string // of the schedule
	Late  time.Duration
}

// DueMs returns when Fire must be called next, by the cluster's time.
func (a *Agenda) DueMs() int64 { return a.dueMs }

// Fire calls add with a command for each schedule that is due, until isFull returns true. add returns false
// if the queue has no room for the command's tasks. The caller must Settle what it has added.
// Fire returns the schedules whose next tick it could not find, and tries them again after a minute.
func (a *Agenda) Fire(at Time, isFull func() bool, add func(Tick) bool) (failed map[string]error) {
	if !a.stale.Swap(false) && at.offset() == a.offset && at.NowMs < a.dueMs {
		return nil
	}
	a.dueMs = at.NowMs + time.Hour.Milliseconds()
	if a.planner == nil {
		return nil
	}
	failed = map[string]error{}
	ending := a.update(at)
	// Begin with the one that was due first. Otherwise, the last ones might never have a turn.
	a.byTime.Ascend(func(item agendaItem) bool {
		if item.ms > at.NowMs || isFull() {
			a.dueMs = min(a.dueMs, max(item.ms, at.NowMs))
			return false
		}
		if ending[item.name] {
			return true
		}
		if s := a.state.Schedule(item.name); s != nil && !s.Paused {
			againMs, err := a.endTick(s, at, add)
			if a.dueMs = min(a.dueMs, againMs); err != nil {
				failed[s.Name] = err
			}
		}
		return true
	})
	return failed
}

// Settle takes the outcomes of the ticks in an entry, nil if it failed. Their schedules may still be
// due. If the log refused a tick, for example because a pack is being removed, the next look waits for Retry.
// Otherwise, the leader would fill the log with such commands.
func (a *Agenda) Settle(ticks []Tick, outs []*fsm.Outcome) {
	a.mu.Lock()
	defer a.mu.Unlock()
	fired, refused := false, false
	for i, tick := range ticks {
		if f := tick.GetScheduleFire(); f != nil {
			delete(a.ending, f.Name)
			fired = true
			refused = refused || outs != nil && (outs[i].Code == fsm.Code_NO_PACK || outs[i].Code == fsm.Code_INVALID)
		}
	}
	if refused {
		a.refused.Store(true)
	} else if fired {
		a.stale.Store(true)
	}
}

// Retry lets Fire repeat the ticks that the log has refused.
func (a *Agenda) Retry() {
	if a.refused.Swap(false) {
		a.stale.Store(true)
	}
}

// update reads the schedules that have changed, or all of them if the clocks were set. It returns those
// whose ticks were in flight before it read the state.
func (a *Agenda) update(at Time) (ending map[string]bool) {
	a.mu.Lock()
	changed, loaded, ending := a.changed, a.loaded, maps.Clone(a.ending)
	a.changed, a.loaded = nil, true
	a.mu.Unlock()
	if !loaded || at.offset() != a.offset {
		a.byTime, a.byName, a.offset = btree.NewG(32, agendaItem.before), map[string]agendaItem{}, at.offset()
		for _, s := range a.state.Schedules() {
			changed = append(changed, s.Name)
		}
	}
	for _, name := range changed {
		if old, ok := a.byName[name]; ok {
			a.byTime.Delete(old)
			delete(a.byName, name)
		}
		if s := a.state.Schedule(name); s != nil && !s.Paused {
			item := agendaItem{a.nextLook(s, at), name}
			a.byName[name] = item
			a.byTime.ReplaceOrInsert(item)
		}
	}
	return ending
}

// nextLook returns from when endTick has something to do for a schedule that is not paused, by the cluster's time.
func (a *Agenda) nextLook(s *fsm.Schedule, at Time) (ms int64) {
	due, ok := s.DueAt(at.offset())
	switch {
	case !ok: // its only tick is over; the schedule is kept as long as a finished task
		return s.PlannedMs + at.offset() + a.keepFinished.Milliseconds()
	case wasSetBack(s, at.ClockMs):
		return 0
	}
	return due
}

// endTick adds a command if a schedule is due. It returns when to look at the schedule again, by
// the cluster's time, unless the command changes the schedule.
func (a *Agenda) endTick(s *fsm.Schedule, at Time, add func(Tick) bool) (againMs int64, err error) {
	const never = 1 << 62
	if ms := a.nextLook(s, at); ms > at.NowMs {
		return ms, nil
	}
	due, ok := s.DueAt(at.offset())
	if !ok {
		add(Tick{Command: removal(s)})
		return never, nil
	}
	f, err := a.nextTick(s, at, due)
	if err != nil {
		return at.NowMs + time.Minute.Milliseconds(), err
	}
	late := time.Duration(max(0, at.NowMs-due)) * time.Millisecond
	if !add(Tick{&fsm.Command{Kind: &fsm.Command_ScheduleFire{ScheduleFire: f}}, s.Owner, late}) {
		return at.NowMs + retryTick.Milliseconds(), nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ending[s.Name] = true
	return never, nil
}

// wasSetBack reports whether a schedule follows the clocks, and these were set back by a lot since it was planned.
func wasSetBack(s *fsm.Schedule, clock int64) bool {
	return s.PlannedMs > clock+maxSetBack.Milliseconds() && s.Plan.Cron != "" && !s.Plan.IsInterval()
}

// nextTick returns the command for a schedule whose next tick is at dueMs, by the cluster's time.
func (a *Agenda) nextTick(s *fsm.Schedule, at Time, dueMs int64) (*fsm.ScheduleFire, error) {
	f := &fsm.ScheduleFire{Name: s.Name, Version: s.Version, TickMs: s.NextMs}
	if wasSetBack(s, at.ClockMs) { // plan the next tick anew, and start nothing now
		var err error
		f.NextMs, err = a.tickAfter(s.Plan, at.ClockMs)
		return f, err
	}
	now := s.NextMs + at.NowMs - dueMs // by the same clocks as the tick
	last, missed, err := a.lastTick(s, now)
	if err == nil {
		f.NextMs, err = a.tickAfter(s.Plan, last)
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
	if err := a.planner.Start(s, f, time.UnixMilli(at.ClockMs)); err != nil {
		f.Task, f.Workflow, f.Reason, f.Error = nil, nil, fsm.ReasonError, err.Error()
	}
	return f, nil
}

// lastTick returns the last of the ticks that end with one command. That is usually the next tick,
// but a later one if the cluster was down. missed is true if they queue no task.
func (a *Agenda) lastTick(s *fsm.Schedule, now int64) (last int64, missed bool, err error) {
	if now-s.NextMs <= maxLate.Milliseconds() {
		return s.NextMs, false, nil
	}
	if s.Plan.Missed == fsm.MissedAll {
		newest, err := a.newestTicks(s, now, maxMissed+1)
		if err != nil || len(newest) <= maxMissed {
			return s.NextMs, false, err
		}
		return newest[0], true, nil
	}
	newest, err := a.newestTicks(s, now, 1)
	if err != nil {
		return 0, false, err
	}
	last = newest[0]
	return last, s.Plan.Missed == fsm.MissedSkip && now-last > maxLate.Milliseconds(), nil
}

// newestTicks returns the last n ticks of a schedule that is due, oldest first, or all of them if
// there are fewer.
func (a *Agenda) newestTicks(s *fsm.Schedule, now int64, n int) ([]int64, error) {
	first := s.NextMs
	if s.Plan.IsInterval() {
		next, err := a.tickAfter(s.Plan, first)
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
			next, err := a.tickAfter(s.Plan, at)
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
func (a *Agenda) tickAfter(p *fsm.SchedulePlan, ms int64) (int64, error) {
	next, err := a.planner.Next(p, time.UnixMilli(ms))
	if err != nil || next.IsZero() {
		return 0, err
	}
	return next.UnixMilli(), nil
}

// SetFirstTick completes a SchedulePut. It returns false if this node does not understand the plan.
func (a *Agenda) SetFirstTick(c *fsm.SchedulePut, clockMs int64) bool {
	if a.planner == nil || c.Plan == nil {
		return false
	}
	var err error
	if c.NextMs = c.Plan.AtMs; c.Plan.Cron != "" {
		c.NextMs, err = a.tickAfter(c.Plan, clockMs)
	}
	return err == nil
}

// MatchPacks returns the commands that make the stored schedules of packs match those in their code.
func MatchPacks(wanted []*fsm.SchedulePut, stored []*fsm.Schedule) (cmds []*fsm.Command) {
	byName := make(map[string]*fsm.SchedulePut, len(wanted))
	for _, p := range wanted {
		byName[p.Name] = p
	}
	for _, s := range stored {
		if s.Plan.Pack == "" {
			continue
		}
		p := byName[s.Name]
		if p == nil {
			cmds = append(cmds, removal(s))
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
	return cmds
}

func removal(s *fsm.Schedule) *fsm.Command {
	remove := &fsm.ScheduleRemove{Name: s.Name, Version: s.Version}
	return &fsm.Command{Kind: &fsm.Command_ScheduleRemove{ScheduleRemove: remove}}
}

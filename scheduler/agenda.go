package scheduler

import (
	"sync"

	"github.com/google/btree"

	"pytasks/fsm"
)

// agenda sorts the schedules that are not paused by when the leader must look at them. So a tick costs the
// same however many schedules there are. The zero value is ready for use.
type agenda struct {
	mu      sync.Mutex
	changed []string // guarded by mu; names of the schedules that have changed since the last update
	loaded  bool     // guarded by mu; all other schedules are up to date

	// The other fields are used by run only.

	byTime *btree.BTreeG[agendaItem]
	byName map[string]agendaItem
	offset int64 // fsm.State.ClockOffset at the last update
}

type agendaItem struct {
	ms   int64 // by the cluster's time
	name string
}

func (a agendaItem) before(b agendaItem) bool { return a.ms < b.ms || a.ms == b.ms && a.name < b.name }

// observe notes which schedules have changed.
func (a *agenda) observe(c fsm.Changes) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.loaded = a.loaded && !c.Reset; a.loaded {
		a.changed = append(a.changed, c.ScheduleNames...)
	}
}

// update reads the schedules that have changed, or all of them if the clocks were set.
func (a *agenda) update(state State, offset int64, timeOf func(*fsm.Schedule) int64) {
	a.mu.Lock()
	changed, loaded := a.changed, a.loaded
	a.changed, a.loaded = nil, true
	a.mu.Unlock()
	if !loaded || offset != a.offset {
		a.byTime, a.byName, a.offset = btree.NewG(32, agendaItem.before), map[string]agendaItem{}, offset
		for _, s := range state.Schedules() {
			changed = append(changed, s.Name)
		}
	}
	for _, name := range changed {
		if old, ok := a.byName[name]; ok {
			a.byTime.Delete(old)
			delete(a.byName, name)
		}
		if s := findSchedule(state, name); s != nil && !s.Paused {
			item := agendaItem{timeOf(s), name}
			a.byName[name] = item
			a.byTime.ReplaceOrInsert(item)
		}
	}
}

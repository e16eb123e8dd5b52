package fsm

import (
	"strings"

	"pytasks/fsm/internal/ready"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
	"pytasks/taskpacks/forms"
)

// Limits that Apply checks must be the same on all nodes.
const (
	// MaxTypeLimits limits the number of limits of task types.
	MaxTypeLimits = 1000
	// MaxLimitKey limits the length of a limit key, in bytes.
	MaxLimitKey = 512
	// MaxRatePeriod is the longest period of a rate, in ms: a year.
	MaxRatePeriod = forms.MaxRatePeriod

	maxLimitedType = 255 // bytes
)

func validLimit(l *Limit) bool {
	return l == nil || l.Key != "" && len(l.Key) <= MaxLimitKey && validRate(l.Rate)
}

func validRate(r *Rate) bool {
	return r == nil || forms.ValidRate(r.Tasks, r.PerMs)
}

// cloneLimit is record.Detach with two allocations less, because every task of a user may have a limit.
func cloneLimit(l *Limit) *Limit {
	if l == nil {
		return nil
	}
	return &Limit{Key: strings.Clone(l.Key), Running: l.Running, Rate: l.Rate}
}

func plainRate(r *Rate) ready.Rate { return ready.Rate{Tasks: r.GetTasks(), PerMs: r.GetPerMs()} }

func rateOf(r ready.Rate) *Rate {
	if r.Tasks == 0 {
		return nil
	}
	return &Rate{Tasks: r.Tasks, PerMs: r.PerMs}
}

// setLimit adds the limit of a task type to the index, or replaces it.
func (c *contents) setLimit(l *TypeLimit) {
	c.index.ready.SetLimit(l.Type, ready.Limit{Running: l.Running, Rate: plainRate(l.Rate), Paused: l.Paused})
}

// limitPut sets or changes the limit of a task type. If the result allows everything, it removes the limit.
func (a *applier) limitPut(c *LimitPut) (*Outcome, error) {
	if c.Type == "" || len(c.Type) > maxLimitedType || !validRate(c.Rate) {
		return &Outcome{Code: Code_INVALID}, nil
	}
	old := a.mem.Limits.ByName[c.Type]
	if old == nil && len(a.mem.Limits.ByName) >= MaxTypeLimits {
		return &Outcome{Code: Code_INVALID}, nil
	}
	next := &TypeLimit{Running: c.Running, Rate: c.Rate, Paused: c.Paused}
	if c.KeepRunning {
		next.Running = old.GetRunning()
	}
	if c.KeepRate {
		next.Rate = old.GetRate()
	}
	if c.KeepPaused {
		next.Paused = old.GetPaused()
	}
	if next.Running == 0 && next.Rate == nil && !next.Paused {
		if old != nil {
			a.deleteLimit(old.Type)
		}
		return &Outcome{}, nil
	}
	next.Type, next.ChangedMs, next.ChangedBy = strings.Clone(c.Type), a.clock(), a.taskOwner()
	a.setLimit(next)
	a.mem.Limits.Put(next.Type, next)
	return &Outcome{}, nil
}

func (a *applier) limitRemove(c *LimitRemove) (*Outcome, error) {
	old := a.mem.Limits.ByName[c.Type]
	if old == nil {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	a.deleteLimit(old.Type)
	return &Outcome{}, nil
}

func (a *applier) deleteLimit(taskType string) {
	a.index.ready.RemoveLimit(taskType)
	a.mem.Limits.Put(taskType, nil)
}

// loadLimits adds the stored limits and rates to an index that has no tasks yet.
func (c *contents) loadLimits(tx store.Tx) error {
	c.index.ready.Advance(c.now)
	if tables.ReadMeta(tx).Level >= Level3 {
		c.index.ready.SeparateOwners()
	}
	for _, l := range c.mem.Limits.ByName {
		c.setLimit(l)
	}
	return tx.Bucket(tables.BucketRates).Each(func(key, val []byte) error {
		if err := c.index.ready.LoadRate(string(key), int64(tables.ReadU64(val))); err != nil {
			return store.Damaged("the rate %q: %w", key, err)
		}
		return nil
	})
}

// LimitUse describes one limit, and how much of it is in use.
type LimitUse struct {
	Key     string // of the tasks; "" for the limit of a task type
	Type    string // task type, "pack.*" or "*"; "" for a key
	Limit   uint32 // how many tasks may run at once; 0 means any number
	Rate    *Rate
	Paused  bool
	Running int // tasks that run now
	Pending int
	Free    int   // how many more tasks may start now
	OpensMs int64 // when the rate allows the next start, by the cluster's time; 0 means now

	ChangedMs int64  // as in TypeLimit; 0 for a key
	ChangedBy string // as in TypeLimit; "" for a key
}

// limitUse adds what only the record of a limit has. mu is held.
func (s *State) limitUse(u ready.Use) LimitUse {
	stored := s.mem.Limits.ByName[u.Type] // nil for a key
	return LimitUse{
		Key: u.Key, Type: u.Type, Limit: u.Limit.Running, Rate: rateOf(u.Limit.Rate), Paused: u.Limit.Paused,
		Running: u.Running, Pending: u.Pending, Free: u.Free, OpensMs: u.OpensMs,
		ChangedMs: stored.GetChangedMs(), ChangedBy: stored.GetChangedBy(),
	}
}

// LimitsOf returns the limits that apply to an unfinished task.
func (s *State) LimitsOf(k Key) (uses []LimitUse) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if l := s.index.tasks[k]; l != nil {
		s.index.ready.EachUse(&l.Task, func(u ready.Use) { uses = append(uses, s.limitUse(u)) })
	}
	return uses
}

// TypeLimits returns the limits of task types, sorted by type.
func (s *State) TypeLimits() []LimitUse {
	s.mu.RLock()
	defer s.mu.RUnlock()
	uses := []LimitUse{}
	for _, l := range s.mem.Limits.Sorted() {
		uses = append(uses, s.limitUse(s.index.ready.UseOfType(l.Type)))
	}
	return uses
}

// KeyLimit returns the limit of the newest task with a limit key, nil if no unfinished task has the key.
func (s *State) KeyLimit(key string) *Limit {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if l, ok := s.index.ready.KeyLimit(key); ok {
		return &Limit{Key: key, Running: l.Running, Rate: rateOf(l.Rate)}
	}
	return nil
}

// ParseRate parses a rate: a number of tasks and a period, such as 10/m or 5/30s.
func ParseRate(text string) (*Rate, bool) {
	tasks, perMs, ok := forms.Rate(text)
	return &Rate{Tasks: tasks, PerMs: perMs}, ok
}

// CoversType reports whether a limit applies to a task type. limited is the type of the limit: a task
// type, "pack.*" or "*".
func CoversType(limited, taskType string) bool { return forms.CoversType(limited, taskType) }

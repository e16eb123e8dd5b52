package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"pytasks/fsm/store"
)

// Limits that Apply checks must be the same on all nodes.
const (
	// MaxTypeLimits limits the number of limits of task types.
	MaxTypeLimits = 1000
	// MaxLimitKey limits the length of a limit key, in bytes.
	MaxLimitKey = 512
	// maxRateKeys limits the limit keys for which the state remembers a rate: see forgetRates.
	maxRateKeys = 100_000
	// MaxRatePeriod is the longest period of a rate, in ms: a year.
	MaxRatePeriod = 366 * 24 * 3600 * 1000
)

func (l *Limit) valid() bool {
	return l == nil || l.Key != "" && len(l.Key) <= MaxLimitKey && l.Rate.valid()
}

func (r *Rate) valid() bool {
	return r == nil || r.Tasks > 0 && r.PerMs > 0 && r.PerMs <= MaxRatePeriod
}

func (l *Limit) clone() *Limit {
	if l == nil {
		return nil
	}
	return &Limit{Key: strings.Clone(l.Key), Running: l.Running, Rate: l.Rate}
}

// typeLimit is the limit of a task type, with the numbers of tasks to which it applies.
type typeLimit struct {
	slots
	record *TypeLimit
}

// free returns how many more tasks of the type may start now.
func (l *typeLimit) free(nowUs int64) int {
	if l.record.Paused {
		return 0
	}
	return l.slots.free(l.record.Running, l.record.Rate, nowUs)
}

// CoversType reports whether a limit applies to a task type. limited is the type of the limit: a task
// type, "pack.*" or "*".
func CoversType(limited, taskType string) bool {
	prefix, isPattern := strings.CutSuffix(limited, "*")
	return limited == taskType || isPattern && strings.HasPrefix(taskType, prefix)
}

// limitsOf returns the limits that apply to a task type, sorted by their type.
func (x *index) limitsOf(taskType string) (limits []*typeLimit) {
	for limited, l := range x.limits {
		if CoversType(limited, taskType) {
			limits = append(limits, l)
		}
	}
	slices.SortFunc(limits, func(a, b *typeLimit) int { return cmp.Compare(a.record.Type, b.record.Type) })
	return limits
}

// setLimit adds or replaces the limit of a task type.
func (x *index) setLimit(record *TypeLimit) *typeLimit {
	if l := x.limits[record.Type]; l != nil {
		l.record = record
		return l
	}
	l := &typeLimit{record: record, slots: slots{id: typeRate + record.Type}}
	for _, line := range x.lines {
		if CoversType(record.Type, line.Type) {
			l.running += line.running
			l.pending += line.pending
		}
	}
	x.limits[record.Type] = l
	x.applyLimits()
	return l
}

// removeLimit removes the limit of a task type.
func (x *index) removeLimit(taskType string) {
	x.rates.set(&x.limits[taskType].slots, 0)
	delete(x.limits, taskType)
	x.applyLimits()
}

// applyLimits updates which limits apply to each task type.
func (x *index) applyLimits() {
	for _, ty := range x.types {
		ty.limits = x.limitsOf(ty.name)
	}
}

// limitPut sets or changes the limit of a task type. If the result allows everything, it removes the limit.
func (a *applier) limitPut(c *LimitPut) (*Outcome, error) {
	if c.Type == "" || len(c.Type) > maxPattern || !c.Rate.valid() {
		return &Outcome{Code: Code_INVALID}, nil
	}
	limit := a.index.limits[c.Type]
	if limit == nil && len(a.index.limits) >= MaxTypeLimits {
		return &Outcome{Code: Code_INVALID}, nil
	}
	old, next := new(TypeLimit), &TypeLimit{Running: c.Running, Rate: c.Rate, Paused: c.Paused}
	if limit != nil {
		old = limit.record
	}
	if c.KeepRunning {
		next.Running = old.Running
	}
	if c.KeepRate {
		next.Rate = old.Rate
	}
	if c.KeepPaused {
		next.Paused = old.Paused
	}
	if next.Running == 0 && next.Rate == nil && !next.Paused {
		if limit != nil {
			a.deleteLimit(c.Type)
		}
		return &Outcome{}, nil
	}
	next.Type, next.ChangedMs, next.ChangedBy = strings.Clone(c.Type), a.clock(), a.taskOwner()
	limit = a.index.setLimit(next)
	if limit.nextUs > 0 { // a higher rate applies at once: do not wait as long as the old one required
		a.setNext(&limit.slots, min(limit.nextUs, next.Rate.nextAfter(a.index.rates.nowUs)))
	}
	a.mem.limits.put(next.Type, next)
	return &Outcome{}, nil
}

func (a *applier) limitRemove(c *LimitRemove) (*Outcome, error) {
	if a.index.limits[c.Type] == nil {
		return &Outcome{Code: Code_NOT_FOUND}, nil
	}
	a.deleteLimit(c.Type)
	return &Outcome{}, nil
}

func (a *applier) deleteLimit(taskType string) {
	limit := a.index.limits[taskType]
	if limit.nextUs > 0 {
		a.mem.rates.put(limit.id, 0)
	}
	a.index.removeLimit(taskType)
	a.mem.limits.put(limit.record.Type, nil)
}

// auditText describes for the audit log what the command changes.
func (c *LimitPut) auditText() string {
	var words []string
	switch {
	case c.KeepRunning:
	case c.Running == 0:
		words = append(words, "running unlimited")
	default:
		words = append(words, fmt.Sprint("running ", c.Running))
	}
	switch {
	case c.KeepRate:
	case c.Rate == nil:
		words = append(words, "rate unlimited")
	default:
		words = append(words, "rate "+c.Rate.Text())
	}
	switch {
	case c.KeepPaused:
	case c.Paused:
		words = append(words, "paused")
	default:
		words = append(words, "not paused")
	}
	return strings.Join(words, ", ")
}

// loadLimits adds the stored limits to an index that has no tasks yet.
func (c *contents) loadLimits(tx store.Tx) error {
	x := c.index
	x.rates.nowUs, x.byOwner = c.now*1000, storedLevel(tx) >= Level3
	records, err := c.mem.limits.load(tx, nameOf)
	if err != nil {
		return err
	}
	for _, record := range records {
		x.setLimit(record)
	}
	return tx.Bucket(bucketRates).Each(func(key, val []byte) error {
		kind, name, _ := strings.Cut(string(key), "/")
		if limit := x.limits[name]; kind+"/" == typeRate && limit != nil {
			x.rates.set(&limit.slots, int64(readU64(val)))
		} else if kind+"/" == keyRate {
			x.rates.set(&x.keyFor(name).slots, int64(readU64(val)))
		} else if kind+"/" == paceRate {
			p, name, err := parsePaceID(name)
			if err != nil {
				return store.Damaged("the rate %q: %w", key, err)
			}
			x.rates.set(x.keyFor(name).paceFor(p), int64(readU64(val)))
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

func (x *index) useOfKey(k *limitKey, owner string, l *Limit) LimitUse {
	s := x.slotsFor(k, owner, l)
	u := LimitUse{Key: k.name, Limit: l.Running, Rate: l.Rate, Free: s.free(l.Running, l.Rate, x.rates.nowUs)}
	return x.withSlots(u, &s)
}

func (x *index) useOfType(l *typeLimit) LimitUse {
	r := l.record
	u := LimitUse{
		Type: r.Type, Limit: r.Running, Rate: r.Rate, Paused: r.Paused, Free: l.free(x.rates.nowUs),
		ChangedMs: r.ChangedMs, ChangedBy: r.ChangedBy,
	}
	return x.withSlots(u, &l.slots)
}

// withSlots returns u with the numbers of tasks in s, and with the time when the rate allows the next one.
func (x *index) withSlots(u LimitUse, s *slots) LimitUse {
	u.Running, u.Pending = s.running, s.pending
	if opens := s.opensUs(); u.Rate != nil && opens > x.rates.nowUs {
		u.OpensMs = (opens + 999) / 1000
	}
	return u
}

// LimitsOf returns the limits that apply to an unfinished task.
func (s *State) LimitsOf(k Key) (uses []LimitUse) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	l := s.index.tasks[k]
	if l == nil {
		return nil
	}
	for _, limit := range l.line.key.taskType.limits {
		uses = append(uses, s.index.useOfType(limit))
	}
	if l.keyed != nil {
		uses = append(uses, s.index.useOfKey(l.keyed.key, l.line.Owner, l.keyed.limit))
	}
	return uses
}

// TypeLimits returns the limits of task types, sorted by type.
func (s *State) TypeLimits() []LimitUse {
	s.mu.RLock()
	defer s.mu.RUnlock()
	uses := make([]LimitUse, 0, len(s.index.limits))
	for _, name := range slices.Sorted(maps.Keys(s.index.limits)) {
		uses = append(uses, s.index.useOfType(s.index.limits[name]))
	}
	return uses
}

// KeyLimit returns the limit of the newest task with a limit key, nil if no unfinished task has the key.
func (s *State) KeyLimit(key string) *Limit {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if k := s.index.keys[key]; k != nil && k.tasks > 0 {
		return k.limit
	}
	return nil
}

// mayStart reports whether the limits of a task let it start now.
func (x *index) mayStart(t *Task) bool {
	if t.Limit == nil && len(x.limits) == 0 { // most tasks: this saves a lookup
		return true
	}
	l := x.tasks[Key(t.Key)]
	return x.freeOfType(l.line.key.taskType) > 0 &&
		(l.keyed == nil || x.freeOfKey(l.keyed.key, l.line.Owner, l.keyed.limit) > 0)
}

// freeOfType returns how many more tasks of a type may start now.
func (x *index) freeOfType(ty *internedType) int {
	free := math.MaxInt32
	for _, limit := range ty.limits {
		free = min(free, limit.free(x.rates.nowUs))
	}
	return free
}

// countStart updates the limits that have a rate after a task has started.
func (a *applier) countStart(t *Task) {
	if t.Limit == nil && len(a.index.limits) == 0 {
		return
	}
	l := a.index.tasks[Key(t.Key)]
	for _, limit := range l.line.key.taskType.limits {
		if r := limit.record.Rate; r != nil {
			a.setNext(&limit.slots, r.nextAfter(max(limit.nextUs, a.index.rates.nowUs)))
		}
	}
	if l.keyed != nil {
		if r := l.keyed.limit.Rate; r != nil {
			a.countKeyStart(l.keyed.key, l.line.Owner, r)
		}
		a.index.update(l.keyed.key, nil)
		a.forgetRates()
	}
}

// forgetRates lets the next task of some limit keys start at once if the state remembers too many rates. It
// chooses the keys that would have to wait longest. Otherwise, anybody could fill the memory of all
// nodes with keys that allow one task a year.
func (a *applier) forgetRates() {
	for a.index.rates.all.Len() > a.index.rates.maxKeys+len(a.index.limits) {
		s := a.index.rates.latestKey()
		a.setNext(s, 0)
		a.index.update(s.key, nil)
	}
}

// setNext changes when the next task under a limit is due. 0 means now.
func (a *applier) setNext(s *slots, nextUs int64) {
	a.index.rates.set(s, nextUs)
	a.mem.rates.put(s.id, nextUs)
}

// openRates updates the limits whose rate has allowed another task to start since the last log entry.
func (a *applier) openRates() {
	x := a.index
	x.rates.nowUs = a.now * 1000
	for { // tasks may start a little before nextUs, see earlyUs
		s, ok := x.rates.awaited.Min()
		if !ok || s.opensUs() > x.rates.nowUs {
			break
		}
		x.rates.awaited.Delete(s)
		if s.key != nil {
			x.update(s.key, nil)
		}
	}
	for { // after nextUs, there is nothing left to remember
		s, ok := x.rates.all.Min()
		if !ok || s.nextUs > x.rates.nowUs {
			return
		}
		a.setNext(s, 0)
		if s.key != nil {
			x.update(s.key, nil)
		}
	}
}

package ready

import (
	"cmp"
	"slices"

	"pytasks/taskpacks/forms"
)

// typeLimit is the limit of a task type, with the numbers of tasks to which it applies.
type typeLimit struct {
	slots
	Limit
	limited string // task type, "pack.*" or "*"
}

// limitsOf returns the limits that apply to a task type, sorted by their type.
func (x *Queue) limitsOf(taskType string) (limits []*typeLimit) {
	for limited, l := range x.limits {
		if forms.CoversType(limited, taskType) {
			limits = append(limits, l)
		}
	}
	slices.SortFunc(limits, func(a, b *typeLimit) int { return cmp.Compare(a.limited, b.limited) })
	return limits
}

// SetLimit adds or replaces the limit of a task type.
func (x *Queue) SetLimit(limited string, limit Limit) {
	if l := x.limits[limited]; l != nil {
		l.Limit = limit
		if l.nextUs > 0 { // a higher rate applies at once: do not wait as long as the old one required
			x.setNext(&l.slots, min(l.nextUs, limit.Rate.nextAfter(x.rates.nowUs)))
		}
		return
	}
	l := &typeLimit{slots{id: typeRate + limited}, limit, limited}
	for _, line := range x.lines {
		if forms.CoversType(limited, line.Type) {
			l.running += line.running
			l.pending += line.pending
		}
	}
	x.limits[limited] = l
	x.applyLimits()
}

// RemoveLimit removes the limit of a task type, which must have one.
func (x *Queue) RemoveLimit(limited string) {
	if l := x.limits[limited]; l.nextUs > 0 {
		x.setNext(&l.slots, 0)
	}
	delete(x.limits, limited)
	x.applyLimits()
}

// applyLimits updates which limits apply to each task type.
func (x *Queue) applyLimits() {
	for _, ty := range x.types {
		ty.limits = x.limitsOf(ty.Name)
	}
}

// Limited reports whether a limit applies to a task.
func (l *Task) Limited() bool { return l.keyed != nil || l.Line.key.taskType.Limited() }

// MayStart reports whether the limits of a task let it start now.
func (x *Queue) MayStart(l *Task) bool {
	return x.isOpen(l.Line) && (l.keyed == nil || x.freeOfKey(l.keyed.key, l.Line.Owner, l.keyed.limit) > 0)
}

// isOpen reports whether the limits on its task type let another task of a line start.
func (x *Queue) isOpen(line *Line) bool {
	for _, limit := range line.key.taskType.limits {
		if limit.free(limit.Limit, x.rates.nowUs) == 0 {
			return false
		}
	}
	return true
}

// CountStart updates the limits that have a rate after a task has started.
func (x *Queue) CountStart(l *Task) {
	for _, limit := range l.Line.key.taskType.limits {
		if !limit.Rate.none() {
			x.setNext(&limit.slots, limit.Rate.nextAfter(max(limit.nextUs, x.rates.nowUs)))
		}
	}
	if l.keyed != nil {
		if r := l.keyed.limit.Rate; !r.none() {
			x.countKeyStart(l.keyed.key, l.Line.Owner, r)
		}
		x.update(l.keyed.key, nil)
		x.forgetRates()
	}
}

// Use says how much of a limit is in use.
type Use struct {
	Key, Type        string // the limit key or the limited type; the other is ""
	Limit            Limit
	Running, Pending int
	Free             int   // how many more tasks may start now
	OpensMs          int64 // when the rate allows the next start; 0 means now
}

// UseOfType returns the use of the limit of a task type, which must have one.
func (x *Queue) UseOfType(limited string) Use {
	l := x.limits[limited]
	return x.use(Use{Type: limited, Limit: l.Limit}, &l.slots)
}

// EachUse calls f for the limits that apply to a task: those of its type, then that of its key.
func (x *Queue) EachUse(l *Task, f func(Use)) {
	for _, limit := range l.Line.key.taskType.limits {
		f(x.use(Use{Type: limit.limited, Limit: limit.Limit}, &limit.slots))
	}
	if k := l.keyed; k != nil {
		s := x.slotsFor(k.key, l.Line.Owner, k.limit)
		f(x.use(Use{Key: k.key.name, Limit: k.limit}, &s))
	}
}

// use returns u with the numbers of tasks in s, and with the time when the rate allows the next one.
func (x *Queue) use(u Use, s *slots) Use {
	u.Running, u.Pending, u.Free = s.running, s.pending, s.free(u.Limit, x.rates.nowUs)
	if !u.Limit.Rate.none() && s.opensUs() > x.rates.nowUs {
		u.OpensMs = s.opensMs()
	}
	return u
}

package ready

import (
	"fmt"
	"slices"
)

// All users choose from the same limit keys, so that they can share a limit. That must not
// let one of them hold up the others. So the tasks of another user count for a task only if they state the
// same limit: the same number of running tasks, or the same rate. The tasks of its own user always count.

// runningGroup counts the running tasks of a limit key that have the same owner and Limit.Running.
type runningGroup struct {
	owner string
	limit uint32
	count int
}

// countRunning adds a task to the running ones if by is 1, and removes it if by is -1.
func (k *limitKey) countRunning(owner string, l Limit, by int) {
	k.running += by
	k.changed = true
	i := slices.IndexFunc(k.groups, func(g runningGroup) bool { return g.owner == owner && g.limit == l.Running })
	if i < 0 {
		i, k.groups = len(k.groups), append(k.groups, runningGroup{owner: owner, limit: l.Running})
	}
	if k.groups[i].count += by; k.groups[i].count == 0 {
		k.groups = slices.Delete(k.groups, i, i+1)
	}
}

// runningFor returns how many running tasks of a key count for a task with this owner and limit.
func (x *Queue) runningFor(k *limitKey, owner string, l Limit) (n int) {
	for _, g := range k.groups {
		if !x.byOwner || g.owner == owner || l.Running > 0 && g.limit == l.Running {
			n += g.count
		}
	}
	return n
}

// slotsFor returns the slots of a key as a task with this owner and limit sees them.
func (x *Queue) slotsFor(k *limitKey, owner string, l Limit) slots {
	s := slots{running: x.runningFor(k, owner, l), pending: k.pending, nextUs: k.nextUs}
	if p := k.paces[l.Rate]; p != nil {
		s.nextUs = max(s.nextUs, p.nextUs)
	}
	return s
}

// freeOfKey returns how many more tasks with this owner and limit may start now.
func (x *Queue) freeOfKey(k *limitKey, owner string, l Limit) int {
	s := x.slotsFor(k, owner, l)
	return s.free(l, x.rates.nowUs)
}

// SeparateOwners turns these rules on, also for the tasks that wait. Before, all tasks with a key count.
func (x *Queue) SeparateOwners() {
	if x.byOwner {
		return
	}
	x.byOwner = true
	for _, k := range x.keys {
		x.update(k, nil)
	}
}

// paceFor returns the slots of a rate, and adds them if necessary. With separate owners, a limit key has
// slots for each of its rates. So a task with one start a day does not delay those with a hundred a second,
// and they do not shorten its day.
func (k *limitKey) paceFor(p Rate) *slots {
	s := k.paces[p]
	if s == nil {
		if k.paces == nil {
			k.paces = map[Rate]*slots{}
		}
		s = &slots{id: fmt.Sprintf("%s%d:%d/%s", paceRate, p.Tasks, p.PerMs, k.name), key: k, pace: p}
		k.paces[p] = s
	}
	return s
}

// countPending adds a task to the pending ones of its rate if by is 1, and removes it if by is -1.
func (k *keyedTask) countPending(x *Queue, by int) {
	k.key.pending += by
	if !k.limit.Rate.none() {
		s := k.key.paceFor(k.limit.Rate)
		s.pending += by
		x.rates.updateAwaited(s)
		s.forgetIfUnused()
	}
}

// forgetIfUnused removes the slots of a pace from their key if there is nothing to remember.
func (s *slots) forgetIfUnused() {
	if !s.pace.none() && s.pending == 0 && s.nextUs == 0 {
		delete(s.key.paces, s.pace)
	}
}

// countKeyStart updates the rates of a limit key after a task of owner has started at the rate r.
func (x *Queue) countKeyStart(k *limitKey, owner string, r Rate) {
	nowUs := x.rates.nowUs
	own := &k.slots
	if x.byOwner {
		own = k.paceFor(r)
	}
	x.setNext(own, r.nextAfter(max(own.nextUs, nowUs)))
	if !x.byOwner {
		return
	}
	// The owner's next tasks with other rates wait, too, so that all together keep to the highest rate.
	for _, q := range k.queues {
		next, ok := q.tasks.Min()
		if !ok || q.line.Owner != owner || next.keyed.limit.Rate.none() {
			continue
		}
		other := next.keyed.limit.Rate
		s, dueUs := k.paceFor(other), min(r.nextAfter(nowUs), other.nextAfter(nowUs))
		if dueUs > s.nextUs {
			x.setNext(s, dueUs)
		}
	}
}

package fsm

import (
	"fmt"
	"slices"
	"strings"
)

// All users choose from the same limit keys, so that they can share a limit. From Level3 on, that must not
// let one of them hold up the others. So the tasks of another user count for a task only if they state the
// same limit: the same number of running tasks, or the same rate. The tasks of its own user always count.

// runningGroup counts the running tasks of a limit key that have the same owner and Limit.Running.
type runningGroup struct {
	owner string
	limit uint32
	count int
}

// countRunning adds a task to the running ones if by is 1, and removes it if by is -1.
func (k *limitKey) countRunning(owner string, l *Limit, by int) {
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
func (x *index) runningFor(k *limitKey, owner string, l *Limit) (n int) {
	for _, g := range k.groups {
		if !x.byOwner || g.owner == owner || l.Running > 0 && g.limit == l.Running {
			n += g.count
		}
	}
	return n
}

// slotsFor returns the slots of a key as a task with this owner and limit sees them.
func (x *index) slotsFor(k *limitKey, owner string, l *Limit) slots {
	s := slots{running: x.runningFor(k, owner, l), pending: k.pending, nextUs: k.nextUs}
	if p := k.paces[paceOf(l.Rate)]; p != nil {
		s.nextUs = max(s.nextUs, p.nextUs)
	}
	return s
}

// freeOfKey returns how many more tasks with this owner and limit may start now.
func (x *index) freeOfKey(k *limitKey, owner string, l *Limit) int {
	s := x.slotsFor(k, owner, l)
	return s.free(l.Running, l.Rate, x.rates.nowUs)
}

// separateOwners applies the rules of Level3 to the tasks that wait.
func (x *index) separateOwners() {
	x.byOwner = true
	for _, k := range x.keys {
		x.update(k, nil)
	}
}

// pace is a Rate as the key of a map. From Level3 on, a limit key has slots for each of its rates. So a task
// with one start a day does not delay those with a hundred a second, and they do not shorten its day.
type pace struct {
	tasks uint32
	perMs int64
}

func paceOf(r *Rate) pace { return pace{r.GetTasks(), r.GetPerMs()} }

// paceFor returns the slots of a rate, and adds them if necessary.
func (k *limitKey) paceFor(p pace) *slots {
	s := k.paces[p]
	if s == nil {
		if k.paces == nil {
			k.paces = map[pace]*slots{}
		}
		s = &slots{id: fmt.Sprintf("%s%d:%d/%s", paceRate, p.tasks, p.perMs, k.name), key: k, pace: p}
		k.paces[p] = s
	}
	return s
}

// parsePaceID returns the rate and the key in the id of a pace, without its prefix.
func parsePaceID(id string) (p pace, key string, err error) {
	rate, key, _ := strings.Cut(id, "/")
	_, err = fmt.Sscanf(rate, "%d:%d", &p.tasks, &p.perMs)
	return p, key, err
}

// countPending adds a task to the pending ones of its rate if by is 1, and removes it if by is -1.
func (k *keyedTask) countPending(x *index, by int) {
	k.key.pending += by
	if k.limit.Rate != nil {
		s := k.key.paceFor(paceOf(k.limit.Rate))
		s.pending += by
		x.rates.updateAwaited(s)
		s.forgetIfUnused()
	}
}

// forgetIfUnused removes the slots of a pace from their key if there is nothing to remember.
func (s *slots) forgetIfUnused() {
	if s.pace != (pace{}) && s.pending == 0 && s.nextUs == 0 {
		delete(s.key.paces, s.pace)
	}
}

// countKeyStart updates the rates of a limit key after a task of owner has started at the rate r.
func (a *applier) countKeyStart(k *limitKey, owner string, r *Rate) {
	nowUs := a.index.rates.nowUs
	own := &k.slots
	if a.index.byOwner {
		own = k.paceFor(paceOf(r))
	}
	a.setNext(own, r.nextAfter(max(own.nextUs, nowUs)))
	if !a.index.byOwner {
		return
	}
	// The owner's next tasks with other rates wait, too, so that all together keep to the highest rate.
	for _, q := range k.queues {
		next, ok := q.tasks.Min()
		if !ok || q.line.Owner != owner || next.keyed.limit.Rate == nil {
			continue
		}
		other := next.keyed.limit.Rate
		s, dueUs := k.paceFor(paceOf(other)), min(r.nextAfter(nowUs), other.nextAfter(nowUs))
		if dueUs > s.nextUs {
			a.setNext(s, dueUs)
		}
	}
}

package executor

import (
	"slices"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// The attempts of a group share reservations; see fsm.Group. An attempt never moves to another
// reservation, because each stands for a process.

// groupKey is equal for attempts that may share a reservation.
type groupKey struct {
	fsm.Group
	needs fsm.Amounts
}

// groupOf returns the group of a task. A task that has moved to another release shares a process only with as
// many others as that release allows. code is nil if this node does not have it.
func groupOf(t *fsm.Task, code *taskpacks.Func) groupKey {
	key := groupKey{t.Resources.GroupFor(t.Type, t.Release), t.Resources.Needs()}
	if code != nil && (t.Latest || t.Step != nil) && code.Concurrency < key.Size {
		if key.Size = code.Concurrency; key.Size < 2 {
			key.Group = fsm.Group{}
		}
	}
	return key
}

// isShared reports whether the reservation belongs to a group.
func (s *reservation) isShared() bool { return s.group.Size > 0 }

// joinable returns the reservation that the next attempt of a group should join, or nil if all are
// full. That is the fullest one, so that the others end when the load falls. One that lends its CPUs
// comes last.
func (r *room) joinable(group groupKey) (best *reservation) {
	for _, s := range r.groups[group] {
		if s.attempts < group.Size && (best == nil || best.lent && !s.lent ||
			best.lent == s.lent && s.attempts > best.attempts) {
			best = s
		}
	}
	return best
}

// addToGroup lets other attempts join a new reservation, and gives it the lowest free number.
func (r *room) addToGroup(s *reservation) {
	i := slices.Index(r.numbers, false)
	if i < 0 {
		i, r.numbers = len(r.numbers), append(r.numbers, false)
	}
	r.numbers[i], s.number = true, uint64(i)+1
	r.groups[s.group] = append(r.groups[s.group], s)
	r.changed = r.changed || len(r.groups[s.group]) > 1
}

func (r *room) removeFromGroup(s *reservation) {
	r.numbers[s.number-1] = false
	others := slices.DeleteFunc(r.groups[s.group], func(other *reservation) bool { return other == s })
	if len(others) == 0 {
		delete(r.groups, s.group)
		return
	}
	r.groups[s.group], r.changed = others, true
}

// Groups returns the groups that hold several reservations. The leader cannot derive that from the
// number of their attempts, because each reservation may be partly empty.
func (e *Executor) Groups() (groups []*fsm.HeldGroup) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for g, held := range e.room.groups {
		if len(held) < 2 {
			continue
		}
		groups = append(groups, &fsm.HeldGroup{Pack: g.Pack, Reservations: uint32(len(held)), Resources: &fsm.Resources{
			CpuMilli: uint32(g.needs.CPU), Memory: g.needs.Memory, Gpus: uint32(g.needs.GPUs),
			Concurrency: uint32(g.Size), Group: g.Key,
		}})
	}
	return groups
}

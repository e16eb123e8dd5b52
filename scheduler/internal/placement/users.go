package placement

import (
	"slices"
	"strings"

	"pytasks/fsm"
)

// An invitation can limit a node to some packs and users. A queue has one pack, so Worker.Packs covers the first.
// But all users share a queue. So ableTo ignores them, and whatever concerns one task also checks its owner.

// MayHavePack reports whether the invitation of a node allows a pack, given as an fsm.PackKey.
func MayHavePack(n *fsm.Node, key string) bool {
	name, _, _ := strings.Cut(key, "@")
	return len(n.Invited.GetPacks()) == 0 || slices.Contains(n.Invited.Packs, name)
}

// serves reports whether a worker may run the tasks of a user.
func (w *Worker) serves(owner string) bool {
	return len(w.Users) == 0 || slices.Contains(w.Users, owner)
}

// firstServed returns the first task of a queue among those whose owner one of the workers serves. Without workers,
// it returns the first of all. It leaves out lines that begin with a held task.
func (a *assigner) firstServed(queue fsm.QueueKey, workers []*Worker) (first fsm.PendingTask, ok bool) {
	servesAll := len(workers) == 0 || slices.ContainsFunc(workers, func(w *Worker) bool { return len(w.Users) == 0 })
	if p, found := a.state.FirstPending(queue); !found || servesAll && !a.isHeld(p) {
		return p, found
	}
	for _, head := range a.state.AppendLineHeads(nil, queue) {
		isServed := servesAll || slices.ContainsFunc(workers, func(w *Worker) bool { return w.serves(head.Line.Owner) })
		if !isServed || a.isLineHeld(head.Line) {
			continue
		}
		a.state.VisitPending(head.Line, 0, func(p fsm.PendingTask) bool {
			if !ok || p.Priority > first.Priority || p.Priority == first.Priority && p.Order < first.Order {
				first, ok = p, true
			}
			return false
		})
	}
	return first, ok
}

// narrowToOwners makes ableTo leave out the workers that serve none of the users who wait in a queue.
func (a *assigner) narrowToOwners(queue fsm.QueueKey) {
	heads := a.state.AppendLineHeads(nil, queue)
	a.able[queue] = slices.DeleteFunc(a.ableTo(queue), func(w *Worker) bool {
		return !slices.ContainsFunc(heads, func(h fsm.LineHead) bool { return w.serves(h.Line.Owner) })
	})
}

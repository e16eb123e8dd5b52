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
	if p, found := a.state.FirstPending(queue); !found || servesAll && !a.cfg.IsHeld(p) {
		return p, found
	}
	for _, head := range a.state.AppendLineHeads(nil, queue) {
		if !servesAll && !slices.ContainsFunc(workers, func(w *Worker) bool { return w.serves(head.Line.Owner) }) {
			continue
		}
		tasks, _ := a.startOf(head.Line, 1)
		for _, p := range tasks {
			if !ok || p.Priority > first.Priority || p.Priority == first.Priority && p.Order < first.Order {
				first, ok = p, true
			}
		}
	}
	return first, ok
}

// startOf returns the first n tasks of a line. It returns none if the first is held.
func (a *assigner) startOf(line *fsm.Line, n int) (tasks []fsm.PendingTask, isHeld bool) {
	a.state.VisitPending(line, 0, func(task fsm.PendingTask) bool {
		tasks = append(tasks, task)
		return len(tasks) < n
	})
	if len(tasks) > 0 && a.cfg.IsHeld(tasks[0]) { // not during the visit, which holds the state's lock
		return nil, true
	}
	return tasks, false
}

package scheduler

import (
	"cmp"
	"slices"
	"time"

	"pytasks/fsm"
)

// An ordinary task frees its resources when it ends, and then the next task has its turn. A process of a
// group is never free as long as new calls arrive. So two more rules share a node between its groups and
// its other tasks:
//
//   - A group yields to tasks that have waited for yieldAfter: one of its processes gets no more calls.
//   - A group opens no further process while others wait who have less of the node.

// yieldAfter is how long a task waits before a group yields to it.
const yieldAfter = time.Second

// rival is a queue with waiting tasks.
type rival struct {
	fsm.QueueKey
	priority  uint8 // of its first task
	timeoutMs int64 // of its first task; only set if some worker has a time limit
}

// findRivals tells the workers which queues have waiting tasks, if a group may compete with them.
func (a *assigner) findRivals(state State) {
	if len(a.pending) == 0 || !slices.ContainsFunc(a.workers, func(w *Worker) bool { return len(w.groups) > 0 }) {
		return
	}
	var rivals []rival
	for queue := range a.pending {
		if first, ok := state.FirstPending(queue); ok {
			r := rival{QueueKey: queue, priority: first.Priority}
			if a.hasTimeLimits {
				r.timeoutMs = timeoutOf(state, first)
			}
			rivals = append(rivals, r)
		}
	}
	for _, w := range a.workers {
		w.rivals = rivals
	}
}

// owesTurn reports whether a group must leave the worker's free resources to tasks that wait for them, have
// less of the worker, and have no lower priority.
func (w *Worker) owesTurn(queue fsm.QueueKey) bool {
	key, free := groupOf(queue), w.total().Minus(w.Used)
	held, priority := w.cpuOf(key), w.priorityOf(key)
	return held > 0 && slices.ContainsFunc(w.rivals, func(r rival) bool {
		return r.priority >= priority && r.Needs.FitsIn(free) && w.canRun(r.QueueKey) &&
			r.timeoutMs <= w.maxTimeoutMs() && w.cpuOf(groupOf(r.QueueKey)) < held
	})
}

// priorityOf returns the highest priority among the calls of a group that wait for the worker, 0 if none
// do.
func (w *Worker) priorityOf(key groupKey) (priority uint8) {
	for _, r := range w.rivals {
		if groupOf(r.QueueKey) == key && w.canRun(r.QueueKey) {
			priority = max(priority, r.priority)
		}
	}
	return priority
}

// findYields returns for each node the queue to which its groups yield. first has the first task of each
// queue.
func (t *term) findYields(nodes *assigner, first []fsm.PendingTask) map[uint32]fsm.QueueKey {
	if !slices.ContainsFunc(nodes.workers, func(w *Worker) bool { return len(w.groups) > 0 }) {
		return nil
	}
	yields := map[uint32]fsm.QueueKey{}
	for _, task := range first {
		if !t.hasWaited(task, yieldAfter) || nodes.hasRoom(task.Queue, nodes.paceOf(task.Type)) {
			continue
		}
		isRunning := nodes.runs(task)
		able := slices.DeleteFunc(slices.Clone(nodes.ableTo(task.Queue)), func(w *Worker) bool {
			_, isTaken := yields[w.Number]
			return isTaken || !w.shouldYield(task, isRunning)
		})
		if len(able) == 0 {
			continue
		}
		// Stay with the node that has begun, unless only long calls are left there.
		best := slices.MinFunc(able, func(a, b *Worker) int {
			return cmp.Or(
				trueFirst(a.freesSoon(task.Queue), b.freesSoon(task.Queue)),
				trueFirst(a.yields(task.Queue), b.yields(task.Queue)),
				cmp.Compare(b.heldByGroups(groupOf(task.Queue)).CPU, a.heldByGroups(groupOf(task.Queue)).CPU))
		})
		yields[best.Number] = task.Queue
	}
	return yields
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

func (w *Worker) yields(to fsm.QueueKey) bool { return w.yieldsTo != nil && *w.yieldsTo == to }

// freesSoon reports whether only brief tasks keep those of a queue from starting on the worker.
func (w *Worker) freesSoon(queue fsm.QueueKey) bool {
	return queue.Needs.FitsIn(w.total().Minus(w.Lasting))
}

// runs reports whether tasks like a pending one run on a node that it could use: calls of its group, or
// else tasks of its type.
func (a *assigner) runs(task fsm.PendingTask) bool {
	return slices.ContainsFunc(a.ableTo(task.Queue), func(w *Worker) bool {
		if task.Queue.Group.Size > 0 {
			return w.groups[groupOf(task.Queue)].calls > 0
		}
		for work, count := range w.load {
			if count > 0 && work == (fsm.Work{Type: task.Type, Needs: task.Queue.Needs, Priority: work.Priority}) {
				return true
			}
		}
		return false
	})
}

// shouldYield reports whether the groups on a worker should make room for a task. If tasks like it run
// already, they do so only while they keep at least as much of the worker as these tasks then have.
func (w *Worker) shouldYield(task fsm.PendingTask, isRunning bool) bool {
	key, needs := groupOf(task.Queue), task.Queue.Needs
	held := w.heldByGroups(key)
	if held.CPU == 0 || !needs.FitsIn(w.total().Minus(w.Used).Plus(held)) || !w.canFree(task.Queue) {
		return false
	}
	for other := range w.groups {
		// Calls pile up while a group yields, so they must not end that.
		if other != key && w.priorityOf(other) > task.Priority && !w.yields(task.Queue) {
			return false
		}
	}
	// Tasks that lend their CPUs may be waiting for this very task.
	return !isRunning || w.cpuOf(key)-w.Lending.cpu+needs.CPU <= held.CPU-needs.CPU ||
		slices.Contains(w.Lending.types, task.Type)
}

// isBehindShort reports whether a task is the first call of a group, and only short tasks keep it from
// starting. They wait at the nodes, so no CPU is ever free.
func (a *assigner) isBehindShort(task fsm.PendingTask) bool {
	return task.Queue.Group.Size > 0 && !a.runs(task) && slices.ContainsFunc(a.ableTo(task.Queue), func(w *Worker) bool {
		return task.Queue.Needs.FitsIn(w.total().Minus(w.Slow))
	})
}

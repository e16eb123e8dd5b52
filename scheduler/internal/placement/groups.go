package placement

import (
	"cmp"
	"slices"
	"time"

	"pytasks/fsm"
)

// The calls of a group share their resources on a node, see fsm.Group. This file calls such a set of
// resources a process, because that is what it is for, and because reserve.go has reservations of nodes. A
// call needs no resources if a process of its group has a free seat.

// minFill is the share of a process's seats that is taken before other nodes open one, too. So a few calls
// need only one process, and many use all nodes.
const minFill = 0.25

// groupKey is equal for calls that may share a process. The zero value stands for all other tasks.
type groupKey struct {
	fsm.Group
	needs fsm.Amounts // of each process
}

func groupOf(queue fsm.QueueKey) groupKey {
	if queue.Group.Size == 0 {
		return groupKey{}
	}
	return groupKey{queue.Group, queue.Needs}
}

// processesFor returns the fewest processes that can hold some calls.
func (k groupKey) processesFor(calls int) int { return (calls + k.Size - 1) / k.Size }

// groupUse is what a group has on a node.
type groupUse struct {
	calls     int
	processes int // more than the calls need if several processes are partly empty
	// slow and lasting count the calls that are part of Worker.Slow and Worker.Lasting.
	slow, lasting int
}

// heldGroups returns how many processes groups have on a node, according to its heartbeat.
func heldGroups(h *fsm.Heartbeat) map[groupKey]int {
	if len(h.Groups) == 0 {
		return nil
	}
	held := make(map[groupKey]int, len(h.Groups))
	for _, g := range h.Groups {
		group := fsm.Group{Pack: g.Pack, Key: g.Resources.GetGroup(), Size: int(g.Resources.GetConcurrency())}
		held[groupKey{group, g.Resources.Needs()}] = int(g.Reservations)
	}
	return held
}

// countGroups sets w.groups, and adds the processes to w.Used that only the node knows about. It also sets
// w.shares.
func (w *Worker) countGroups() {
	for work, n := range w.load {
		if work.Group.Size > 0 {
			w.countCalls(groupKey{work.Group, work.Needs}, w.view.paceOf(work.Type), n)
		} else {
			w.addShares(work.Needs, n)
		}
	}
	for key, g := range w.groups {
		needed := key.processesFor(g.calls)
		g.processes = max(needed, min(w.held[key], g.calls))
		w.groups[key] = g
		w.Used = w.Used.Plus(key.needs.Times(g.processes - needed))
		w.addShares(key.needs, g.processes)
	}
}

func (w *Worker) countCalls(key groupKey, p pace, n int) {
	if w.groups == nil {
		w.groups = map[groupKey]groupUse{}
	}
	g := w.groups[key]
	g.calls += n
	if p.ahead == 0 {
		g.slow += n
	}
	if !p.brief {
		g.lasting += n
	}
	g.processes = max(g.processes, key.processesFor(g.calls))
	w.groups[key] = g
}

// addCall counts one more call of a group.
func (w *Worker) addCall(key groupKey, p pace) {
	before := w.groups[key]
	w.countCalls(key, p, 1)
	after := w.groups[key]
	more := func(before, after int) fsm.Amounts {
		return key.needs.Times(key.processesFor(after) - key.processesFor(before))
	}
	w.Used = w.Used.Plus(key.needs.Times(after.processes - before.processes))
	w.addShares(key.needs, after.processes-before.processes)
	w.Slow = w.Slow.Plus(more(before.slow, after.slow))
	w.Lasting = w.Lasting.Plus(more(before.lasting, after.lasting))
}

// hasRoomForCall is hasRoom for the calls of a group.
func (w *Worker) hasRoomForCall(queue fsm.QueueKey, p pace) bool {
	key := groupOf(queue)
	if w.mustLeaveRoom(key, w.ReservedFor, p) || w.mustLeaveRoom(key, w.yieldsTo, p) {
		return false
	}
	if w.hasSeat(key) {
		// Otherwise tasks wait to get back the CPUs that they lent, or other people use them.
		return w.Slow.CPU <= w.total().CPU && queue.Needs.FitsIn(w.Offered())
	}
	p.ahead /= key.Size // it counts calls, and each process brings many
	return w.hasRoomForProcess(queue, p) && !w.owesTurn(queue)
}

// hasSeat reports whether a process of a group on the worker can take another call.
func (w *Worker) hasSeat(key groupKey) bool {
	g := w.groups[key]
	return g.calls < g.processes*key.Size
}

// hasRoomAfter reports whether the worker has room for a task in a queue once any one of its tasks of some
// kind has ended.
func (w *Worker) hasRoomAfter(ended fsm.Work, queue fsm.QueueKey) bool {
	if key := (groupKey{ended.Group, ended.Needs}); key.Size > 0 {
		if key == groupOf(queue) {
			return true
		}
		if g := w.groups[key]; g.calls > g.processes { // the call may have neighbours
			return false
		}
	}
	after := *w
	after.Used = after.Used.Minus(ended.Needs)
	after.addShares(ended.Needs, -1)
	return after.hasRoom(queue, pace{})
}

// mustLeaveRoom reports whether one more call of a group would keep the tasks of another queue from ever
// starting on the worker. other may be nil. The node fills its fullest processes first, so a group may
// continue with as many as leave enough room, while its other processes run empty.
func (w *Worker) mustLeaveRoom(key groupKey, other *fsm.QueueKey, p pace) bool {
	if other == nil || groupOf(*other) == key {
		return false
	}
	g := w.groups[key]
	used := w.Used.Plus(key.needs.Times(key.processesFor(g.calls+1) - g.processes))
	if other.Needs.FitsIn(w.total().Minus(used)) && (key.needs.GPUShare == 0 || !w.sharesAreInTheWay(other.Needs)) {
		return false
	}
	return !p.brief || w.freesSoon(*other) // as in hasRoomBeside
}

// scoreFor is score for a task in a queue. A call counts as its part of a process.
func (w *Worker) scoreFor(queue fsm.QueueKey) float64 {
	score := w.score(queue.Needs) - w.modelBonus(queue)
	if queue.Group.Size == 0 {
		return score
	}
	key := groupOf(queue)
	g := w.groups[key]
	filled := float64(g.calls+1) / float64(key.Size)
	score += (filled - float64(g.processes+1)) * float64(key.needs.CPU) / float64(max(1, w.Capacity.CPU))
	if g.calls > 0 && filled <= minFill {
		score -= 2 // more than load and pressure can add
	}
	return score
}

// cpuOf returns how much CPU a group holds on the worker. The zero key stands for the tasks that belong to
// no group.
func (w *Worker) cpuOf(key groupKey) int64 {
	if key.Size > 0 {
		return key.needs.CPU * int64(w.groups[key].processes)
	}
	return w.Used.CPU - w.heldByGroups(groupKey{}).CPU
}

// heldByGroups returns what the groups on the worker hold, except for one.
func (w *Worker) heldByGroups(except groupKey) (held fsm.Amounts) {
	for key, g := range w.groups {
		if key != except {
			held = held.Plus(key.needs.Times(g.processes))
		}
	}
	return held
}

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
	timeoutMs int64 // of its first task
}

// findRivals tells the workers which queues have waiting tasks, if a group may compete with them.
func (a *assigner) findRivals() {
	if len(a.pending) == 0 || !a.hasGroups {
		return
	}
	all := a.rivalsFor(nil)
	for _, w := range a.workers {
		if w.rivals = all; len(w.Users) > 0 && len(w.groups) == 0 {
			w.rivals = nil // this saves the search; they count from the next entry on
		} else if len(w.Users) > 0 {
			w.rivals = a.rivalsFor([]*Worker{w})
		}
	}
}

// rivalsFor returns the queues with tasks of users whom one of the workers serves. nil means all queues.
func (a *assigner) rivalsFor(workers []*Worker) (rivals []rival) {
	for queue := range a.pending {
		if first, ok := a.firstServed(queue, workers); ok {
			rivals = append(rivals, rival{queue, first.Priority, a.timeoutOf(first)})
		}
	}
	return rivals
}

// owesTurn reports whether a group must leave the worker's free resources to tasks that wait for them, have
// less of the worker, and have no lower priority.
func (w *Worker) owesTurn(queue fsm.QueueKey) bool {
	key, free := groupOf(queue), w.free()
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
func (a *assigner) findYields(first []fsm.PendingTask, clockMs int64) map[uint32]fsm.QueueKey {
	if !a.hasGroups {
		return nil
	}
	yields := map[uint32]fsm.QueueKey{}
	for _, task := range first {
		if !a.hasWaited(task, yieldAfter, clockMs) || a.hasRoom(task.Queue, a.paceOf(task.Type)) {
			continue
		}
		isRunning := a.runs(task)
		able := slices.DeleteFunc(slices.Clone(a.ableTo(task.Queue)), func(w *Worker) bool {
			_, isTaken := yields[w.Number]
			return isTaken || !w.shouldYield(task, isRunning)
		})
		if len(able) == 0 {
			continue
		}
		// Stay with the node that has begun, unless only long calls are left there.
		best := slices.MinFunc(able, func(v, w *Worker) int {
			return cmp.Or(
				trueFirst(v.freesSoon(task.Queue), w.freesSoon(task.Queue)),
				trueFirst(v.yields(task.Queue), w.yields(task.Queue)),
				cmp.Compare(w.heldByGroups(groupOf(task.Queue)).CPU, v.heldByGroups(groupOf(task.Queue)).CPU))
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
	if held.CPU == 0 || !needs.FitsIn(w.free().Plus(held)) || !w.canFree(task.Queue) {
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

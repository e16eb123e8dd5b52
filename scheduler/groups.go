package scheduler

import "pytasks/fsm"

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

// countGroups sets w.groups, and adds the processes to w.Used that only the node knows about.
func (w *Worker) countGroups(load fsm.Load, paceOf func(taskType string) pace) {
	for work, n := range load {
		if work.Group.Size > 0 {
			w.countCalls(groupKey{work.Group, work.Needs}, paceOf(work.Type), n)
		}
	}
	for key, g := range w.groups {
		needed := key.processesFor(g.calls)
		g.processes = max(needed, min(w.held[key], g.calls))
		w.groups[key] = g
		w.Used = w.Used.Plus(key.needs.Times(g.processes - needed))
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
		return w.Slow.CPU <= w.total().CPU // otherwise tasks wait to get back the CPUs that they lent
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
	if other.Needs.FitsIn(w.total().Minus(used)) {
		return false
	}
	return !p.brief || other.Needs.FitsIn(w.total().Minus(w.Lasting)) // as in hasRoomBeside
}

// scoreFor is score for a task in a queue. A call counts as its part of a process.
func (w *Worker) scoreFor(queue fsm.QueueKey) float64 {
	score := w.score(queue.Needs)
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

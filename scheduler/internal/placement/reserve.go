package placement

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"pytasks/fsm"
)

// A task that needs much of a node may wait forever while small tasks take every bit of room that
// becomes free. So a task that has waited for reserveAfter reserves a node: other tasks start there
// only if they leave enough room for it, until it starts.
//
// Tasks that already run there may take hours, and the rest of the node would be idle for as long. So
// brief tasks still start there, until they are all that keeps the large task from starting.

const (
	// reserveAfter is how long a task waits before it reserves a node.
	reserveAfter = time.Minute
	// maxBrief is the duration below which tasks are brief. They may delay a task with a
	// reservation by as much.
	maxBrief = 10 * time.Second
)

// reservations are the nodes that are reserved for queues. They follow from the records of the
// waiting tasks, so a new leader soon has them again.
type reservations struct {
	byNode map[uint32]fsm.QueueKey
	yields map[uint32]fsm.QueueKey    // the queues to which the groups on nodes yield, see groups.go
	served map[fsm.QueueKey]time.Time // when a queue with a reservation last got a node
}

// release ends the reservation of a queue, and the yielding to it, because one of its tasks got a node.
func (a *assigner) release(queue fsm.QueueKey) {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := &a.reservations
	reserved, yielding := len(r.byNode), len(r.yields)
	isQueue := func(_ uint32, q fsm.QueueKey) bool { return q == queue }
	maps.DeleteFunc(r.byNode, isQueue)
	maps.DeleteFunc(r.yields, isQueue)
	if len(r.byNode) < reserved {
		r.served[queue] = a.now
	} else if len(r.yields) == yielding {
		return
	}
	for _, w := range a.workers {
		if w.isReservedFor(queue) {
			w.ReservedFor = nil
		}
		if w.yields(queue) {
			w.yieldsTo = nil
		}
	}
}

func (w *Worker) isReservedFor(q fsm.QueueKey) bool {
	return w.ReservedFor != nil && *w.ReservedFor == q
}

// hasRoomBeside is hasRoom for a node that is reserved for another queue.
func (w *Worker) hasRoomBeside(needs, free fsm.Amounts, p pace) bool {
	if needs.FitsIn(free.Minus(w.ReservedFor.Needs)) {
		return true
	}
	return p.brief && !w.freesSoon(*w.ReservedFor) && needs.FitsIn(free)
}

// Review renews the reservations, and forgets the shortlists, old exclusions and results of passOver. Call it a few
// times a second. clockMs is the time by the members' clocks.
func (p *Placer) Review(workers []Worker, now time.Time, clockMs int64) {
	maps.DeleteFunc(p.tooLong, func(_ *fsm.Line, o passedOver) bool { return now.After(o.until) })
	maps.DeleteFunc(p.tooLongAfter, func(_ fsm.Key, o passedOver) bool { return now.After(o.until) })
	p.reviewOutcomes(now)
	maps.DeleteFunc(p.lastPicked, func(number uint32, _ uint64) bool {
		n := p.state.Node(number)
		return n == nil || n.Gone
	})
	clear(p.shortlists)
	nodes := p.newAssigner(workers, now)
	var waiting []fsm.PendingTask // the first task of each queue
	for queue := range nodes.pending {
		if first, ok := nodes.firstServed(queue, nodes.ableTo(queue)); ok {
			waiting = append(waiting, first)
			if record, _ := p.state.TaskByKey(first.Key); record != nil { // Apply reports a damaged record
				nodes.able[queue] = nodes.trustedFor(queue, record) // from here on, only the workers for this task count
			}
		}
	}
	slices.SortFunc(waiting, func(a, b fsm.PendingTask) int {
		return cmp.Or(cmp.Compare(b.Priority, a.Priority), cmp.Compare(a.Order, b.Order))
	})
	reserved := map[uint32]fsm.QueueKey{}
	for _, task := range waiting {
		patience := reserveAfter
		if nodes.isBehindShort(task) {
			patience = yieldAfter
		}
		if !nodes.hasWaited(task, patience, clockMs) || !nodes.isStarved(task) {
			continue
		}
		// If tasks of a higher priority wait, a queue gets a node only now and then.
		if task.Priority < waiting[0].Priority && now.Sub(p.reservations.served[task.Queue]) < reserveAfter {
			continue
		}
		if w := nodes.toReserve(task.Queue, reserved); w != nil {
			reserved[w.Number] = task.Queue
		}
	}
	yields := nodes.findYields(waiting, clockMs)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reservations.byNode, p.reservations.yields = reserved, yields
	maps.DeleteFunc(p.reservations.served, func(q fsm.QueueKey, _ time.Time) bool { return nodes.pending[q] == 0 })
}

// hasWaited reports whether a pending task has been ready to start for at least d.
func (a *assigner) hasWaited(p fsm.PendingTask, d time.Duration, clockMs int64) bool {
	if clockMs-p.Key.CreatedMs() < d.Milliseconds() {
		return false // most tasks: this saves a read
	}
	task, err := a.state.TaskByKey(p.Key)
	return err == nil && task != nil && clockMs-max(task.CreatedMs, task.DueMs) >= d.Milliseconds()
}

// isStarved reports whether a task has no room now and may not get any soon. For a short task, that
// is only so if long tasks are in its way everywhere: otherwise it just waits for its turn.
func (a *assigner) isStarved(task fsm.PendingTask) bool {
	p := a.paceOf(task.Type)
	for _, w := range a.ableTo(task.Queue) {
		onlyShortInTheWay := p.ahead > 0 && task.Queue.Needs.FitsIn(w.total().Minus(w.Slow)) &&
			!w.sharesAreInTheWay(task.Queue.Needs)
		if !w.isReservedFor(task.Queue) && (w.hasRoom(task.Queue, p) || onlyShortInTheWay) {
			return false
		}
	}
	return true
}

// toReserve returns the node to reserve for a queue: the one that it already has, or else the least
// loaded. It returns nil if all nodes that could run the tasks are taken.
//
// It skips a node if tasks that wait for other tasks are in the way. The reservation might keep
// those other tasks from starting, and then all would wait for ever.
func (a *assigner) toReserve(queue fsm.QueueKey, taken map[uint32]fsm.QueueKey) *Worker {
	var best *Worker
	for _, w := range a.ableTo(queue) {
		if _, isTaken := taken[w.Number]; isTaken || !w.canFree(queue) {
			continue
		}
		if w.isReservedFor(queue) {
			return w
		}
		if best == nil || w.score(queue.Needs) < best.score(queue.Needs) {
			best = w
		}
	}
	return best
}

// Tasks that wait for others keep their memory and GPUs. If too little is left for the others to
// start, all of them wait until a running task times out. So after a while, the leader fails one of
// the running tasks, with an error that says what to change.

// deadlockAfter is how long a deadlock must last before the leader fails a task.
const deadlockAfter = time.Minute

// deadlock records how long tasks have waited for each other.
type deadlock struct {
	since time.Time // when the leader first found that nothing can start; zero if something can
	picks uint64    // Placer.picks at that time
}

// BreakDeadlock returns a task that must fail, and the commands for that, if all tasks have waited for others for
// deadlockAfter. Call it as often as Review.
func (p *Placer) BreakDeadlock(workers []Worker, now time.Time) (victim *fsm.Task, cmds []*fsm.Command) {
	blocked, isDeadlock := p.newAssigner(workers, now).findDeadlock()
	switch {
	case !isDeadlock || p.state.HasDelayed(): // a delayed task may unblock them
		p.deadlock = deadlock{}
	case p.deadlock.since.IsZero() || p.deadlock.picks != p.picks:
		p.deadlock = deadlock{now, p.picks}
	case now.Sub(p.deadlock.since) >= deadlockAfter:
		p.deadlock, victim = deadlock{}, p.newestKeeper(blocked)
	}
	if victim == nil {
		return nil, nil
	}
	for _, task := range p.withNeighbours(victim) {
		cmds = append(cmds, &fsm.Command{Kind: &fsm.Command_Finish{Finish: &fsm.Finish{
			Key: task.Key, Attempt: task.Attempt, Reason: fsm.ReasonMemory, Permanent: true,
			Error: &fsm.Failure{
				Type: "Deadlock",
				Message: "all running tasks waited for other tasks, and kept the memory or the GPUs that those need: " +
					"ask for less in tasks that call others",
			},
		}}})
	}
	return victim, cmds
}

// withNeighbours returns a running task and all calls of its group on its node. The leader does not know which
// of them share its process, and that is free only after the last one.
func (p *Placer) withNeighbours(task *fsm.Task) (tasks []*fsm.Task) {
	group := groupOf(p.QueueOf(task))
	if group.Size == 0 {
		return []*fsm.Task{task}
	}
	for _, a := range p.state.Assigned(task.NodeBoot.GetNode()) {
		if other, err := p.state.TaskByKey(a.Key); err == nil && other != nil && groupOf(p.QueueOf(other)) == group {
			tasks = append(tasks, other)
		}
	}
	return tasks
}

// findDeadlock reports whether all running tasks wait for others, and all pending tasks need
// resources that the running ones keep. It returns the nodes that could run some of the pending
// tasks.
func (a *assigner) findDeadlock() (blocked []*Worker, ok bool) {
	for _, w := range a.workers {
		if w.Taken.GPUs > 0 {
			w.cards = nil
		}
		w.Taken = fsm.Amounts{} // waiting for other people is no deadlock
		lends := w.Lending.kept.Plus(fsm.Amounts{CPU: w.Lending.cpu})
		if w.Used != (fsm.Amounts{}) && (!w.Alive || w.Used != lends) {
			return nil, false // a task runs, and does not wait
		}
	}
	for queue := range a.pending {
		if _, ok := a.firstServed(queue, nil); !ok {
			continue
		}
		blocked = slices.DeleteFunc(slices.Clone(a.ableTo(queue)), func(w *Worker) bool {
			_, servesOne := a.firstServed(queue, []*Worker{w})
			return !servesOne
		})
		hasRoom := func(w *Worker) bool { return w.hasRoom(queue, pace{}) }
		if len(blocked) == 0 || slices.ContainsFunc(blocked, hasRoom) {
			return nil, false // these tasks wait for another node, or start in a moment
		}
	}
	return blocked, len(blocked) > 0
}

// newestKeeper returns the newest task that keeps memory or GPUs of one of these nodes, nil if
// there is none.
func (p *Placer) newestKeeper(nodes []*Worker) (newest *fsm.Task) {
	for _, w := range nodes {
		for _, a := range p.state.Assigned(w.Number) {
			task, err := p.state.TaskByKey(a.Key)
			if err != nil || task == nil {
				continue
			}
			needs := task.Resources.Needs()
			keepsSome := needs.Memory > 0 || needs.MilliGPUs() > 0
			if keepsSome && (newest == nil || task.Order > newest.Order) {
				newest = task
			}
		}
	}
	return newest
}

package scheduler

import (
	"cmp"
	"context"
	"slices"
	"sync"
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
	mu     sync.Mutex
	byNode map[uint32]fsm.QueueKey    // guarded by mu
	yields map[uint32]fsm.QueueKey    // the queues to which the groups on nodes yield, see groups.go; guarded by mu
	served map[fsm.QueueKey]time.Time // when a queue with a reservation last got a node; guarded by mu
}

func newReservations() *reservations {
	return &reservations{byNode: map[uint32]fsm.QueueKey{}, served: map[fsm.QueueKey]time.Time{}}
}

// of returns the queue that a node is reserved for, and the one to which its groups yield. Each is zero if
// there is none.
func (r *reservations) of(node uint32) (reserved, yields fsm.QueueKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byNode[node], r.yields[node]
}

// release ends the reservation of a queue, and the yielding to it, because one of its tasks got a node. It
// reports whether there was either.
func (r *reservations) release(queue fsm.QueueKey, now time.Time) (had bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for node, q := range r.byNode {
		if q == queue {
			delete(r.byNode, node)
			r.served[queue], had = now, true
		}
	}
	for node, q := range r.yields {
		if q == queue {
			delete(r.yields, node)
			had = true
		}
	}
	return had
}

// replace sets all reservations. It also forgets when a queue was last served if the queue is empty
// now.
func (r *reservations) replace(byNode, yields map[uint32]fsm.QueueKey, pending map[fsm.QueueKey]int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byNode, r.yields = byNode, yields
	for queue := range r.served {
		if pending[queue] == 0 {
			delete(r.served, queue)
		}
	}
}

// servedWithin reports whether a queue got a node through a reservation less than d ago.
func (r *reservations) servedWithin(queue fsm.QueueKey, d time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	at, ok := r.served[queue]
	return ok && time.Since(at) < d
}

// hasRoomBeside is hasRoom for a node that is reserved for another queue.
func (w *Worker) hasRoomBeside(needs, free fsm.Amounts, p pace) bool {
	if needs.FitsIn(free.Minus(w.ReservedFor.Needs)) {
		return true
	}
	onlyBriefInTheWay := w.ReservedFor.Needs.FitsIn(w.total().Minus(w.Lasting))
	return p.brief && !onlyBriefInTheWay && needs.FitsIn(free)
}

// reserveNodes renews the reservations.
func (t *term) reserveNodes() {
	nodes := t.newAssigner()
	var waiting []fsm.PendingTask // the first task of each queue
	for queue := range nodes.pending {
		if first, ok := t.state.FirstPending(queue); ok {
			waiting = append(waiting, first)
			nodes.narrowTo(t.state, first)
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
		if !t.hasWaited(task, patience) || !nodes.isStarved(task) {
			continue
		}
		// If tasks of a higher priority wait, a queue gets a node only now and then.
		if task.Priority < waiting[0].Priority && t.reservations.servedWithin(task.Queue, reserveAfter) {
			continue
		}
		if w := nodes.toReserve(task.Queue, reserved); w != nil {
			reserved[w.Number] = task.Queue
		}
	}
	t.reservations.replace(reserved, t.findYields(nodes, waiting), nodes.pending)
}

// hasWaited reports whether a pending task has been ready to start for at least d.
func (t *term) hasWaited(p fsm.PendingTask, d time.Duration) bool {
	now := t.clock.now() - t.state.ClockOffset()
	if now-p.Key.CreatedMs() < d.Milliseconds() {
		return false // most tasks: this saves a read
	}
	task, err := t.state.TaskByKey(p.Key)
	return err == nil && task != nil && waited(max(task.CreatedMs, task.DueMs), now) >= d
}

// isStarved reports whether a task has no room now and may not get any soon. For a short task, that
// is only so if long tasks are in its way everywhere: otherwise it just waits for its turn.
func (a *assigner) isStarved(task fsm.PendingTask) bool {
	p := a.paceOf(task.Type)
	for _, w := range a.ableTo(task.Queue) {
		isReserved := w.ReservedFor != nil && *w.ReservedFor == task.Queue
		onlyShortInTheWay := p.ahead > 0 && task.Queue.Needs.FitsIn(w.total().Minus(w.Slow))
		if !isReserved && (w.hasRoom(task.Queue, p) || onlyShortInTheWay) {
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
		if w.ReservedFor != nil && *w.ReservedFor == queue {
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

// deadlock records how long tasks have waited for each other. Only upkeep uses it.
type deadlock struct {
	since time.Time // when the leader first found that nothing can start; zero if something can
	picks uint64    // workers.picks at that time
}

// breakDeadlock fails a task if all tasks have waited for others for deadlockAfter.
func (t *term) breakDeadlock(ctx context.Context) {
	blocked, isDeadlock := t.newAssigner().findDeadlock()
	picks := t.workers.picked()
	switch {
	case !isDeadlock || t.state.HasDelayed(): // a delayed task may unblock them
		t.deadlock.since = time.Time{}
		return
	case t.deadlock.since.IsZero() || t.deadlock.picks != picks:
		t.deadlock.since, t.deadlock.picks = time.Now(), picks
		return
	case time.Since(t.deadlock.since) < deadlockAfter:
		return
	}
	t.deadlock.since = time.Time{}
	victim := t.newestKeeper(blocked)
	if victim == nil {
		return
	}
	t.log.Warn("all tasks wait for others, which cannot start: one of them fails", "task", victim.ID())
	var cmds []*fsm.Command
	for _, task := range t.withNeighbours(victim) {
		cmds = append(cmds, &fsm.Command{Kind: &fsm.Command_Finish{Finish: &fsm.Finish{
			Key: task.Key, Attempt: task.Attempt, Reason: fsm.ReasonMemory, Permanent: true,
			Error: &fsm.Failure{
				Type: "Deadlock",
				Message: "all running tasks waited for other tasks, and kept the memory or the GPUs that those need: " +
					"ask for less in tasks that call others",
			},
		}}})
	}
	t.wg.Go(func() {
		if _, err := t.do(ctx, cmds); err != nil {
			t.log.Debug("could not end a deadlock yet", "err", err)
		}
	})
}

// withNeighbours returns a running task and all calls of its group on its node. The leader does not know which
// of them share its process, and that is free only after the last one.
func (t *term) withNeighbours(task *fsm.Task) (tasks []*fsm.Task) {
	groupFor := func(task *fsm.Task) groupKey {
		return groupKey{task.Resources.GroupFor(task.Type, task.Release), task.Resources.Needs()}
	}
	group := groupFor(task)
	if group.Size == 0 {
		return []*fsm.Task{task}
	}
	for _, a := range t.state.Assigned(task.NodeBoot.GetNode()) {
		if other, err := t.state.TaskByKey(a.Key); err == nil && other != nil && groupFor(other) == group {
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
		lends := w.Lending.kept.Plus(fsm.Amounts{CPU: w.Lending.cpu})
		if w.Used != (fsm.Amounts{}) && (!w.Alive || w.Used != lends) {
			return nil, false // a task runs, and does not wait
		}
	}
	for queue := range a.pending {
		blocked = a.ableTo(queue)
		if len(blocked) == 0 || a.hasRoom(queue, pace{}) {
			return nil, false // these tasks wait for another node, or start in a moment
		}
	}
	return blocked, len(blocked) > 0
}

// newestKeeper returns the newest task that keeps memory or GPUs of one of these nodes, nil if
// there is none.
func (t *term) newestKeeper(nodes []*Worker) (newest *fsm.Task) {
	for _, w := range nodes {
		for _, a := range t.state.Assigned(w.Number) {
			task, err := t.state.TaskByKey(a.Key)
			if err != nil || task == nil {
				continue
			}
			needs := task.Resources.Needs()
			keepsSome := needs.Memory > 0 || needs.GPUs > 0
			if keepsSome && (newest == nil || task.Order > newest.Order) {
				newest = task
			}
		}
	}
	return newest
}

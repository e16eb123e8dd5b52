package placement

import (
	"slices"
	"time"

	"pytasks/fsm"
)

// Bytes move only if that pays. Every task prefers the nodes with its values, among those that have room. A task that
// is shorter than the transfer also waits for them, there or at the leader, if it would start sooner that way.

const (
	// fullFetchCost is how many missing bytes count as much as a fully loaded node. For a long task, more count the same.
	fullFetchCost = 8 << 20
	// diskCost is how much reading a file from the node's own disk counts, as a share of fetching it.
	diskCost = 0.25
	// tieCost decides between equally loaded nodes, if the sizes of a task's values do not.
	tieCost = 0.01

	// transferRate is what the leader expects between two nodes, in bytes per second: about 1 Gbit/s.
	transferRate = 100 << 20
	// maxTransferTime limits the time that it expects, and so the wait of a task.
	maxTransferTime = 10 * time.Second
	// taskOverhead is about what a node spends on a task besides its code.
	taskOverhead = time.Millisecond
	// A value is popular once its readers have kept a node busy for so many transfers. One copy then serves many tasks,
	// so none waits.
	popularAfter = 2
	// maxAwaiting is how many tasks the leader leaves waiting while it builds one entry. The values of the others move.
	maxAwaiting = 64
)

func transferTime(bytes float64) time.Duration {
	return time.Duration(min(bytes/transferRate, maxTransferTime.Seconds()) * float64(time.Second))
}

// isWorthWaiting reports whether tasks still wait for the holders of a value.
func (v *value) isWorthWaiting(now time.Time) bool {
	return v.work < popularAfter*transferTime(float64(v.size)) && (v.waitUntil.IsZero() || now.Before(v.waitUntil))
}

// lack is what a worker lacks for a task, in bytes.
type lack struct {
	total   float64 // of the task's values
	missing float64
	awaited float64 // the part of missing that is worth waiting for
}

func (a *assigner) lackOf(w *Worker, values []*value) (l lack) {
	for _, v := range values {
		size := float64(v.size)
		if l.total += size; v.isOn(w.Number) {
			continue
		}
		if v.isOnDisks && a.cfg.IsVoter(w.ID) {
			size *= diskCost
		}
		if l.missing += size; v.isWorthWaiting(a.now) {
			l.awaited += size
		}
	}
	return l
}

// lackFor adds what must move later if a task runs apart from its siblings: their results, or else its own.
func (a *assigner) lackFor(w *Worker, want *wishes) lack {
	l := a.lackOf(w, want.values)
	if later := a.lackOf(w, want.siblings); later.total > 0 {
		share := min(1, float64(want.output.size)/later.total)
		l = lack{l.total + share*later.total, l.missing + share*later.missing, l.awaited + share*later.awaited}
	}
	return l
}

// lengthOf returns how long a task keeps its CPUs, or 0 if it waits for no values. Finding a shared process, a card or
// a loaded model matters more than a transfer.
func lengthOf(workers []*Worker, queue fsm.QueueKey, p pace) time.Duration {
	hasModel := func(w *Worker) bool { return w.modelBonus(queue) > 0 }
	if !p.brief || queue.Group.Size > 0 || queue.Needs.MilliGPUs() > 0 || slices.ContainsFunc(workers, hasModel) {
		return 0
	}
	return p.length()
}

// length returns how long one more task keeps the CPUs of a worker that has started.
func (p pace) length() time.Duration { return max(0, p.mean-p.starting) + taskOverhead }

// fetchCost returns how much the values that a worker lacks add to its score. A score of 1 stands for one task on each
// CPU, so the cost for a task with a length is the number of such tasks that a CPU could run during the transfer.
func (a *assigner) fetchCost(w *Worker, queue fsm.QueueKey, length time.Duration, want *wishes) float64 {
	l := a.lackFor(w, want)
	if queue.Needs.MilliGPUs() == 0 && w.Capacity.GPUs > 0 {
		l.missing, l.awaited = l.total, l.total // its CPUs are for tasks that need the GPUs, whatever it has
	}
	if l.total == 0 {
		// Small inputs are in the log. They are nearest to the leader, which also starts a task and commits its
		// result without a call.
		if w.ID == a.cfg.Self {
			return 0
		}
		return tieCost
	}
	cost := l.missing/max(l.total, fullFetchCost) + tieCost*l.missing/l.total
	if length > 0 {
		cost = max(cost, float64(transferTime(l.awaited))/float64(length))
	}
	return cost
}

// pickNear is pick for a task with values or siblings. It also returns nil if the task would start sooner on a full
// node with its values, and waits for that.
func (a *assigner) pickNear(workers []*Worker, queue fsm.QueueKey, p pace, want *wishes) *Worker {
	length := lengthOf(workers, queue, p)
	score := func(w *Worker, queue fsm.QueueKey) float64 {
		return w.scoreFor(queue) + a.fetchCost(w, queue, length, want)
	}
	best := pick(workers, queue, p, want.avoid, score)
	if best == nil || length == 0 || !want.mayWait || a.hasDoubts || a.awaiting == maxAwaiting {
		return best
	}
	transfer := transferTime(a.lackFor(best, want).awaited)
	if transfer <= length {
		return best
	}
	outlasts := func(_ fsm.Work, other pace) bool { return !other.brief || other.mean > transfer }
	for _, number := range want.holders() {
		w := a.worker(number)
		if !w.isAble(queue) || !w.allows(want.owner, want.timeoutMs) || w.Stuck || w.ReservedFor != nil {
			continue
		}
		isSooner := score(w, queue)+float64(w.awaitedCPU)/float64(max(1, w.Capacity.CPU)) < score(best, queue)
		if isSooner && !w.hasRoom(queue, p) && queue.Needs.FitsIn(w.Offered().Minus(w.usedBy(outlasts))) {
			a.await(w, queue, want, transfer)
			return nil
		}
	}
	return best
}

// await counts a task that waits for a worker, at most for as long as the transfer of its values would take.
func (a *assigner) await(w *Worker, queue fsm.QueueKey, want *wishes, transfer time.Duration) {
	w.awaitedCPU += queue.Needs.CPU
	a.awaiting++
	for _, v := range slices.Concat(want.values, want.siblings) {
		if v.waitUntil.IsZero() { // the tasks there may take longer than usual
			v.waitUntil = a.now.Add(transfer)
		}
	}
}

// noteAssigned records that a worker gets the values of a task, and makes its result.
func (want *wishes) noteAssigned(w *Worker, needs fsm.Amounts, p pace) {
	share := float64(needs.CPU) / float64(max(1, w.Capacity.CPU))
	for _, v := range want.values {
		v.add(w.Number)
		v.work += time.Duration(share * float64(p.length()))
		v.waitUntil = time.Time{}
	}
	for _, v := range want.siblings {
		v.waitUntil = time.Time{}
	}
	if want.output != nil {
		want.output.holders = []uint32{w.Number}
	}
}

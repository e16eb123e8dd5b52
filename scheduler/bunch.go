package scheduler

import (
	"time"

	"pytasks/fsm"
)

const (
	// bunchWork is how much work may wait for each CPU of a node before tiny tasks go to the next one. Waking a
	// node and committing its report takes about as long, so spreading less than that gains nothing.
	bunchWork = 2 * time.Millisecond
	// minBunch is how many tasks must fit into bunchWork for them to count as tiny.
	minBunch = 4
	// maxBunch allows for what a node spends on a task besides its code.
	maxBunch = 64
	// fewWorkers is the number of nodes up to which each gets several tasks of a busy log entry anyway.
	fewWorkers = 7
)

// bunchOf returns pace.bunch for tasks that usually take some seconds.
func bunchOf(seconds float64) int64 {
	if size := int64(bunchWork.Seconds() / max(seconds, 1e-6)); size >= minBunch {
		return min(size, maxBunch)
	}
	return 0
}

// pickForBunch returns the first worker with less than a bunch of tiny tasks, so that the others can sleep. It
// returns nil if the task should go to the least loaded worker instead.
func pickForBunch(workers []*Worker, queue fsm.QueueKey, p pace, avoid uint32) *Worker {
	if len(workers) <= fewWorkers || p.bunch == 0 || queue.Group.Size > 0 {
		return nil
	}
	for _, w := range workers {
		full := w.Used.CPU-w.Slow.CPU >= p.bunch*(w.Capacity.CPU-w.Slow.CPU)
		if !full && w.Number != avoid && w.Capacity.GPUs == 0 && w.hasRoom(queue, p) {
			return w
		}
	}
	return nil
}

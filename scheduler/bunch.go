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
	// fewWorkers is the number of nodes up to which each gets several tasks of a busy log entry anyway.
	fewWorkers = 7
)

// pickForBunch returns the worker that has most recently got a task, among those with less than a bunch of
// tiny tasks. It returns nil if the task should go to the least loaded worker instead.
func pickForBunch(workers []*Worker, queue fsm.QueueKey, p pace, avoid uint32) (latest *Worker) {
	size := int64(p.ahead) * int64(bunchWork) / int64(maxWaitingWork)
	if len(workers) <= fewWorkers || size < minBunch || queue.Group.Size > 0 {
		return nil
	}
	for _, w := range workers {
		if latest != nil && w.lastPicked <= latest.lastPicked || w.Number == avoid || w.Capacity.GPUs > 0 {
			continue
		}
		if w.Used.CPU-w.Slow.CPU < size*(w.Capacity.CPU-w.Slow.CPU) && w.hasRoom(queue, p) {
			latest = w
		}
	}
	return latest
}

package scheduler

import (
	"math"

	"pytasks/fsm"
)

// mayOvertake reports whether a task may go in front of less urgent ones that were assigned ahead. The node then
// gives it the next CPUs that become free. It must not wait for long tasks there, nor for as urgent ones.
func (w *Worker) mayOvertake(queue fsm.QueueKey, free fsm.Amounts, priority uint8) bool {
	if !w.hasLessUrgent(priority) || w.Stuck || queue.Group.Size > 0 {
		return false
	}
	inTheWay := fsm.Load{}
	for work, count := range w.load {
		p := w.paceOf(work.Type)
		if work.Priority >= priority || work.Group.Size > 0 || p.ahead == 0 && !p.wasShort {
			inTheWay[work] = count
		}
	}
	free.CPU = w.Capacity.CPU - inTheWay.Used().CPU
	return queue.Needs.FitsIn(free)
}

// hasLessUrgent reports whether tasks wait at the node, and some of its tasks have a lower priority.
func (w *Worker) hasLessUrgent(priority uint8) bool { return w.hasBacklog && w.leastUrgent < priority }

// findBacklog sets hasBacklog and leastUrgent from the load.
func (w *Worker) findBacklog() {
	w.hasBacklog, w.leastUrgent = w.Used.CPU > w.total().CPU, math.MaxUint8
	for work := range w.load {
		w.leastUrgent = min(w.leastUrgent, work.Priority)
	}
}

// loadByPriority returns the tasks of each node. ok is false if the State does not tell their priorities.
func (t *term) loadByPriority() (load map[uint32]fsm.Load, ok bool) {
	if load := t.state.LoadByPriority(); load != nil {
		return load, true
	}
	return t.state.Load(), false
}

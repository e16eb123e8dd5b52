package scheduler

import (
	"slices"

	"pytasks/fsm"
)

// mustConfirm reports whether a node must confirm an attempt before it runs the code. That costs a write, so it
// is only for tasks that would fail with their node: they must not if they have only been assigned to it.
// nodes must count the attempt already.
func (t *term) mustConfirm(nodes *assigner, queue fsm.QueueKey, node *fsm.NodeBoot, r *fsm.Retry) bool {
	if r.Allows(fsm.ReasonWorkerLost, "WorkerLost") || t.state.Level() < fsm.Level3 {
		return false
	}
	// If the code starts as soon as this node has applied the assignment, that is as good as a confirmation.
	return !slices.ContainsFunc(nodes.workers, func(w *Worker) bool {
		return w.Number == node.Node && w.ID == t.cfg.Self && w.Used.FitsIn(w.Capacity) &&
			t.cfg.WarmProcesses != nil && w.cpuOf(groupOf(queue)) <= queue.Needs.Times(t.cfg.WarmProcesses(queue)).CPU
	})
}

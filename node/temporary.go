package node

import "time"

// leaveReserve is the end of a time limit that is not for tasks. In it, the node waits for the tasks
// that it has stopped, requeues them and leaves the cluster.
const leaveReserve = 15 * time.Second

// tasksEndAt returns when --time-limit stops the tasks that still run, or zero without a limit.
func (n *Node) tasksEndAt() time.Time {
	limit := n.cfg.TimeLimit
	if limit == 0 {
		return time.Time{}
	}
	return n.started.Add(limit - min(leaveReserve, limit/2))
}

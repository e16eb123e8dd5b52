package node

import (
	"context"
	"errors"
	"strings"
	"time"

	"pytasks/taskpacks"
)

// A node with --time-limit stops in these steps. With a short limit, each gets a share of it instead.
//
//	drainAt      it takes no more tasks, and tells the running ones
//	tasksEndAt   it stops and requeues them, and leaves the cluster
//	closeAt      it closes its files, even if the cluster has not answered
//	exitAt       Run returns, even if a disk hangs
const (
	leaveReserve = 15 * time.Second
	closeReserve = 3 * time.Second
	exitReserve  = 500 * time.Millisecond
)

// beforeLimit returns the time that is d before --time-limit, or zero without a limit.
func (n *Node) beforeLimit(d time.Duration) time.Time {
	if n.cfg.TimeLimit == 0 {
		return time.Time{}
	}
	return n.started.Add(n.cfg.TimeLimit - d)
}

func (n *Node) drainAt() time.Time {
	limit := n.cfg.TimeLimit
	return n.beforeLimit(min(leaveReserve, limit/3) + min(n.cfg.DrainTimeout, limit/4))
}

// tasksEndAt returns when --time-limit stops the tasks that still run, or zero without a limit.
func (n *Node) tasksEndAt() time.Time { return n.beforeLimit(min(leaveReserve, n.cfg.TimeLimit/3)) }

func (n *Node) closeAt() time.Time { return n.beforeLimit(min(closeReserve, n.cfg.TimeLimit/6)) }

func (n *Node) exitAt() time.Time { return n.beforeLimit(exitReserve) }

// timerAt returns a channel that receives at t. For a zero time, it never does.
func timerAt(t time.Time) <-chan time.Time {
	if t.IsZero() {
		return nil
	}
	return time.After(time.Until(t))
}

// drainTimeout returns how long running tasks may still take if the node begins to stop now.
func (n *Node) drainTimeout() time.Duration {
	if end := n.tasksEndAt(); !end.IsZero() {
		return max(0, min(n.cfg.DrainTimeout, time.Until(end).Round(time.Millisecond)))
	}
	return n.cfg.DrainTimeout
}

// awaitExit returns when the node should begin to stop: because of --idle-exit or --time-limit, or
// because ctx has ended.
func (n *Node) awaitExit(ctx context.Context) {
	limit := timerAt(n.drainAt())
	for {
		var check <-chan time.Time
		if n.cfg.IdleExit > 0 {
			// Tasks may be waiting for this node to install the packages of their pack.
			idle := min(n.exec.IdleFor(), n.packs.IdleFor())
			if idle >= n.cfg.IdleExit {
				n.logExit("this node has no tasks", "idle_exit", n.cfg.IdleExit)
				return
			}
			check = time.After(n.cfg.IdleExit - idle)
		}
		select {
		case <-check:
		case <-limit:
			n.logExit("the time limit is near", "time_limit", n.cfg.TimeLimit)
			return
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) logExit(why, option string, value time.Duration) {
	if n.registration.nodeBoot.Load() == nil {
		n.log.Error("this node has never joined its cluster; check --join, the secret and the firewall", "join", n.cfg.Join)
	}
	n.log.Info(why, option, value)
}

// signalSpread is how much later than the process of a task the node may get the same SIGTERM.
const signalSpread = 500 * time.Millisecond

// terminatedWithNode reports whether a call failed because its process got SIGTERM together with the node,
// and may run again. Batch systems end a job that way, which is no fault of the task. nodeStops is closed when
// the node begins to stop.
func terminatedWithNode(ctx context.Context, err error, nodeStops <-chan struct{}) bool {
	failure, ok := errors.AsType[*taskpacks.Error](err)
	if !ok || ctx.Err() != nil {
		return false
	}
	killed := failure.Reason == taskpacks.ReasonCrash && strings.Contains(failure.Message, "signal 15 ")
	childKilled := failure.Type == "ExitStatus" && strings.Contains(failure.Message, "exited with status 143")
	call, _ := taskpacks.CallFrom(ctx)
	if !call.Repeatable || !killed && !childKilled {
		return false
	}
	select {
	case <-nodeStops:
	case <-time.After(signalSpread):
		return false
	}
	select {
	case <-call.Stopping: // the executor accepts taskpacks.ErrMove from now on
		return true
	case <-ctx.Done():
		return false
	}
}

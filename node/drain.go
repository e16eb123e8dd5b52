package node

import (
	"context"
	"log/slog"
	"time"

	"pytasks/fsm"
	"pytasks/node/executor"
)

const (
	// transferTimeout bounds one attempt to transfer leadership.
	transferTimeout = 5 * time.Second
	// transferPause follows a failed attempt, because the cluster accepts no writes during each
	// one.
	transferPause = 3 * time.Second
)

// drainer drains this node while the node's record says so: it requeues or stops the tasks here,
// and transfers leadership. The leader already assigns no new tasks to the node.
type drainer struct {
	link    *link
	exec    *executor.Executor
	timeout time.Duration // for running tasks, if the drain has none
	log     *slog.Logger
	changed chan struct{} // capacity 1: the record of a node changed

	transferError string // why the last transfer of leadership failed, or ""; used by Run only
}

// notify makes Run read this node's record again. It does not block.
func (d *drainer) notify() {
	select {
	case d.changed <- struct{}{}:
	default:
	}
}

// Run drains this node whenever its record says so, until ctx ends.
func (d *drainer) Run(ctx context.Context) error {
	var current *fsm.Drain // nil while this node accepts tasks
	var began time.Time
	drained := false // no task runs here any more, and the log says so
	overdue := time.NewTimer(0)
	retry := time.NewTimer(0)
	defer overdue.Stop()
	defer retry.Stop()
	for {
		elected := d.link.LeaderChanged()
		previous := current
		current = d.link.state.NodeByID(d.link.self).GetDrain()
		switch {
		case current == nil && previous != nil:
			d.exec.Resume()
			d.log.Info("resumed: this node accepts tasks again")
		case current != nil && (previous == nil || previous.SinceMs != current.SinceMs):
			began, drained = time.Now(), false
			d.log.Info("draining until resumed", "timeout", d.timeoutOf(current))
		}
		var idle <-chan struct{} // nil blocks forever
		if current != nil {
			if d.transferLeadership(ctx) {
				retry.Reset(transferPause)
			}
			left := time.Until(began.Add(d.timeoutOf(current)))
			if left > 0 {
				overdue.Reset(left)
			}
			if idle = d.stopTasks(left <= 0); idle == nil && !drained {
				d.log.Info("drained: nothing runs here")
				drained = true
			}
		}
		select {
		case <-idle:
		case <-overdue.C:
		case <-retry.C:
		case <-d.changed:
		case <-elected:
		case <-ctx.Done():
			return nil
		}
	}
}

func (d *drainer) timeoutOf(drain *fsm.Drain) time.Duration {
	if drain.TimeoutMs > 0 {
		return time.Duration(drain.TimeoutMs) * time.Millisecond
	}
	return d.timeout
}

// stopTasks requeues the waiting attempts, and stops the running ones if they are overdue. It
// returns a channel that is closed when no attempts are left, or nil if there are none now.
func (d *drainer) stopTasks(overdue bool) <-chan struct{} {
	d.exec.RequeueWaiting()
	d.exec.AnnounceStop()
	if overdue {
		d.exec.StopRunning(fsm.ReasonDrain)
	}
	return d.exec.Idle()
}

// transferLeadership gives leadership to a node that accepts tasks, if this node leads. It reports
// whether to retry.
func (d *drainer) transferLeadership(ctx context.Context) (retry bool) {
	if !d.link.IsLeader() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, transferTimeout)
	defer cancel()
	leader, err := d.link.TransferLeadership(ctx, d.link.acceptsTasks)
	if err != nil {
		if d.transferError != err.Error() { // log it once: it fails until another node accepts tasks
			d.log.Warn("leadership not transferred, will retry", "err", err)
		}
		d.transferError = err.Error()
		return true
	}
	d.transferError = ""
	d.log.Info("leadership transferred", "node", leader)
	return false
}

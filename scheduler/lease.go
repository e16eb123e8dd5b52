package scheduler

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"pytasks/fsm"
)

// This file moves the tasks of silent nodes, each when its lease has ended; see fsm.Task.Lease. A node is down
// once it has none left, or as soon as its process is known to be gone.

const (
	// probeSilentEvery is how often the leader checks whether the process of a silent node has ended.
	probeSilentEvery = 3 * time.Second
	// probeTimeout is how long the leader asks a suspected node, once every probePause, whether its
	// process is running.
	probeTimeout = 2 * time.Second
	probePause   = 50 * time.Millisecond
)

// Suspended returns how long this machine has been suspended since it was started, or 0 if the system does
// not tell.
func Suspended() time.Duration { return suspended() }

// silentNode is a node whose shortest leases have ended.
type silentNode struct {
	*fsm.Node
	member *member   // guarded by workers.mu
	since  time.Time // its last heartbeat, or the start of the term
}

// silent returns the nodes that have been silent for longer than the shortest lease, except those whose tasks
// are being moved.
func (w *workers) silent() (nodes []silentNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		if !n.Down && !n.isMoving && time.Since(n.lastHeartbeat) > w.cfg.Lease {
			nodes = append(nodes, silentNode{n.Node, n, n.lastHeartbeat})
		}
	}
	return nodes
}

// silentFor returns the time since a node's last heartbeat, 0 if the node is unknown.
func (w *workers) silentFor(number uint32) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if m := w.byNumber[number]; m != nil {
		return time.Since(m.lastHeartbeat)
	}
	return 0
}

// beginMove refuses the heartbeats of a node until endMove. An answer would let the node start an attempt
// that is just being moved. beginMove returns false if the node is no longer silent.
func (w *workers) beginMove(n silentNode) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byNumber[n.Number] != n.member || !n.member.lastHeartbeat.Equal(n.since) {
		return false
	}
	n.member.isMoving = true
	return true
}

func (w *workers) endMove(n silentNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n.member.isMoving = false
}

// leaseOf returns the lease of a task's current attempt.
func (t *term) leaseOf(task *fsm.Task) time.Duration {
	if lease := task.Lease(); lease > fsm.MinLease {
		return max(lease, t.cfg.Lease)
	}
	return t.cfg.Lease
}

// checkLeases requeues the attempts whose leases have ended, and declares silent nodes down.
func (t *term) checkLeases(ctx context.Context) {
	probe := time.Since(t.probedSilent) >= probeSilentEvery
	if probe {
		t.probedSilent = time.Now()
	}
	for _, n := range t.workers.silent() {
		silence := time.Since(n.since)
		requeues, kept := t.expiredAttempts(n.Number, silence)
		if kept > 0 && probe {
			t.suspect(n.Id) // no connection is left that would break when the process ends
		}
		if kept > 0 && len(requeues) == 0 || !t.workers.beginMove(n) {
			continue
		}
		t.wg.Go(func() { // without a timeout: the commands could still be committed after it
			defer t.workers.endMove(n)
			why := "silent for " + silence.Truncate(time.Second).String()
			if kept == 0 {
				t.declareDown(ctx, n.Node, why, fsm.ReasonWorkerLost)
				return
			}
			t.log.Log(ctx, lossLevel(n.Node), "moving the tasks whose leases have ended",
				"node", n.Name, "why", why, "tasks", len(requeues), "kept", kept)
			if _, err := t.do(ctx, requeues); err != nil {
				t.log.Debug("could not move the tasks yet", "node", n.Name, "err", err)
			}
		})
	}
}

// expiredAttempts returns a Requeue for each attempt of a silent node whose lease has ended, and the number
// of the others.
func (t *term) expiredAttempts(node uint32, silence time.Duration) (requeues []*fsm.Command, kept int) {
	for _, a := range t.state.Assigned(node) {
		task, err := t.state.TaskByKey(a.Key)
		if err != nil || task == nil || silence <= t.leaseOf(task) {
			kept++
			continue
		}
		requeues = append(requeues, &fsm.Command{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{
			Key: task.Key, Attempt: a.Attempt, Reason: fsm.ReasonWorkerLost,
		}}})
	}
	return requeues, kept
}

// lossLevel returns the level at which to log the loss of a node. Temporary nodes are expected to go.
func lossLevel(n *fsm.Node) slog.Level {
	if n.Temporary {
		return slog.LevelInfo
	}
	return slog.LevelWarn
}

// suspect checks whether a node's process is still running. Only one check of each node runs at a
// time.
func (t *term) suspect(id string) {
	n := t.workers.byID(id)
	if n == nil {
		return
	}
	t.probingMu.Lock()
	defer t.probingMu.Unlock()
	if t.probing[id] {
		return
	}
	t.probing[id] = true
	go func() {
		defer func() {
			t.probingMu.Lock()
			defer t.probingMu.Unlock()
			delete(t.probing, id)
		}()
		if t.confirmGone(id, n.Boot) {
			ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
			defer cancel()
			reason := fsm.ReasonWorkerLost
			if t.state.Node(n.Number).GetDraining() { // it was shutting down, and some tasks did not stop in time
				reason = fsm.ReasonDrain
			}
			t.declareDown(ctx, n, "its process is gone", reason)
		}
	}()
}

// confirmGone asks a node for its boot until the node answers or it is certain that the boot has
// ended. A process that is just ending does not answer, but its port is still open.
func (t *term) confirmGone(id string, boot uint64) bool {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	for {
		found, err := t.cfg.Cluster.Probe(ctx, id)
		if err == nil {
			return found > boot
		}
		if errors.Is(err, ErrNotRunning) {
			return true
		}
		select {
		case <-time.After(probePause):
		case <-ctx.Done():
			return false
		case <-t.ended:
			return false
		}
	}
}

// declareDown records that a boot of a node has ended, so that its tasks run elsewhere.
func (t *term) declareDown(ctx context.Context, n *fsm.Node, why, reason string) {
	t.log.Log(ctx, lossLevel(n), "node lost", "node", n.Name, "why", why, "tasks", t.state.Running(n.Number))
	_ = t.cfg.Fault.At("scheduler.giveup.before")
	_, err := t.do(ctx, []*fsm.Command{{Kind: &fsm.Command_NodeDown{NodeDown: &fsm.NodeDown{
		NodeBoot: &fsm.NodeBoot{Node: n.Number, Boot: n.Boot}, Reason: reason,
	}}}})
	if err != nil { // upkeep tries again when the node's lease has expired
		t.log.Log(ctx, lossLevel(n), "could not declare the node down yet", "node", n.Name, "err", err)
	}
}

// silenceOf returns for how long the node of a started task has not answered, 0 if it does, and the task's lease.
func (t *term) silenceOf(task *fsm.Task) (silence, lease time.Duration) {
	if silence = t.workers.silentFor(task.NodeBoot.GetNode()); silence < maxHeartbeatAge {
		return 0, 0
	}
	return silence, t.leaseOf(task)
}

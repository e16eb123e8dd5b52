package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

const (
	// newcomerPolls is how many times per Timing.Reconcile, at least, the leader checks a newcomer that
	// should vote but is behind.
	newcomerPolls = 10
	stopTimeout   = 500 * time.Millisecond // for telling a removed node to stop; the caller of Remove waits for it
)

// Run adapts raft's configuration to the members while this node is the leader.
func (rc *reconciler) Run(ctx context.Context, _ uint64) error {
	refused := make(map[string]bool) // ids of newcomers that were stopped because their name is taken
	defer rc.blobs.Stop()
	rc.changes.index.Store(rc.log.LastIndex())
	for changed := time.Now(); ; {
		pause, members := rc.Cfg.Timing.Reconcile, rc.Peers.Changed()
		rc.raise(ctx)
		s := rc.clusterView()
		rc.askNewcomers(ctx, s)
		rc.refuseDuplicateNames(ctx, s, refused)
		if s.needsVoters() {
			ready, behind := rc.caughtUp(ctx, s)
			if behind {
				pause = loops.PollPause(changed, pause/newcomerPolls)
			}
			s.caughtUp = map[string]bool{rc.blobs.NextVoter(ctx, ready): true}
		} else {
			rc.blobs.Stop()
		}
		step := plan(s)
		if step.action != noChange {
			err := rc.applyChange(ctx, step, s.servers)
			if err == nil && (step.action == addNonvoter || step.action == addVoter) {
				// Newcomers learn with the next entry that the change is committed, or else after Timing.Commit.
				rc.Life.Go(func() { _, _ = rc.log.ReadIndex(ctx) })
			}
			if err == nil || errors.Is(err, errMembersChanged) {
				changed = time.Now()
				continue // there may be more to do
			}
			if ctx.Err() == nil {
				rc.Logger.Warn("membership change failed, will retry", "node", step.id, "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		case <-members:
		case <-rc.blobs.Fetched:
		}
	}
}

// errMembersChanged means that no change was made, because the members had changed since it was
// planned.
var errMembersChanged = errors.New("the members have changed since this was planned")

// askNewcomers asks the nodes that should get the log, and are alive according to gossip, whether they run. It
// removes the others from the view: gossip needs seconds to notice that a node has died, and the next
// leader would add a dead node again that was removed in the meantime. A node that this leader has
// removed and that still runs has missed the message to stop, and gets it again.
func (rc *reconciler) askNewcomers(ctx context.Context, s clusterView) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	newcomers := slices.DeleteFunc(s.sorted(), func(n membership.Peer) bool {
		return n.Status() != membership.Alive || !s.sameCluster(n) || s.configured(n.ID) || !n.IsRemoved() && !s.shouldHoldLog(n)
	})
	for _, n := range newcomers {
		wg.Go(func() {
			if n.IsRemoved() {
				_ = rc.stopNode(ctx, n)
				return
			}
			if _, err := rc.net.CallShort(ctx, n.ID, wire.MethodApplied, nil); err != nil {
				if rc.Warnings.Due("newcomer") {
					rc.Logger.Warn("a node that is not a member does not answer; it is added when it does", "node", n.ID,
						"name", n.Name, "addr", n.Addr, "err", err)
				}
				mu.Lock()
				defer mu.Unlock()
				delete(s.peers, n.ID)
			}
		})
	}
	wg.Wait()
}

// refuseDuplicateNames stops newcomers that use the name of a live member. Open cannot detect this
// if both start at the same time.
func (rc *reconciler) refuseDuplicateNames(ctx context.Context, s clusterView, refused map[string]bool) {
	for _, n := range s.peers {
		isNew := n.Status() == membership.Alive && !s.configured(n.ID) && !n.IsAdmitted()
		if isNew && s.sameCluster(n) && s.nameTaken(n) && !refused[n.ID] {
			_, err := rc.net.CallShort(ctx, n.ID, wire.MethodStop, []byte(wire.ErrNameTaken.Code()))
			refused[n.ID] = err == nil
			rc.Logger.Warn("node not added: another live member has the same name", "node", n.ID, "name", n.Name,
				"addr", n.Addr, "err", err)
		}
	}
}

// caughtUp asks the live non-voters for their applied indexes. It returns those that have caught
// up, and whether others are behind. A newcomer must also have the entry that made it a member:
// while the log is short, even an empty node is close to its end.
func (rc *reconciler) caughtUp(ctx context.Context, s clusterView) (ready []string, behind bool) {
	var wg sync.WaitGroup
	down := func(id string) bool { return s.peers[id].Status() != membership.Alive }
	ready = slices.DeleteFunc(s.servers.Nonvoters(), down)
	for i, id := range ready {
		wg.Go(func() {
			last := rc.log.LastIndex()
			applied, err := wire.Index(rc.net.CallShort(ctx, id, wire.MethodApplied, nil))
			if err != nil || applied < rc.changes.index.Load() || applied+membership.CaughtUpMargin < last {
				ready[i] = ""
			}
		})
	}
	wg.Wait()
	behind = slices.Contains(ready, "")
	return slices.DeleteFunc(ready, func(id string) bool { return id == "" }), behind
}

// applyChange makes one change, unless the configuration is no longer the one that the decision was
// based on. Raft could check that itself, but it does not report the index of its configuration.
func (rc *reconciler) applyChange(ctx context.Context, step change, servers membership.Servers) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if step.action == demote || step.action == remove && !step.replaced {
		if err := rc.blobs.Spread(ctx, servers.Voters(), step.id, step.action == demote); err != nil {
			return fmt.Errorf("%s %s: %w", step.action, step.id, err)
		}
	}
	select {
	case rc.changes.busy <- struct{}{}:
		defer func() { <-rc.changes.busy }()
	case <-ctx.Done():
		return fmt.Errorf("%s %s: another change is running: %w", step.action, step.id, context.Cause(ctx))
	}
	if !slices.Equal(servers, rc.log.Servers()) {
		return fmt.Errorf("%s %s: %w", step.action, step.id, errMembersChanged)
	}
	index, err := rc.log.Change(ctx, step.action.command(), step.id, step.addr)
	rc.changes.made.Broadcast()
	if err != nil {
		return fmt.Errorf("%s %s: %w", step.action, step.id, err)
	}
	rc.changes.index.Store(index)
	switch step.action {
	case addNonvoter:
		_ = rc.Cfg.Fault.At("cluster.nonvoter.after")
	case remove:
		_ = rc.Cfg.Fault.At("cluster.remove.after")
	case relieve:
		rc.Peers.MarkAdmitted(step.id, rc.Peers.Get(step.id).Boot)
		_, _ = rc.net.CallShort(ctx, step.id, wire.MethodRelieved, nil) // otherwise it notices when raft falls silent
	}
	rc.Logger.Info("membership changed", "change", step.action, "node", step.id, "why", step.why)
	rc.Peers.Broadcast()
	return nil
}

// Remove removes a member from the cluster. It works on any node.
func (rc *reconciler) Remove(ctx context.Context, id string) error {
	if rc.log.IsLeader() {
		return rc.remove(ctx, id)
	}
	_, err := rc.log.CallLeader(ctx, wire.MethodRemove, []byte(id))
	return err
}

// HandleRemove is Remove for another node.
func (rc *reconciler) HandleRemove(ctx context.Context, _ string, body []byte) ([]byte, error) {
	if !rc.log.IsLeader() {
		return nil, wire.ErrNotLeader
	}
	return nil, rc.remove(ctx, string(body))
}

func (rc *reconciler) remove(ctx context.Context, id string) error {
	s := rc.clusterView()
	if !rc.IsMember(s.servers, id) {
		return fmt.Errorf("remove %q: %w", id, wire.ErrUnknownMember)
	}
	if voters, _ := s.voters(); slices.Contains(voters, id) && !s.safeWithout(id) {
		return fmt.Errorf("remove %q: %w", id, wire.ErrUnsafe)
	}
	rc.Peers.MarkRemoved(id, true) // before it is true, because reconcile would add the node again at once
	var err error
	if s.configured(id) {
		err = rc.applyChange(ctx, change{action: remove, id: id, why: "requested"}, s.servers)
	}
	switch {
	case errors.Is(err, errMembersChanged):
		return rc.remove(ctx, id)
	case errors.Is(err, wire.ErrCopying):
		rc.Peers.MarkRemoved(id, false)
		rc.Logger.Info("member not removed yet", "node", id, "err", err)
		return wire.ErrCopying
	case err != nil:
		return wire.Unknown("remove", err)
	}
	switch removed := s.peers[id]; {
	case id == rc.Cfg.ID:
		rc.Self.MarkRemoved() // raft shuts itself down, and the log then stops the node
	case removed.Alive:
		if err := rc.stopNode(ctx, removed); err != nil && !errors.Is(err, wire.ErrUnknown) && !errors.Is(err, wire.ErrRefused) {
			rc.Logger.Warn("could not tell the removed node to stop, will retry; if it restarts before that, it joins "+
				"as a new member", "node", id, "err", err)
		}
	case !removed.Refused: // gossip knows that it is dead
		rc.Peers.Remove(id)
	}
	return nil
}

// stopNode tells one boot of a node that it was removed. If the node does not answer soon, reconcile
// tells it again.
func (rc *reconciler) stopNode(ctx context.Context, n membership.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	_, err := rc.net.Call(ctx, n.ID, wire.MethodStop, strconv.AppendUint(nil, n.Boot, 10))
	return err
}

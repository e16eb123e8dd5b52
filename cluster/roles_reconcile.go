package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

const (
	caughtUpMargin = 100 // a non-voter that lacks at most this many entries has caught up
	// newcomerPolls is how many times per Timing.Reconcile, at least, the leader checks a newcomer that
	// should vote but is behind.
	newcomerPolls = 10
	changeTimeout = 10 * time.Second       // for one configuration change
	stopTimeout   = 500 * time.Millisecond // for telling a removed node to stop; the caller of Remove waits for it
)

// reconcile adapts raft's configuration to the members while this node is the leader.
func (c *Cluster) reconcile(ctx context.Context, _ uint64) error {
	refused := make(map[string]bool) // ids of newcomers that were stopped because their name is taken
	next := nextVoter{c: c, failed: make(map[string]time.Time)}
	defer next.stop()
	c.changes.index.Store(c.raft.LastIndex())
	for changed := time.Now(); ; {
		pause := c.cfg.Timing.Reconcile
		c.raise(ctx)
		s := c.clusterView()
		c.askNewcomers(ctx, s)
		c.refuseDuplicateNames(ctx, s, refused)
		if s.needsVoters() {
			behind := false
			if s.caughtUp, behind = c.caughtUp(ctx, s); behind {
				pause = loops.PollPause(changed, pause/newcomerPolls)
			}
			s.caughtUp = next.choose(ctx, s)
		} else {
			next.stop()
		}
		step := plan(s)
		if step.action != noChange {
			err := c.applyChange(ctx, step, s.servers)
			if err == nil && (step.action == addNonvoter || step.action == addVoter) {
				// Newcomers learn with the next entry that the change is committed, or else after Timing.Commit.
				_, _ = c.ReadIndex(ctx)
			}
			if err == nil || errors.Is(err, errMembersChanged) {
				changed = time.Now()
				continue // there may be more to do
			}
			if ctx.Err() == nil {
				c.log.Warn("membership change failed, will retry", "node", step.id, "err", err)
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		case <-c.wakeReconcile:
		}
	}
}

// errMembersChanged means that no change was made, because the members had changed since it was
// planned.
var errMembersChanged = errors.New("the members have changed since this was planned")

// memberChanges tracks configuration changes, because raft does not report their indexes.
type memberChanges struct {
	busy  chan struct{} // capacity 1; taken while a change is being made
	index atomic.Uint64 // leader only: log index of the newest change, or of a later entry
	made  loops.Signal  // a change was made
}

// clusterView collects the input of plan.
func (c *Cluster) clusterView() clusterView {
	s := clusterView{
		self: c.cfg.ID, servers: c.servers(), peers: make(map[string]membership.Peer), now: time.Now(),
		max: c.cfg.MaxVoters, dead: c.cfg.Timing.Dead, forget: c.cfg.Timing.Forget, level: uint32(c.levels().Current),
	}
	if c.allowsLight() {
		s.holders = c.cfg.Holders
	}
	c.addServersToPeers()
	for _, n := range c.peers.All() {
		s.peers[n.ID] = n
	}
	return s
}

// askNewcomers asks the nodes that should get the log, and are alive according to gossip, whether they run. It
// removes the others from the view: gossip needs seconds to notice that a node has died, and the next
// leader would add a dead node again that was removed in the meantime. A node that this leader has
// removed and that still runs has missed the message to stop, and gets it again.
func (c *Cluster) askNewcomers(ctx context.Context, s clusterView) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	newcomers := slices.DeleteFunc(s.sorted(), func(n membership.Peer) bool {
		return n.Status() != membership.Alive || !s.sameCluster(n) || s.configured(n.ID) || !n.IsRemoved() && !s.shouldHoldLog(n)
	})
	for _, n := range newcomers {
		wg.Go(func() {
			if n.IsRemoved() {
				_ = c.stopNode(ctx, n)
				return
			}
			if _, err := c.callShort(ctx, n.ID, wire.MethodApplied, nil); err != nil {
				if c.warnings.Due("newcomer") {
					c.log.Warn("a node that is not a member does not answer; it is added when it does", "node", n.ID,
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
func (c *Cluster) refuseDuplicateNames(ctx context.Context, s clusterView, refused map[string]bool) {
	for _, n := range s.peers {
		isNew := n.Status() == membership.Alive && !s.configured(n.ID) && !n.IsAdmitted()
		if isNew && s.sameCluster(n) && s.nameTaken(n) && !refused[n.ID] {
			_, err := c.callShort(ctx, n.ID, wire.MethodStop, []byte(wire.ErrNameTaken.Code()))
			refused[n.ID] = err == nil
			c.log.Warn("node not added: another live member has the same name", "node", n.ID, "name", n.Name,
				"addr", n.Addr, "err", err)
		}
	}
}

// caughtUp asks the live non-voters for their applied indexes. It returns those that have caught
// up, and whether others are behind. A newcomer must also have the entry that made it a member:
// while the log is short, even an empty node is close to its end.
func (c *Cluster) caughtUp(ctx context.Context, s clusterView) (ready map[string]bool, behind bool) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	ready = make(map[string]bool)
	for _, server := range s.servers {
		id := string(server.ID)
		if server.Suffrage == raft.Voter || s.peers[id].Status() != membership.Alive {
			continue
		}
		wg.Go(func() {
			last := c.raft.LastIndex()
			answer, err := c.callShort(ctx, id, wire.MethodApplied, nil)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && len(answer) == 8 {
				applied := binary.BigEndian.Uint64(answer)
				ready[id] = applied >= c.changes.index.Load() && applied+caughtUpMargin >= last
			}
			behind = behind || !ready[id]
		})
	}
	wg.Wait()
	return ready, behind
}

// applyChange makes one change, unless the configuration is no longer the one that the decision was
// based on. Raft could check that itself, but it does not report the index of its configuration.
func (c *Cluster) applyChange(ctx context.Context, step change, servers []raft.Server) error {
	id, addr := raft.ServerID(step.id), raft.ServerAddress(step.addr)
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if step.action == demote || step.action == remove && !step.replaced {
		if err := c.copyBlobs(ctx, servers, step); err != nil {
			return fmt.Errorf("%s %s: %w", step.action, step.id, err)
		}
	}
	select {
	case c.changes.busy <- struct{}{}:
		defer func() { <-c.changes.busy }()
	case <-ctx.Done():
		return fmt.Errorf("%s %s: another change is running: %w", step.action, step.id, context.Cause(ctx))
	}
	if !slices.Equal(servers, c.servers()) {
		return fmt.Errorf("%s %s: %w", step.action, step.id, errMembersChanged)
	}
	if e := c.leadership.ready.Load(); e != nil {
		go func() { // ends with ctx
			select {
			case <-e.over:
				cancel()
			case <-ctx.Done():
			}
		}()
	}
	var f raft.IndexFuture
	switch step.action {
	case addNonvoter:
		f = c.raft.AddNonvoter(id, addr, 0, changeTimeout)
	case addVoter:
		f = c.raft.AddVoter(id, addr, 0, changeTimeout)
	case demote:
		f = c.raft.DemoteVoter(id, 0, changeTimeout)
	case remove, relieve:
		f = c.raft.RemoveServer(id, 0, changeTimeout)
	}
	err := awaitFuture(ctx, f)
	c.changes.made.Broadcast()
	if err == nil {
		c.changes.index.Store(f.Index())
	}
	if err != nil && step.action == remove && step.id == c.cfg.ID && c.raft.State() == raft.Shutdown {
		err = nil // raft may not answer the request that shuts it down
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", step.action, step.id, err)
	}
	switch step.action {
	case addNonvoter:
		_ = c.cfg.Fault.At("cluster.nonvoter.after")
	case remove:
		_ = c.cfg.Fault.At("cluster.remove.after")
	case relieve:
		c.peers.MarkAdmitted(step.id, c.peers.Get(step.id).Boot)
		_, _ = c.callShort(ctx, step.id, wire.MethodRelieved, nil) // otherwise it notices when raft falls silent
	}
	c.log.Info("membership changed", "change", step.action, "node", step.id, "why", step.why)
	c.membersChanged.Broadcast()
	return nil
}

// Remove removes a member from the cluster. If the node is alive, it is told to stop, and its data
// cannot join the cluster again. A dead node joins again if it is started. Remove works on any node. It
// returns ErrUnsafe if the remaining voters would have no reachable majority.
func (c *Cluster) Remove(ctx context.Context, id string) error {
	if c.IsLeader() {
		return c.remove(ctx, id)
	}
	_, err := c.CallLeader(ctx, wire.MethodRemove, []byte(id))
	return err
}

func (c *Cluster) handleRemove(ctx context.Context, _ string, body []byte) ([]byte, error) {
	if !c.IsLeader() {
		return nil, wire.ErrNotLeader
	}
	return nil, c.remove(ctx, string(body))
}

func (c *Cluster) remove(ctx context.Context, id string) error {
	s := c.clusterView()
	if !c.IsMember(id) {
		return fmt.Errorf("remove %q: %w", id, wire.ErrUnknownMember)
	}
	if voters, _ := s.voters(); slices.Contains(voters, id) && !s.safeWithout(id) {
		return fmt.Errorf("remove %q: %w", id, wire.ErrUnsafe)
	}
	c.peers.MarkRemoved(id, true) // before it is true, because reconcile would add the node again at once
	var err error
	if s.configured(id) {
		err = c.applyChange(ctx, change{action: remove, id: id, why: "requested"}, s.servers)
	}
	switch {
	case errors.Is(err, errMembersChanged):
		return c.remove(ctx, id)
	case errors.Is(err, wire.ErrCopying):
		c.peers.MarkRemoved(id, false)
		c.log.Info("member not removed yet", "node", id, "err", err)
		return wire.ErrCopying
	case err != nil:
		return wire.Unknown("remove", err)
	}
	switch removed := s.peers[id]; {
	case id == c.cfg.ID:
		c.removed.Store(true) // raft shuts itself down; see watchRaft
	case removed.Alive:
		if err := c.stopNode(ctx, removed); err != nil && !errors.Is(err, wire.ErrUnknown) && !errors.Is(err, wire.ErrRefused) {
			c.log.Warn("could not tell the removed node to stop, will retry; if it restarts before that, it joins "+
				"as a new member", "node", id, "err", err)
		}
	case !removed.Refused: // gossip knows that it is dead
		c.peers.Remove(id)
		loops.Notify(c.gossip.peersChanged)
	}
	return nil
}

// stopNode tells one boot of a node that it was removed. If the node does not answer soon, reconcile
// tells it again.
func (c *Cluster) stopNode(ctx context.Context, n membership.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	_, err := c.Call(ctx, n.ID, wire.MethodStop, strconv.AppendUint(nil, n.Boot, 10))
	return err
}

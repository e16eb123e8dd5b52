// Package roles decides which nodes vote, which only hold the log, and which are light. On the leader,
// the [Reconciler] carries out what plan.go decides. On every node, the [Follower] asks for its role.
//
// A light node is a member that does not hold the log. Raft does not know it, so it gets from a roster
// what raft tells the others: who leads and who votes.
package roles

import (
	"context"
	"encoding/json"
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
	"pytasks/cluster/internal/transport"
	"pytasks/cluster/internal/wire"
)

const changeTimeout = 10 * time.Second // for one change of the configuration or of the level

// LeaderLog is what a reconciler needs of the log.
type LeaderLog interface {
	IsLeader() bool
	Leader() (id string, known bool)
	LeaderChanged() <-chan struct{}
	CallLeader(ctx context.Context, name string, body []byte) ([]byte, error)
	Servers() membership.Servers
	Roster() *membership.Roster
	History() []byte
	LastIndex() uint64
	LastIndexOf(ctx context.Context, id string) (uint64, error)
	ReadIndex(ctx context.Context) (uint64, error)
	Propose(ctx context.Context, entry []byte) (response any, index uint64, err error)
	Change(ctx context.Context, change raft.ConfigurationChangeCommand, id, addr string) (uint64, error)
}

// Gossip is what a reconciler needs of gossip.
type Gossip interface {
	Join(addr string) error
}

// Blobs is what a reconciler needs in order to keep the large values on the voters.
type Blobs interface {
	NextVoter(ctx context.Context, candidates []string) string
	Fetched() <-chan struct{}
	Stop()
	Spread(ctx context.Context, voters []string, id string, demoted bool) error
}

// Reconciler is the leader's side: it gives the nodes their roles, and raises the level of the log.
type Reconciler struct {
	membership.Local
	net     Transport
	log     LeaderLog
	gossip  Gossip
	blobs   Blobs
	changes memberChanges
}

// memberChanges tracks configuration changes, because raft does not report their indexes.
type memberChanges struct {
	busy  chan struct{} // capacity 1; taken while a change is being made
	index atomic.Uint64 // leader only: log index of the newest change, or of a later entry
	made  loops.Signal  // a change was made
}

// NewReconciler returns a reconciler. Call Run whenever this node leads.
func NewReconciler(local membership.Local, net Transport, log LeaderLog, gossip Gossip, blobs Blobs) *Reconciler {
	rc := &Reconciler{Local: local, net: net, log: log, gossip: gossip, blobs: blobs}
	rc.changes.busy = make(chan struct{}, 1)
	return rc
}

// clusterView collects the input of plan.
func (rc *Reconciler) clusterView() clusterView {
	s := clusterView{
		self: rc.Cfg.ID, servers: rc.log.Servers(), peers: make(map[string]membership.Peer), now: time.Now(),
		max: rc.Cfg.MaxVoters, dead: rc.Cfg.Timing.Dead, forget: rc.Cfg.Timing.Forget,
		level: uint32(rc.Self.Levels().Current),
	}
	if rc.Self.AllowsLight() {
		s.holders = rc.Cfg.Holders
	}
	rc.Peers.AddServers(s.servers)
	for _, n := range rc.Peers.All() {
		s.peers[n.ID] = n
	}
	return s
}

const (
	// newcomerPolls is how many times per Timing.Reconcile, at least, the leader checks a newcomer that
	// should vote but is behind.
	newcomerPolls = 10
	stopTimeout   = 500 * time.Millisecond // for telling a removed node to stop; the caller of Remove waits for it
)

// Run adapts raft's configuration to the members while this node is the leader.
func (rc *Reconciler) Run(ctx context.Context, _ uint64) error {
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
		case <-rc.blobs.Fetched():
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
func (rc *Reconciler) askNewcomers(ctx context.Context, s clusterView) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	newcomers := slices.DeleteFunc(s.sorted(), func(n membership.Peer) bool {
		return n.Status() != membership.Alive || !s.sameCluster(n) || s.servers.Has(n.ID) ||
			!n.IsRemoved() && !s.shouldHoldLog(n)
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
func (rc *Reconciler) refuseDuplicateNames(ctx context.Context, s clusterView, refused map[string]bool) {
	for _, n := range s.peers {
		isNew := n.Status() == membership.Alive && !s.servers.Has(n.ID) && !n.IsAdmitted()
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
func (rc *Reconciler) caughtUp(ctx context.Context, s clusterView) (ready []string, behind bool) {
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
func (rc *Reconciler) applyChange(ctx context.Context, step change, servers membership.Servers) error {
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
func (rc *Reconciler) Remove(ctx context.Context, id string) error {
	if rc.log.IsLeader() {
		return rc.remove(ctx, id)
	}
	_, err := rc.log.CallLeader(ctx, wire.MethodRemove, []byte(id))
	return err
}

// HandleRemove is Remove for another node.
func (rc *Reconciler) HandleRemove(ctx context.Context, _ string, body []byte) ([]byte, error) {
	if !rc.log.IsLeader() {
		return nil, wire.ErrNotLeader
	}
	return nil, rc.remove(ctx, string(body))
}

func (rc *Reconciler) remove(ctx context.Context, id string) error {
	s := rc.clusterView()
	if !rc.IsMember(s.servers, id) {
		return fmt.Errorf("remove %q: %w", id, wire.ErrUnknownMember)
	}
	if voters, _ := s.voters(); slices.Contains(voters, id) && !s.safeWithout(id) {
		return fmt.Errorf("remove %q: %w", id, wire.ErrUnsafe)
	}
	rc.Peers.MarkRemoved(id, true) // before it is true, because Run would add the node again at once
	var err error
	if s.servers.Has(id) {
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
		err := rc.stopNode(ctx, removed)
		if err != nil && !errors.Is(err, wire.ErrUnknown) && !errors.Is(err, wire.ErrRefused) {
			rc.Logger.Warn("could not tell the removed node to stop, will retry; if it restarts before that, it joins "+
				"as a new member", "node", id, "err", err)
		}
	case !removed.Refused: // gossip knows that it is dead
		rc.Peers.Remove(id)
	}
	return nil
}

// stopNode tells one boot of a node that it was removed. If the node does not answer soon, Run
// tells it again.
func (rc *Reconciler) stopNode(ctx context.Context, n membership.Peer) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	_, err := rc.net.Call(ctx, n.ID, wire.MethodStop, strconv.AppendUint(nil, n.Boot, 10))
	return err
}

// UpgradeStatus tells the current and the next level of the log, and what the cluster is waiting
// for.
type UpgradeStatus struct {
	Level     uint32    // current level of the log
	Next      uint32    // the next level; the same as Level if no member can apply a higher one
	BlockedBy []string  // ids of members that cannot apply Next, or were not heard from yet
	RaiseAt   time.Time // when the leader raises the level if no member blocks it
}

// due reports whether the leader raises the level now.
func (u UpgradeStatus) due() bool {
	return u.Next != u.Level && len(u.BlockedBy) == 0 && !time.Now().Before(u.RaiseAt)
}

// UpgradeStatus returns the state of a cluster upgrade, as this node sees it.
func (rc *Reconciler) UpgradeStatus() UpgradeStatus {
	peers := make(map[string]membership.Peer)
	servers := rc.log.Servers()
	members := slices.Clone(servers)
	for _, n := range rc.Peers.All() {
		peers[n.ID] = n
		if rc.Self.AllowsLight() && rc.IsLightMember(n) && !servers.Has(n.ID) {
			members = append(members, raft.Server{ID: raft.ServerID(n.ID)}) // it reads records of the log's level, too
		}
	}
	return planUpgrade(rc.Self.LogLevel(), members, peers, rc.Cfg.Levels.Delay)
}

func planUpgrade(
	level uint32, servers membership.Servers, peers map[string]membership.Peer, delay time.Duration,
) UpgradeStatus {
	u := UpgradeStatus{Level: level, Next: level}
	for _, server := range servers {
		if uint32(peers[string(server.ID)].Max) > level {
			u.Next = level + 1
		}
	}
	for _, server := range servers {
		n := peers[string(server.ID)]
		if uint32(n.Max) < u.Next { // for a member that is down, this is the last level it reported
			u.BlockedBy = append(u.BlockedBy, string(server.ID))
		}
		if n.Upgraded != 0 {
			if at := time.Unix(n.Upgraded, 0).Add(delay); at.After(u.RaiseAt) {
				u.RaiseAt = at
			}
		}
	}
	return u
}

// raise raises the level of the log as far as that is due, so that a new cluster does not serve requests at
// an older level. It must not run during a configuration change, which could add a member that cannot apply
// the new level.
func (rc *Reconciler) raise(ctx context.Context) {
	for before := uint32(0); rc.Self.LogLevel() > before; {
		before = rc.Self.LogLevel()
		rc.raiseOnce(ctx)
	}
}

// raiseOnce raises the level by one if that is due.
func (rc *Reconciler) raiseOnce(ctx context.Context) {
	u := rc.UpgradeStatus()
	if rc.Cfg.Levels.RaiseEntry == nil || !u.due() {
		return
	}
	// A member may be starting with an older build right now. From here on this node refuses its
	// connections. Over an earlier connection the member has already reported its level, so the
	// second check sees it.
	rc.Self.SetRaising(u.Next)
	if len(rc.UpgradeStatus().BlockedBy) > 0 {
		rc.Self.SetRaising(0)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if _, _, err := rc.log.Propose(ctx, rc.Cfg.Levels.RaiseEntry(u.Next)); err != nil {
		if !errors.Is(err, wire.ErrUnknown) {
			rc.Self.SetRaising(0)
		}
		rc.Logger.Warn("could not raise the cluster level, will retry", "level", u.Next, "err", err)
		return
	}
	rc.Logger.Info("cluster level raised", "level", u.Next)
}

// HandleRoster answers with the roster as soon as it differs from the caller's. A caller that is not on it
// is a light node from then on.
func (rc *Reconciler) HandleRoster(ctx context.Context, from string, body []byte) ([]byte, error) {
	var request rosterRequest
	if err := json.Unmarshal(body, &request); err != nil {
		return nil, fmt.Errorf("decode request for the roster: %w", err)
	}
	for {
		elected, changed := rc.log.LeaderChanged(), rc.changes.made.Wait()
		if !rc.log.IsLeader() {
			leader, _ := rc.log.Leader()
			if leader == rc.Cfg.ID {
				return nil, wire.ErrNotLeader // not ready yet
			}
			return json.Marshal(membership.Roster{Leader: leader})
		}
		r := rc.log.Roster()
		if r.Version() != request.Known {
			if !r.Servers.Has(from) {
				if err := rc.admitLight(from, request, transport.IsRelayed(ctx)); err != nil {
					return nil, err
				}
			}
			if request.HasLog && !r.Servers.Has(from) {
				// The caller puts its raft to rest, so a leader that was replaced must not tell it to.
				if _, err := rc.log.ReadIndex(ctx); err != nil {
					return nil, err
				}
			}
			if request.HasLog {
				r.History = rc.log.History()
			}
			return json.Marshal(r)
		}
		select {
		case <-elected:
		case <-changed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// admitLight accepts a node as a light node, or returns why it cannot be one now.
func (rc *Reconciler) admitLight(id string, request rosterRequest, attached bool) error {
	n := rc.Peers.Get(id)
	if !attached && (n.Boot < request.Boot || n.Cluster != rc.Self.ClusterID()) {
		// In a large cluster, gossip takes seconds to bring the news. After an error, the node asks again.
		_ = rc.gossip.Join(request.Gossip)
		n = rc.Peers.Get(id)
	}
	switch {
	case n.Boot != request.Boot || n.Cluster != rc.Self.ClusterID() || n.IsRemoved():
		return errNoRole
	case n.IsAdmitted():
		return nil
	case attached && n.Gateway == "", request.Unreachable:
		return errNoRole
	}
	s := rc.clusterView()
	if s.holders == 0 {
		if n.IsTemporary() && !rc.UpgradeStatus().due() {
			return errTooEarly
		}
		return errNoRole
	}
	if s.nameTaken(n) || !n.IsLight() && s.shouldHoldLog(n) {
		return errNoRole // Run stops it, or adds it
	}
	rc.Peers.MarkAdmitted(id, n.Boot)
	return nil
}

// HandleVote answers 0 when the caller is a voter, or if there are enough voters without it.
// Otherwise it answers 1: wait. All live voters must know that the caller is a voter before it gets
// a 0. If the leader died earlier, they would refuse to elect the caller, and the cluster might
// need it as its leader.
func (rc *Reconciler) HandleVote(ctx context.Context, from string, _ []byte) ([]byte, error) {
	if !rc.log.IsLeader() {
		return nil, wire.ErrNotLeader
	}
	s := rc.clusterView()
	voters, _ := s.voters()
	if !slices.Contains(voters, from) {
		if !s.servers.Has(from) || s.needsVoters() {
			return []byte{1}, nil
		}
		return []byte{0}, nil
	}
	for _, id := range voters {
		if id == rc.Cfg.ID || s.peers[id].Status() != membership.Alive {
			continue
		}
		if last, err := rc.log.LastIndexOf(ctx, id); err != nil || last < rc.changes.index.Load() {
			return []byte{1}, nil
		}
	}
	return []byte{0}, nil
}

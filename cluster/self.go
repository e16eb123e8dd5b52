package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// clusterID returns the id of this node's cluster, or uuid.Nil if it has none yet.
func (c *Cluster) clusterID() uuid.UUID {
	if id := c.cluster.Load(); id != nil {
		return *id
	}
	return uuid.Nil
}

// adopt makes id the id of this node's cluster. That never changes afterwards.
func (c *Cluster) adopt(id uuid.UUID) error {
	c.identityMu.Lock()
	defer c.identityMu.Unlock()
	own := c.clusterID()
	if own == id {
		return nil
	}
	if own != uuid.Nil {
		return fmt.Errorf("this node belongs to cluster %s, not to %s: %w", own, id, wire.ErrForeignCluster)
	}
	_ = c.cfg.Fault.At("cluster.identity.before")
	if err := membership.SaveJSON(&c.cfg, membership.IdentityFile, membership.Identity{Cluster: id, Light: c.IsLight()}); err != nil {
		return fmt.Errorf("save the cluster's id: %w", err)
	}
	c.cluster.Store(&id)
	c.log.Info("joined cluster", "cluster", id)
	c.updateSelf()
	loops.Notify(c.gossip.metaChanged)
	return nil
}

// adoptFromGossip joins the cluster that a live peer belongs to.
func (c *Cluster) adoptFromGossip(peers []membership.Peer) {
	if c.clusterID() != uuid.Nil {
		return
	}
	for _, n := range peers {
		if n.Status() == membership.Alive && n.Cluster != uuid.Nil {
			if err := c.adopt(n.Cluster); err != nil {
				c.fatal(err)
			}
			return
		}
	}
}

// loadFiles reads the identity and the known peers that earlier runs saved.
func (c *Cluster) loadFiles() error {
	if err := os.MkdirAll(filepath.Join(c.cfg.Dir, membership.RaftDir), 0o700); err != nil {
		return fmt.Errorf("cluster directory: %w", err)
	}
	var own membership.Identity
	if err := membership.LoadJSON(c.cfg.Dir, membership.IdentityFile, &own); err != nil {
		return err
	}
	if own.Removed {
		return fmt.Errorf("%w: to add this machine again, start it with an empty data directory", wire.ErrRemoved)
	}
	if own.Cluster != uuid.Nil && c.cfg.Invitation == nil { // a credential also holds in a restored cluster
		c.cluster.Store(&own.Cluster)
	}
	c.formerClusters = own.Former
	if c.cfg.Temporary && own.Cluster != uuid.Nil && !own.Light {
		return errors.New("this data directory holds the cluster's log, so its node cannot be --temporary: " +
			"start it without that flag, or with an empty data directory")
	}
	if own.Light || c.cfg.Temporary {
		c.role.roster.Store(&roster{})
	}
	var peers []membership.SavedPeer
	if err := membership.LoadJSON(c.cfg.Dir, membership.PeersFile, &peers); err != nil {
		c.log.Warn("cannot read the saved addresses of other nodes; gossip will find them again", "err", err)
	}
	for _, p := range peers {
		c.peers.AddKnown(p)
	}
	return nil
}

// fatal reports, once, that the process must stop.
func (c *Cluster) fatal(err error) {
	c.fatalOnce.Do(func() {
		c.log.Error("this node must stop", "err", err)
		if c.cfg.Fatal != nil {
			go c.cfg.Fatal(err) // in a goroutine, because it may call Close
		}
	})
}

func (c *Cluster) levels() wire.Levels {
	return wire.Levels{Current: byte(max(c.logLevel(), c.raising.Load())), Max: byte(max(1, c.cfg.Levels.Max))}
}

// logLevel returns the level of the log, up to the last entry applied on this node.
func (c *Cluster) logLevel() uint32 {
	if c.cfg.Levels.Current == nil {
		return 1
	}
	return c.cfg.Levels.Current()
}

// allowsLight reports whether the level of the log allows light nodes.
func (c *Cluster) allowsLight() bool {
	return c.cfg.Levels.Light > 0 && c.logLevel() >= c.cfg.Levels.Light
}

// IsLight reports whether this node does not hold the log. After a promotion, it stays light until its log
// has nearly caught up.
func (c *Cluster) IsLight() bool { return c.role.roster.Load() != nil }

// RoleChanged returns a channel that is closed when the result of IsLight changes.
func (c *Cluster) RoleChanged() <-chan struct{} { return c.role.changed.Wait() }

// whileLight waits until this node holds the log, or ctx ends. Loops that look after the log rest here.
func (c *Cluster) whileLight(ctx context.Context) {
	for changed := c.RoleChanged(); c.IsLight() && ctx.Err() == nil; changed = c.RoleChanged() {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// isLightMember reports whether a node that does not hold the log is a member.
func (c *Cluster) isLightMember(n membership.Peer) bool {
	return (n.IsLight() || n.IsAdmitted()) && !n.IsRemoved() && (n.Status() == membership.Alive || c.cfg.Remembers(n.ID))
}

// roster says who leads, and which nodes hold the log. A node that does not lead sets only Leader.
type roster struct {
	Leader    string        `json:"leader"` // node id; "" means unknown
	Term      uint64        `json:"term"`
	Servers   []raft.Server `json:"servers"`
	LastIndex uint64        `json:"last_index"` // of the leader's log
	Applied   uint64        `json:"applied"`    // by the leader's state machine
	History   []byte        `json:"history"`    // of the leader's log, if the caller has one; see lostentries.go
}

// version returns a text that changes with the leader and with the nodes that hold the log.
func (r *roster) version() string { return fmt.Sprint(r.Leader, r.Term, r.Servers) }

func (r *roster) lists(id string) bool { return hasServer(r.Servers, id) }

func hasServer(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
}

// UntilBeat returns the time until the next multiple of period since Open. Loops that use it wake the process
// together.
func (c *Cluster) UntilBeat(period time.Duration) time.Duration {
	return period - time.Since(c.opened)%period
}

// IsAttached reports whether this node reaches the cluster, and is reached, only through one outgoing connection.
func (c *Cluster) IsAttached() bool { return c.attachment.on.Load() }

// ownMeta returns the metadata that gossip carries about this node.
func (c *Cluster) ownMeta() wire.Meta {
	m := wire.Meta{
		Levels: c.levels(), Cluster: c.clusterID(), Boot: c.cfg.Boot, Load: byte(c.gossip.load.Load()),
		Name: c.cfg.Name, Addr: c.addr, Info: c.cfg.Info, Committed: c.committed(),
	}
	if since := c.cfg.Levels.Since; !since.IsZero() {
		m.Upgraded = since.Unix()
	}
	if m.Cluster == uuid.Nil {
		m.Expect = byte(c.cfg.BootstrapExpect)
	}
	if c.gossip.leaving.Load() {
		m.Flags |= wire.FlagLeaving
	}
	if c.IsLight() {
		m.Flags |= wire.FlagLight
	}
	if c.cfg.NeedsLog {
		m.Flags |= wire.FlagNeedsLog
	}
	if c.cfg.Temporary {
		m.Flags |= wire.FlagTemporary
	}
	if c.cfg.Invitation != nil {
		m.Flags |= wire.FlagInvited
	}
	if c.Unreachable() != "" {
		m.Flags |= wire.FlagUnreachable
	}
	return m
}

// updateSelf updates this node's own entry in the peer list.
func (c *Cluster) updateSelf() {
	c.peers.Update(c.cfg.ID, c.gossip.addr, c.ownMeta(), true)
	loops.Notify(c.gossip.peersChanged)
}

// watchPeers reacts to changes of the peer list: it adopts the cluster id, saves addresses and
// wakes the loops that depend on the members.
func (c *Cluster) watchPeers(ctx context.Context) {
	var saved []membership.SavedPeer
	var savedAt time.Time
	save := func(peers []membership.SavedPeer) {
		if err := membership.SaveJSON(&c.cfg, membership.PeersFile, peers); err != nil {
			// The next round tries again, in a minute at the latest.
			c.log.Warn("cannot save the addresses of other nodes", "err", err)
			return
		}
		saved, savedAt = peers, time.Now()
	}
	defer func() {
		if next := c.savedPeers(c.peers.All()); !slices.Equal(next, saved) {
			save(next)
		}
	}()
	cleanup := time.NewTicker(time.Minute)
	defer cleanup.Stop()
	sameAddress := func(a, b membership.SavedPeer) bool { a.Committed = b.Committed; return a == b }
	for {
		peers := c.peers.All()
		c.adoptFromGossip(peers)
		next := c.savedPeers(peers)
		if !slices.EqualFunc(next, saved, sameAddress) ||
			time.Since(savedAt) > savePeersEvery && !slices.Equal(next, saved) {
			save(next)
		}
		c.membersChanged.Broadcast()
		loops.Notify(c.wakeBootstrap)
		loops.Notify(c.wakeReconcile)
		select {
		case <-ctx.Done():
			return
		case <-time.After(peersDebounce):
		}
		select {
		case <-ctx.Done():
			return
		case <-c.gossip.peersChanged:
		case <-cleanup.C:
			c.removeStalePeers()
		}
	}
}

// savedPeers returns the peers in the form of peers.json, without this node and temporary ones. A light
// node saves only what it needs to find the cluster, so that it seldom writes.
func (c *Cluster) savedPeers(peers []membership.Peer) []membership.SavedPeer {
	var saved []membership.SavedPeer
	r := c.role.roster.Load()
	for _, n := range peers {
		if n.ID == c.cfg.ID || n.Addr == "" || n.IsTemporary() || r != nil && len(r.Servers) > 0 && !r.lists(n.ID) {
			continue
		}
		p := membership.SavedPeer{ID: n.ID, Name: n.Name, Gossip: n.Gossip, Addr: n.Addr, Light: n.IsLight()}
		if r == nil {
			p.Committed = n.Committed
		}
		saved = append(saved, p)
	}
	return saved
}

// removeStalePeers forgets nodes that have been gone for long and are not members of raft.
func (c *Cluster) removeStalePeers() {
	roles := c.roles()
	for _, n := range c.peers.All() {
		keep := stalePeerAge
		if c.isLightMember(n) {
			keep = c.cfg.Timing.Forget
		} else if n.IsTemporary() {
			keep = staleTemporaryAge
		}
		if _, ok := roles[n.ID]; !ok && n.ID != c.cfg.ID && n.Status() != membership.Alive && time.Since(n.Since) > keep {
			c.peers.Remove(n.ID)
			c.links.forget(n.ID)
		}
	}
}

// addServersToPeers adds raft's members to the peer list, unless they are in it. For a member that
// gossip has never reported, the time it has been gone counts from now. Its address in raft's
// configuration may be a placeholder, which equals the id; see planAddress and soleMember.
func (c *Cluster) addServersToPeers() {
	for _, server := range c.servers() {
		id := string(server.ID)
		c.peers.AddKnown(membership.SavedPeer{ID: id, Name: id, Addr: strings.TrimPrefix(string(server.Address), id)})
	}
}

// stopRemoved marks the data as removed from the cluster and stops the process.
func (c *Cluster) stopRemoved() {
	c.removed.Store(true)
	if err := membership.SaveJSON(&c.cfg, membership.IdentityFile, membership.Identity{Cluster: c.clusterID(), Removed: true}); err != nil {
		c.log.Warn("cannot mark the data as removed", "err", err)
	}
	c.fatal(wire.ErrRemoved)
}

// votersOf returns how many of n live members should vote: both of two, so that an answer is on
// both disks, otherwise the largest odd number up to limit.
func votersOf(n, limit int) int {
	if n = min(n, limit); n > 2 {
		n -= (n + 1) % 2
	}
	return n
}

// majority returns how many of n voters make a majority.
func majority(n int) int { return n/2 + 1 }

// SetLoad announces how busy this node is, from 0 to 255. It is sent at most twice a second.
// From Levels.Light on, it is not sent at all: the cost of gossip grows with the square of the nodes.
func (c *Cluster) SetLoad(load byte) {
	if byte(c.gossip.load.Swap(uint32(load))) != load && !c.allowsLight() && !c.IsLight() {
		loops.Notify(c.gossip.loadChanged)
	}
}

// Load returns what SetLoad has set on this node.
func (c *Cluster) Load() byte { return byte(c.gossip.load.Load()) }

// roles returns the role of every member of raft's configuration, by node id.
func (c *Cluster) roles() map[string]Role {
	roles := make(map[string]Role)
	if c.raft == nil {
		return roles
	}
	for _, s := range c.servers() {
		role := Nonvoter
		if s.Suffrage == raft.Voter {
			role = Voter
		}
		roles[string(s.ID)] = role
	}
	return roles
}

// membersByVote returns the node ids of the voters and of the other members.
func (c *Cluster) membersByVote() (voters, nonvoters []string) {
	for _, server := range c.servers() {
		if server.Suffrage == raft.Voter {
			voters = append(voters, string(server.ID))
		} else {
			nonvoters = append(nonvoters, string(server.ID))
		}
	}
	return voters, nonvoters
}

// Unreachable returns why the other nodes cannot connect to this one, or "" if they can.
func (c *Cluster) Unreachable() string {
	if problem := c.reach.problem.Load(); problem != nil {
		return *problem
	}
	return ""
}

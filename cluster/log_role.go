package cluster

import (
	"fmt"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
)

// forgetLeader records that a light node knows no leader.
func (c *Cluster) forgetLeader() {
	if old := c.role.roster.Load(); old != nil && old.Leader != "" {
		r := *old
		r.Leader = ""
		c.role.roster.Store(&r)
		c.leadership.changed.Broadcast()
	}
}

// takeRoster gives this node the role that r names. last is the answer before r, or nil.
func (c *Cluster) takeRoster(r, last *roster) error {
	old, term := c.role.roster.Load(), c.raft.CurrentTerm()
	if len(r.Servers) == 0 || old != nil && r.Term < old.Term && old.Leader != "" {
		return wire.ErrNotLeader // its author no longer leads
	}
	switch {
	case !r.lists(c.cfg.ID):
		_, raftLeader := c.raft.LeaderWithID()
		newer := term > r.Term || c.raft.LastIndex() > r.LastIndex
		if old == nil && raftLeader != "" && newer && c.inOwnLog() {
			return wire.ErrNotLeader // this node was added while the answer was on its way
		}
		if err := c.checkHistory(r.Term, raftstore.DecodeHistory(r.History)); err != nil {
			return err
		}
	case old == nil:
		return nil
	case last != nil && last.lists(c.cfg.ID) && c.cfg.Applied() >= last.Applied && c.inOwnLog():
		return c.switchRole(nil)
	}
	if old == nil {
		return c.switchRole(r)
	}
	c.role.roster.Store(r)
	c.addServersToPeers()
	if old.version() != r.version() {
		c.leadership.changed.Broadcast()
		c.membersChanged.Broadcast()
	}
	return nil
}

// switchRole makes this a light node with a roster, or with nil a node that holds the log.
func (c *Cluster) switchRole(r *roster) error {
	own := membership.Identity{Cluster: c.clusterID(), Former: c.formerClusters, Light: r != nil, Removed: c.removed.Load()}
	if err := membership.SaveJSON(&c.cfg, membership.IdentityFile, own); err != nil {
		c.fatal(fmt.Errorf("save the role of this node: %w", err))
		return err
	}
	c.role.roster.Store(r)
	c.addServersToPeers()
	if err := c.reloadRaft(func(conf *raft.ReloadableConfig) {
		conf.HeartbeatTimeout, conf.ElectionTimeout = c.raftTimeouts()
	}); err != nil {
		c.fatal(err)
	}
	c.log.Info("role changed", "holds_log", r == nil)
	c.updateSelf()
	loops.Notify(c.gossip.metaChanged)
	c.role.changed.Broadcast()
	c.leadership.changed.Broadcast()
	return nil
}

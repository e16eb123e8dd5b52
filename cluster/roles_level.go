package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// levelEvery is how often a node checks whether the level of its log has risen.
const levelEvery = 200 * time.Millisecond

// UpgradeStatus tells the current and the next level of the log, and what the cluster is waiting
// for.
type UpgradeStatus struct {
	Level     uint32    // current level of the log
	Next      uint32    // the next level; the same as Level if no member can apply a higher one
	BlockedBy []string  // ids of members that cannot apply Next, or were not heard from yet
	RaiseAt   time.Time // when the leader raises the level if no member blocks it
}

// UpgradeStatus returns the state of a cluster upgrade, as this node sees it.
func (c *Cluster) UpgradeStatus() UpgradeStatus {
	peers := make(map[string]membership.Peer)
	members := slices.Clone(c.servers())
	for _, n := range c.peers.All() {
		peers[n.ID] = n
		if c.allowsLight() && c.isLightMember(n) && !hasServer(members, n.ID) {
			members = append(members, raft.Server{ID: raft.ServerID(n.ID)}) // it reads records of the log's level, too
		}
	}
	return planUpgrade(c.logLevel(), members, peers, c.cfg.Levels.Delay)
}

func planUpgrade(level uint32, servers []raft.Server, peers map[string]membership.Peer, delay time.Duration) UpgradeStatus {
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
func (c *Cluster) raise(ctx context.Context) {
	for before := uint32(0); c.logLevel() > before; {
		before = c.logLevel()
		c.raiseOnce(ctx)
	}
}

// raiseOnce raises the level by one if that is due.
func (c *Cluster) raiseOnce(ctx context.Context) {
	u := c.UpgradeStatus()
	if c.cfg.Levels.RaiseEntry == nil || u.Next == u.Level || len(u.BlockedBy) > 0 || time.Now().Before(u.RaiseAt) {
		return
	}
	// A member may be starting with an older build right now. From here on this node refuses its
	// connections. Over an earlier connection the member has already reported its level, so the
	// second check sees it.
	c.raising.Store(u.Next)
	if len(c.UpgradeStatus().BlockedBy) > 0 {
		c.raising.Store(0)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if _, _, err := c.Propose(ctx, c.cfg.Levels.RaiseEntry(u.Next)); err != nil {
		if !errors.Is(err, wire.ErrUnknown) {
			c.raising.Store(0)
		}
		c.log.Warn("could not raise the cluster level, will retry", "level", u.Next, "err", err)
		return
	}
	c.log.Info("cluster level raised", "level", u.Next)
}

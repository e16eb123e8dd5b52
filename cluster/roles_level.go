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

// upgradeStatus tells the current and the next level of the log, and what the cluster is waiting
// for.
type upgradeStatus struct {
	Level     uint32    // current level of the log
	Next      uint32    // the next level; the same as Level if no member can apply a higher one
	BlockedBy []string  // ids of members that cannot apply Next, or were not heard from yet
	RaiseAt   time.Time // when the leader raises the level if no member blocks it
}

// due reports whether the leader raises the level now.
func (u upgradeStatus) due() bool {
	return u.Next != u.Level && len(u.BlockedBy) == 0 && !time.Now().Before(u.RaiseAt)
}

// UpgradeStatus returns the state of a cluster upgrade, as this node sees it.
func (rc *reconciler) UpgradeStatus() upgradeStatus {
	peers := make(map[string]membership.Peer)
	members := slices.Clone(rc.log.Servers())
	for _, n := range rc.Peers.All() {
		peers[n.ID] = n
		if rc.Self.AllowsLight() && rc.IsLightMember(n) && !members.Has(n.ID) {
			members = append(members, raft.Server{ID: raft.ServerID(n.ID)}) // it reads records of the log's level, too
		}
	}
	return planUpgrade(rc.Self.LogLevel(), members, peers, rc.Cfg.Levels.Delay)
}

func planUpgrade(level uint32, servers membership.Servers, peers map[string]membership.Peer, delay time.Duration) upgradeStatus {
	u := upgradeStatus{Level: level, Next: level}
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
func (rc *reconciler) raise(ctx context.Context) {
	for before := uint32(0); rc.Self.LogLevel() > before; {
		before = rc.Self.LogLevel()
		rc.raiseOnce(ctx)
	}
}

// raiseOnce raises the level by one if that is due.
func (rc *reconciler) raiseOnce(ctx context.Context) {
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

package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/transport"
	"pytasks/cluster/internal/wire"
)

// HandleRoster answers with the roster as soon as it differs from the caller's. A caller that is not on it
// is a light node from then on.
func (rc *reconciler) HandleRoster(ctx context.Context, from string, body []byte) ([]byte, error) {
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
func (rc *reconciler) admitLight(id string, request rosterRequest, attached bool) error {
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
		return errNoRole // reconcile stops it, or adds it
	}
	rc.Peers.MarkAdmitted(id, n.Boot)
	return nil
}

// HandleVote answers 0 when the caller is a voter, or if there are enough voters without it.
// Otherwise it answers 1: wait. All live voters must know that the caller is a voter before it gets
// a 0. If the leader died earlier, they would refuse to elect the caller, and the cluster might
// need it as its leader.
func (rc *reconciler) HandleVote(ctx context.Context, from string, _ []byte) ([]byte, error) {
	if !rc.log.IsLeader() {
		return nil, wire.ErrNotLeader
	}
	s := rc.clusterView()
	voters, _ := s.voters()
	if !slices.Contains(voters, from) {
		if !s.configured(from) || s.needsVoters() {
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

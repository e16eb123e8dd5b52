package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// handleRoster answers with the roster as soon as it differs from the caller's. A caller that is not on it
// is a light node from then on.
func (c *Cluster) handleRoster(ctx context.Context, from string, body []byte) ([]byte, error) {
	var request rosterRequest
	if err := json.Unmarshal(body, &request); err != nil {
		return nil, fmt.Errorf("decode request for the roster: %w", err)
	}
	for {
		elected, changed := c.LeaderChanged(), c.changes.made.Wait()
		if !c.IsLeader() {
			leader, _ := c.Leader()
			if leader == c.cfg.ID {
				return nil, wire.ErrNotLeader // not ready yet
			}
			return json.Marshal(roster{Leader: leader})
		}
		r := &roster{
			Leader: c.cfg.ID, Term: c.raft.CurrentTerm(), LastIndex: c.raft.LastIndex(), Applied: c.cfg.Applied(),
			Servers: c.servers(),
		}
		if r.version() != request.Known {
			if !r.lists(from) {
				if err := c.admitLight(from, request, isRelayed(ctx)); err != nil {
					return nil, err
				}
			}
			if request.HasLog && !r.lists(from) {
				// The caller puts its raft to rest, so a leader that was replaced must not tell it to.
				if _, err := c.ReadIndex(ctx); err != nil {
					return nil, err
				}
			}
			if request.HasLog {
				r.History = c.store.History().Encode()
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
func (c *Cluster) admitLight(id string, request rosterRequest, attached bool) error {
	n := c.peers.Get(id)
	if !attached && (n.Boot < request.Boot || n.Cluster != c.clusterID()) {
		// In a large cluster, gossip takes seconds to bring the news. After an error, the node asks again.
		_, _ = c.gossip.list.Join([]string{request.Gossip})
		n = c.peers.Get(id)
	}
	switch {
	case n.Boot != request.Boot || n.Cluster != c.clusterID() || n.IsRemoved():
		return errNoRole
	case n.IsAdmitted():
		return nil
	case attached && n.Gateway == "", request.Unreachable:
		return errNoRole
	}
	s := c.clusterView()
	if s.holders == 0 {
		u := c.UpgradeStatus()
		if n.IsTemporary() && (u.Next == u.Level || len(u.BlockedBy) > 0 || time.Now().Before(u.RaiseAt)) {
			return errTooEarly
		}
		return errNoRole
	}
	if s.nameTaken(n) || !n.IsLight() && s.shouldHoldLog(n) {
		return errNoRole // reconcile stops it, or adds it
	}
	c.peers.MarkAdmitted(id, n.Boot)
	return nil
}

// handleVote answers 0 when the caller is a voter, or if there are enough voters without it.
// Otherwise it answers 1: wait. All live voters must know that the caller is a voter before it gets
// a 0. If the leader died earlier, they would refuse to elect the caller, and the cluster might
// need it as its leader.
func (c *Cluster) handleVote(ctx context.Context, from string, _ []byte) ([]byte, error) {
	if !c.IsLeader() {
		return nil, wire.ErrNotLeader
	}
	s := c.clusterView()
	voters, _ := s.voters()
	if !slices.Contains(voters, from) {
		if !s.configured(from) || s.needsVoters() {
			return []byte{1}, nil
		}
		return []byte{0}, nil
	}
	for _, id := range voters {
		if id == c.cfg.ID || s.peers[id].Status() != membership.Alive {
			continue
		}
		if last, err := c.lastIndexOf(ctx, id); err != nil || last < c.changes.index.Load() {
			return []byte{1}, nil
		}
	}
	return []byte{0}, nil
}

package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/rpc"
)

var (
	errTooEarly = rpc.NewError("too_early", "--temporary works only once the upgrade of the cluster is complete; "+
		"`pytasks cluster status` shows what is missing")
	errNoRole = rpc.NewError("no_role", "the leader has not given this node a role yet")
)

// roster says who leads, and which nodes hold the log. A node that does not lead sets only Leader.
type roster struct {
	Leader    string        `json:"leader"` // node id; "" means unknown
	Term      uint64        `json:"term"`
	Servers   []raft.Server `json:"servers"`
	LastIndex uint64        `json:"last_index"` // of the leader's log
	Applied   uint64        `json:"applied"`    // by the leader's state machine
	History   []byte        `json:"history"`    // of the leader's log, if the caller has one; see diverged.go
}

// version returns a text that changes with the leader and with the nodes that hold the log.
func (r *roster) version() string { return fmt.Sprint(r.Leader, r.Term, r.Servers) }

func (r *roster) lists(id string) bool { return hasServer(r.Servers, id) }

func hasServer(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
}

type rosterRequest struct {
	Boot   uint64 `json:"boot"`
	Gossip string `json:"gossip"`  // address of the caller
	Known  string `json:"known"`   // version of the roster that the caller has; "" means none
	HasLog bool   `json:"has_log"` // the caller holds the log, or once did
}

// handleRoster answers with the roster as soon as it differs from the caller's. A caller that is not on it
// is a light node from then on.
func (c *Cluster) handleRoster(ctx context.Context, from string, body []byte) ([]byte, error) {
	var request rosterRequest
	if err := json.Unmarshal(body, &request); err != nil {
		return nil, fmt.Errorf("decode request for the roster: %w", err)
	}
	for {
		elected, changed := c.LeaderChanged(), c.changes.made.wait()
		if !c.IsLeader() {
			leader, _ := c.Leader()
			if leader == c.cfg.ID {
				return nil, ErrNotLeader // not ready yet
			}
			return json.Marshal(roster{Leader: leader})
		}
		r := &roster{
			Leader: c.cfg.ID, Term: c.raft.CurrentTerm(), LastIndex: c.raft.LastIndex(), Applied: c.cfg.Applied(),
			Servers: c.servers(),
		}
		if r.version() != request.Known {
			if !r.lists(from) {
				if err := c.admitLight(from, request); err != nil {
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
func (c *Cluster) admitLight(id string, request rosterRequest) error {
	n := c.peers.get(id)
	if n.boot < request.Boot || n.cluster != c.clusterID() {
		// In a large cluster, gossip takes seconds to bring the news. After an error, the node asks again.
		_, _ = c.gossip.list.Join([]string{request.Gossip})
		n = c.peers.get(id)
	}
	switch {
	case n.boot != request.Boot || n.cluster != c.clusterID() || n.isRemoved():
		return errNoRole
	case n.isAdmitted():
		return nil
	}
	s := c.clusterView()
	if s.holders == 0 {
		u := c.UpgradeStatus()
		if n.isTemporary() && (u.Next == u.Level || len(u.BlockedBy) > 0 || time.Now().Before(u.RaiseAt)) {
			return errTooEarly
		}
		return errNoRole
	}
	if s.nameTaken(n) || !n.isLight() && s.shouldHoldLog(n) {
		return errNoRole // reconcile stops it, or adds it
	}
	c.peers.markAdmitted(id, n.boot)
	return nil
}

// isLightMember reports whether a node that does not hold the log is a member.
func (c *Cluster) isLightMember(n peer) bool {
	return (n.isLight() || n.isAdmitted()) && !n.isRemoved() && (n.status() == Alive || c.cfg.Remembers(n.id))
}

// Package bootstrap lets nodes that start together create exactly one cluster.
package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// Transport is what a founder needs of the connections between nodes.
type Transport interface {
	CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error)
}

// Gossip is what a founder needs of gossip.
type Gossip interface {
	ContactJoinAddrs(ctx context.Context) error
}

// Log is what a founder needs of the log.
type Log interface {
	Bootstrap(voters membership.Servers) error
	Campaign()
}

// Founder is this node's part in creating a cluster.
type Founder struct {
	membership.Local
	net    Transport
	gossip Gossip
	log    Log

	mu        sync.Mutex
	grantedTo string // guarded by mu: id of the only node that may bootstrap the cluster
}

// New returns a founder that has given its permission to nobody.
func New(local membership.Local, net Transport, gossip Gossip, log Log) *Founder {
	return &Founder{Local: local, net: net, gossip: gossip, log: log}
}

// Run waits until the expected number of nodes, the founders, know each other. The one with
// the lowest id then contacts all join addresses and asks every founder for permission to bootstrap
// the cluster. A founder permits that to only one node at a time. So only one node can have the
// permission of all founders, and that node bootstraps the cluster.
//
// Two groups that cannot see each other could bootstrap two clusters. So a group must reach more
// than half of the join addresses; of two groups with the same addresses, only one can.
func (f *Founder) Run(ctx context.Context) {
	returned := map[string]bool{} // ids of the nodes to which this node has returned their permission
	for f.Self.ClusterID() == uuid.Nil {
		changed := f.Peers.Changed()
		if len(f.foundersToLead()) == 0 {
			f.returnPermissions(ctx, returned)
		} else if err := f.bootstrap(ctx, returned); err != nil {
			f.Logger.Info("cannot bootstrap the cluster yet", "err", err)
		}
		if !loops.SleepUnless(ctx, f.Cfg.Timing.Reconcile, changed) {
			return
		}
	}
}

// returnPermissions is called when another node should bootstrap the cluster, and needs the permission of
// all founders. If this node was killed and started again, it does not know who gave it permission before.
// So it calls every node that can be a founder. It adds those that answer to returned, and tries the others again
// next time. Members of a cluster need no call, or each node that joins would connect to all of them.
func (f *Founder) returnPermissions(ctx context.Context, returned map[string]bool) {
	for _, n := range f.Peers.All() {
		if f.Self.ClusterID() != uuid.Nil {
			return
		}
		if returned[n.ID] || n.Status() != membership.Alive || n.Expect == 0 {
			continue
		}
		if _, err := f.net.CallShort(ctx, n.ID, wire.MethodYield, nil); err == nil || errors.Is(err, wire.ErrNoMethod) {
			returned[n.ID] = true
		}
	}
}

// foundersToLead returns the founders if this node should bootstrap the cluster with them,
// otherwise nil.
func (f *Founder) foundersToLead() []membership.Peer {
	founders := founders(f.Peers.All(), f.Cfg.BootstrapExpect)
	if len(founders) == 0 || founders[0].ID != f.Cfg.ID {
		return nil
	}
	return founders
}

// founders returns the n nodes that may bootstrap a cluster: the live ones that expect n nodes,
// lowest ids first. It returns nil if there are too few or if a cluster exists.
func founders(peers []membership.Peer, n int) []membership.Peer {
	var found []membership.Peer
	for _, p := range peers { // sorted by id
		if p.Status() != membership.Alive {
			continue
		}
		if p.Cluster != uuid.Nil {
			return nil
		}
		if int(p.Expect) == n && p.Addr != "" {
			found = append(found, p)
		}
	}
	if n == 0 || len(found) < n {
		return nil
	}
	return found[:n]
}

// bootstrap creates the cluster if every founder permits it. It deletes those that it asks from returned.
func (f *Founder) bootstrap(ctx context.Context, returned map[string]bool) error {
	err := f.gossip.ContactJoinAddrs(ctx)
	founders := f.foundersToLead()
	if err != nil || len(founders) == 0 {
		return err
	}
	for _, n := range founders {
		delete(returned, n.ID)
		if _, err := f.net.CallShort(ctx, n.ID, wire.MethodGrant, nil); err != nil {
			return fmt.Errorf("ask %q for permission to bootstrap the cluster: %w", n.Name, err)
		}
	}
	var servers membership.Servers
	for _, n := range founders[:membership.VotersOf(len(founders), f.Cfg.MaxVoters)] {
		server := raft.Server{ID: raft.ServerID(n.ID), Address: raft.ServerAddress(n.Addr)}
		servers = append(servers, server)
	}
	if err := f.log.Bootstrap(servers); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	id := uuid.New()
	if err := f.Self.Adopt(id); err != nil {
		f.Self.Fatal(err) // the next start adopts an id
		return err
	}
	for _, n := range founders {
		if _, err := f.net.CallShort(ctx, n.ID, wire.MethodAdopt, id[:]); err != nil {
			f.Logger.Debug("founder will learn the cluster id from gossip", "node", n.ID, "err", err)
		}
	}
	f.log.Campaign() // no other node has the configuration yet
	return nil
}

// HandleGrant lets the caller bootstrap the cluster. It refuses all other callers until this one
// returns the permission or this node restarts.
func (f *Founder) HandleGrant(_ context.Context, from string, _ []byte) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.Self.ClusterID() != uuid.Nil:
		return nil, fmt.Errorf("%q is in cluster %s: %w", f.Cfg.Name, f.Self.ClusterID(), wire.ErrForeignCluster)
	case f.Cfg.BootstrapExpect == 0:
		return nil, fmt.Errorf("%q was started without --bootstrap-expect", f.Cfg.Name)
	case f.grantedTo != "" && f.grantedTo != from:
		return nil, fmt.Errorf("%q lets node %s bootstrap the cluster; restart %[1]q if that node is gone for good",
			f.Cfg.Name, f.grantedTo)
	}
	f.grantedTo = from
	return nil, nil
}

// HandleYield takes back the permission from the caller.
func (f *Founder) HandleYield(_ context.Context, from string, _ []byte) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.grantedTo == from {
		f.grantedTo = ""
	}
	return nil, nil
}

// HandleAdopt takes the id of the cluster that the caller has created.
func (f *Founder) HandleAdopt(_ context.Context, _ string, body []byte) ([]byte, error) {
	id, err := uuid.FromBytes(body)
	if err != nil || id == uuid.Nil {
		return nil, fmt.Errorf("adopt: bad cluster id")
	}
	return nil, f.Self.Adopt(id)
}

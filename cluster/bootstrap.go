package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// runBootstrap waits until the expected number of nodes, the founders, know each other. The one with
// the lowest id then contacts all join addresses and asks every founder for permission to bootstrap
// the cluster. A founder permits that to only one node at a time. So only one node can have the
// permission of all founders, and that node bootstraps the cluster.
//
// Two groups that cannot see each other could bootstrap two clusters. So a group must reach more
// than half of the join addresses; of two groups with the same addresses, only one can.
func (c *Cluster) runBootstrap(ctx context.Context) {
	returned := map[string]bool{} // ids of the nodes to which this node has returned their permission
	for c.clusterID() == uuid.Nil {
		select {
		case <-ctx.Done():
			return
		case <-c.wakeBootstrap:
		case <-time.After(c.cfg.Timing.Reconcile):
		}
		if len(c.foundersToLead()) == 0 {
			c.returnPermissions(ctx, returned)
			continue
		}
		err := c.contactJoinAddrs(ctx)
		if founders := c.foundersToLead(); err == nil && len(founders) > 0 {
			for _, n := range founders {
				delete(returned, n.ID)
			}
			err = c.bootstrap(ctx, founders)
		}
		if err != nil {
			c.log.Info("cannot bootstrap the cluster yet", "err", err)
		}
	}
}

// returnPermissions is called when another node should bootstrap the cluster, and needs the permission of
// all founders. If this node was killed and started again, it does not know who gave it permission before.
// So it calls every node. It adds those that answer to returned, and tries the others again next time.
func (c *Cluster) returnPermissions(ctx context.Context, returned map[string]bool) {
	for _, n := range c.peers.All() {
		if returned[n.ID] || n.Status() != membership.Alive {
			continue
		}
		if _, err := c.callShort(ctx, n.ID, wire.MethodYield, nil); err == nil || errors.Is(err, wire.ErrNoMethod) {
			returned[n.ID] = true
		}
	}
}

// foundersToLead returns the founders if this node should bootstrap the cluster with them,
// otherwise nil.
func (c *Cluster) foundersToLead() []membership.Peer {
	founders := founders(c.peers.All(), c.cfg.BootstrapExpect)
	if len(founders) == 0 || founders[0].ID != c.cfg.ID {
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

// bootstrap creates the cluster if every founder permits it.
func (c *Cluster) bootstrap(ctx context.Context, founders []membership.Peer) error {
	for _, n := range founders {
		if _, err := c.callShort(ctx, n.ID, wire.MethodGrant, nil); err != nil {
			return fmt.Errorf("ask %q for permission to bootstrap the cluster: %w", n.Name, err)
		}
	}
	var servers raft.Configuration
	for _, n := range founders[:votersOf(len(founders), c.cfg.MaxVoters)] {
		server := raft.Server{ID: raft.ServerID(n.ID), Address: raft.ServerAddress(n.Addr)}
		servers.Servers = append(servers.Servers, server)
	}
	if err := c.raft.BootstrapCluster(servers).Error(); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	id := uuid.New()
	if err := c.adopt(id); err != nil {
		c.fatal(err) // the next start adopts an id
		return err
	}
	for _, n := range founders {
		if _, err := c.callShort(ctx, n.ID, wire.MethodAdopt, id[:]); err != nil {
			c.log.Debug("founder will learn the cluster id from gossip", "node", n.ID, "err", err)
		}
	}
	c.campaign() // no other node has the configuration yet
	return nil
}

// handleGrant lets the caller bootstrap the cluster. It refuses all other callers until this one
// returns the permission or this node restarts.
func (c *Cluster) handleGrant(_ context.Context, from string, _ []byte) ([]byte, error) {
	c.identityMu.Lock()
	defer c.identityMu.Unlock()
	switch {
	case c.clusterID() != uuid.Nil:
		return nil, fmt.Errorf("%q is in cluster %s: %w", c.cfg.Name, c.clusterID(), wire.ErrForeignCluster)
	case c.cfg.BootstrapExpect == 0:
		return nil, fmt.Errorf("%q was started without --bootstrap-expect", c.cfg.Name)
	case c.grantedTo != "" && c.grantedTo != from:
		return nil, fmt.Errorf("%q lets node %s bootstrap the cluster; restart %[1]q if that node is gone for good",
			c.cfg.Name, c.grantedTo)
	}
	c.grantedTo = from
	return nil, nil
}

// handleYield takes back the permission from the caller.
func (c *Cluster) handleYield(_ context.Context, from string, _ []byte) ([]byte, error) {
	c.identityMu.Lock()
	defer c.identityMu.Unlock()
	if c.grantedTo == from {
		c.grantedTo = ""
	}
	return nil, nil
}

func (c *Cluster) handleAdopt(_ context.Context, _ string, body []byte) ([]byte, error) {
	id, err := uuid.FromBytes(body)
	if err != nil || id == uuid.Nil {
		return nil, fmt.Errorf("adopt: bad cluster id")
	}
	return nil, c.adopt(id)
}

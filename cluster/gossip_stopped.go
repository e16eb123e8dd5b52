package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
)

// Probe opens a new connection to the node and returns the boot number of the process that answers.
// A new boot number proves that the node restarted. ErrRefused means that the node's process has
// stopped; see hasStopped. ErrReplaced means that another node listens at its address; the boot
// number is then that node's. It comes with ErrStopped if the old process has stopped.
func (c *Cluster) Probe(ctx context.Context, id string) (boot uint64, err error) {
	if id == c.cfg.ID {
		return c.cfg.Boot, nil
	}
	addr, ok := c.peers.Addr(id)
	if !ok {
		return 0, fmt.Errorf("probe: %w: %s", wire.ErrUnknownMember, id)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	defer context.AfterFunc(c.life, cancel)()
	conn, _, h, err := c.dialOnce(ctx, wire.ProtoCall, id, addr)
	switch {
	case err == nil:
		conn.Close()
		c.noteAnswer(id)
		return h.Boot, nil
	case errors.Is(err, wire.ErrReplaced):
		if c.hasStopped(id) {
			return h.Boot, fmt.Errorf("probe %s at %s: %w: %w", id, addr, wire.ErrReplaced, wire.ErrStopped)
		}
		return h.Boot, fmt.Errorf("probe %s at %s: %w", id, addr, wire.ErrReplaced)
	case errors.Is(err, wire.ErrRefused) && !c.hasStopped(id):
		return 0, fmt.Errorf("probe %s: %s refuses connections, but the node may still run: %w", id, addr, wire.ErrUnreachable)
	}
	return 0, fmt.Errorf("probe %s: %w", id, err)
}

// hasStopped reports whether the process of a node has stopped, after its port refused a connection.
// That alone does not prove it, because firewalls refuse connections, too. A process that still runs
// answers gossip, or it has a connection to this node open. Other nodes are asked as well, because a
// firewall may reject only this one. If the process has stopped, the peer list shows it.
func (c *Cluster) hasStopped(id string) bool {
	n, witnesses := c.peers.Witnesses(id, maxWitnesses)
	stopped, _, _ := c.stopChecks.Do(gossipName(id, n.Boot), func() (any, error) {
		if n.Gossip == "" || c.IsAttached() {
			return false, nil // there is no way to ask it
		}
		target := "@" + n.Gossip
		if n.Boot != 0 {
			target = gossipName(id, n.Boot) + target
		}
		ctx, cancel := context.WithTimeout(c.life, witnessTimeout)
		defer cancel()
		var asking sync.WaitGroup
		var answered atomic.Bool
		asking.Go(func() {
			if c.ping(target) == nil {
				answered.Store(true)
			}
		})
		for _, witness := range witnesses {
			asking.Go(func() {
				if _, err := c.Call(ctx, witness, wire.MethodPing, []byte(target)); err == nil {
					answered.Store(true)
				}
			})
		}
		asking.Wait()
		if answered.Load() || c.links.hasIncoming(id) || c.life.Err() != nil {
			return false, nil
		}
		if c.peers.MarkRefused(id, n.Boot) {
			loops.Notify(c.gossip.peersChanged)
		}
		return true, nil
	})
	return stopped.(bool)
}

// ping returns an error if a node does not answer gossip. target is its gossip name, which is "" for
// any node, then @ and its gossip address.
func (c *Cluster) ping(target string) error {
	if c.IsAttached() {
		return errNoGateway
	}
	name, gossip, _ := strings.Cut(target, "@")
	_, err := c.gossip.list.Ping(name, addr(gossip))
	return err
}

func (c *Cluster) handlePing(_ context.Context, _ string, body []byte) ([]byte, error) {
	return nil, c.ping(string(body))
}

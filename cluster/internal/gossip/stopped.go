package gossip

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster/internal/wire"
)

const (
	// maxWitnesses is how many other nodes are asked whether a node still answers gossip, and
	// witnessTimeout how long they may take.
	maxWitnesses   = 2
	witnessTimeout = time.Second
)

// Probe returns the boot number of the process that answers at a node's address.
func (g *Gossip) Probe(ctx context.Context, id string) (boot uint64, err error) {
	if id == g.Cfg.ID {
		return g.Cfg.Boot, nil
	}
	addr, ok := g.Peers.Addr(id)
	if !ok {
		return 0, fmt.Errorf("probe: %w: %s", wire.ErrUnknownMember, id)
	}
	h, err := g.net.Greet(ctx, id, addr)
	switch {
	case err == nil:
		return h.Boot, nil
	case errors.Is(err, wire.ErrReplaced):
		if g.HasStopped(id) {
			return h.Boot, fmt.Errorf("probe %s at %s: %w: %w", id, addr, wire.ErrReplaced, wire.ErrStopped)
		}
		return h.Boot, fmt.Errorf("probe %s at %s: %w", id, addr, wire.ErrReplaced)
	case errors.Is(err, wire.ErrRefused) && !g.HasStopped(id):
		return 0, fmt.Errorf("probe %s: %s refuses connections, but the node may still run: %w",
			id, addr, wire.ErrUnreachable)
	}
	return 0, fmt.Errorf("probe %s: %w", id, err)
}

// HasStopped reports whether the process of a node has stopped, after its port refused a connection.
// That alone does not prove it, because firewalls refuse connections, too. A process that still runs
// answers gossip, or it has a connection to this node open. Other nodes are asked as well, because a
// firewall may reject only this one. If the process has stopped, the peer list shows it.
func (g *Gossip) HasStopped(id string) bool {
	n, witnesses := g.Peers.Witnesses(id, maxWitnesses)
	stopped, _, _ := g.stopChecks.Do(gossipName(id, n.Boot), func() (any, error) {
		if n.Gossip == "" || g.Self.IsAttached() {
			return false, nil // there is no way to ask it
		}
		target := "@" + n.Gossip
		if n.Boot != 0 {
			target = gossipName(id, n.Boot) + target
		}
		ctx, cancel := context.WithTimeout(g.Life, witnessTimeout)
		defer cancel()
		var asking sync.WaitGroup
		var answered atomic.Bool
		asking.Go(func() {
			if g.ping(target) == nil {
				answered.Store(true)
			}
		})
		for _, witness := range witnesses {
			asking.Go(func() {
				if _, err := g.net.Call(ctx, witness, wire.MethodPing, []byte(target)); err == nil {
					answered.Store(true)
				}
			})
		}
		asking.Wait()
		if answered.Load() || g.net.HasIncoming(id) || g.Life.Err() != nil {
			return false, nil
		}
		g.Peers.MarkRefused(id, n.Boot)
		return true, nil
	})
	return stopped.(bool)
}

// ping returns an error if a node does not answer gossip. target is its gossip name, which is "" for
// any node, then @ and its gossip address.
func (g *Gossip) ping(target string) error {
	if g.Self.IsAttached() {
		return wire.ErrNoGateway
	}
	name, gossip, _ := strings.Cut(target, "@")
	_, err := g.list.Ping(name, wire.Addr(gossip))
	return err
}

// HandlePing pings a node for the caller.
func (g *Gossip) HandlePing(_ context.Context, _ string, body []byte) ([]byte, error) {
	return nil, g.ping(string(body))
}

package cluster

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pytasks/cluster/simnet"
)

// onHost returns the configuration of a node on a simulated host that joins others.
func onHost(t testing.TB, network *simnet.Network, ip, name string, join ...*testNode) Config {
	t.Helper()
	cfg, h := config(t, name), network.Host(ip)
	cfg.GossipAddr, cfg.Addr, cfg.Join = ip+":7946", ip+":7947", gossipAddrs(join)
	cfg.Network = Network{Listen: h.Listen, Dial: h.Dial, Gossip: h.Gossip}
	cfg.Timing.GossipProbe = time.Second // a busy machine must not make gossip lose a node
	return cfg
}

// TestRefusedConnections: a firewall refuses the connections of one node to another. The other one
// counts as stopped only if nothing else shows that its process runs.
func TestRefusedConnections(t *testing.T) {
	network := simnet.New(1)
	var refused atomic.Value // address that refuses connections from a
	refused.Store("")
	cfg := onHost(t, network, "10.0.0.1", "a")
	dial := cfg.Network.Dial
	cfg.Network.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		if addr == refused.Load() {
			return nil, syscall.ECONNREFUSED
		}
		return dial(ctx, addr)
	}
	a := open(t, cfg)
	b := open(t, onHost(t, network, "10.0.0.2", "b", a))
	waitAlive(t, []*testNode{a, b, open(t, onHost(t, network, "10.0.0.3", "c", a))})
	status := func() MemberStatus {
		for _, m := range a.Members() {
			if m.ID == b.cfg.ID {
				return m.Status
			}
		}
		return ""
	}
	runs := func(sign string) {
		t.Helper()
		for range 3 {
			if _, err := a.Probe(t.Context(), b.cfg.ID); !errors.Is(err, ErrUnreachable) || errors.Is(err, ErrRefused) {
				t.Errorf("%s: got %v, want %v", sign, err, ErrUnreachable)
			}
		}
		if got := status(); got != Alive {
			t.Errorf("%s: b is %s", sign, got)
		}
	}

	refused.Store("10.0.0.2:7947")
	runs("b answers gossip")

	network.Cut("10.0.0.1", "10.0.0.2")
	eventually(t, "b's connection to a breaks", func() bool { return !a.transport.HasIncoming(b.cfg.ID) })
	runs("c reaches b")

	network.Host("10.0.0.2").Crash()
	if _, err := a.Probe(t.Context(), b.cfg.ID); !errors.Is(err, ErrRefused) {
		t.Errorf("b was killed: got %v, want %v", err, ErrRefused)
	}
	if got := status(); got != Failed {
		t.Errorf("b was killed, and a reports it as %s", got)
	}
}

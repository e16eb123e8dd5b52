package cluster

import (
	"log/slog"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/simnet"
	"pytasks/node/test/ports"
)

// slowGossip sends nothing until it is released.
type slowGossip struct {
	memberlist.Transport
	released chan struct{}
}

func (s slowGossip) WriteTo(b []byte, addr string) (time.Time, error) {
	<-s.released
	return s.Transport.WriteTo(b, addr)
}

// hookedRegistry calls a function before it registers a metric.
type hookedRegistry struct {
	*prometheus.Registry
	hook func()
}

func (r hookedRegistry) Register(c prometheus.Collector) error {
	r.hook()
	return r.Registry.Register(c)
}

// TestFoundWhileStarting: a member finds a node that is still starting, and then the machine is too busy for
// gossip. The node starts nevertheless.
func TestFoundWhileStarting(t *testing.T) {
	network := simnet.New(1)
	on := func(name, ip string) (Config, *simnet.Host) {
		host, cfg := network.Host(ip), config(t, name)
		cfg.GossipAddr, cfg.Addr = ip+":7946", ip+":7947"
		cfg.Network = Network{Listen: host.Listen, Dial: host.Dial, Gossip: host.Gossip}
		return cfg, host
	}
	first, _ := on("a", "10.0.0.1")
	a := open(t, first)
	cfg, host := on("b", "10.0.0.2")
	cfg.Join = []string{first.GossipAddr}
	released, found := make(chan struct{}), false
	cfg.Network.Gossip = func(bind string, log *slog.Logger) (memberlist.Transport, error) {
		transport, err := host.Gossip(bind, log)
		return slowGossip{transport, released}, err
	}
	cfg.Registry = hookedRegistry{prometheus.NewRegistry(), func() {
		found = found || a.gossip.Join(cfg.GossipAddr) == nil // fails until b listens
	}}
	b, err := tryOpen(t, cfg)
	close(released)
	if err != nil || !found {
		t.Fatalf("found while it started: %v; got %v, want that it starts", found, err)
	}
	leader(t, []*testNode{a, b})
}

// withoutTimeouts is config for a node whose raft never starts an election by itself.
func withoutTimeouts(t testing.TB, name string) Config {
	cfg := config(t, name)
	cfg.Timing.Heartbeat, cfg.Timing.Election, cfg.Timing.Lease = time.Hour, time.Hour, time.Hour
	return cfg
}

func TestOnlyVoterLeadsAtOnce(t *testing.T) {
	cfg := withoutTimeouts(t, "a")
	for ; cfg.Boot <= 2; cfg.Boot++ {
		a := open(t, cfg)
		propose(t, leader(t, []*testNode{a}), "x")
		a.Close()
	}
}

func TestFounderLeadsAtOnce(t *testing.T) {
	addrs := ports.Free(t, 3)
	var nodes []*testNode
	for _, addr := range addrs {
		cfg := withoutTimeouts(t, addr)
		cfg.GossipAddr, cfg.Join, cfg.BootstrapExpect = addr, addrs, 3
		nodes = append(nodes, open(t, cfg))
	}
	propose(t, leader(t, nodes), "x")
}

// TestDiskFromWhenItWasAlone: the disk of the first node goes back to before the others joined. It must follow
// their leader instead of electing itself.
func TestDiskFromWhenItWasAlone(t *testing.T) {
	a := open(t, lasting(t, "a"))
	leader(t, []*testNode{a})
	a.Close()
	alone := copyDisk(t, a)
	a = restart(t, a, "")
	rest := []*testNode{joining(t, []*testNode{a}, "b"), joining(t, []*testNode{a}, "c")}
	waitVoters(t, append(rest, a), 3)
	a.Close()
	proposeToLeader(t, rest, "x")
	waitCommitted(t, rest[:1], rest[1], rest[1].Status().CommitIndex)
	a.cfg.Join = gossipAddrs(rest)
	a.cfg.Timing.Heartbeat, a.cfg.Timing.Election = time.Hour, time.Hour
	waitEntry(t, []*testNode{restart(t, a, alone)}, "x")
}

// TestNewcomersVoteWithoutTimers: no interval has to pass before new nodes vote.
func TestNewcomersVoteWithoutTimers(t *testing.T) {
	var nodes []*testNode
	for _, name := range []string{"a", "b", "c"} {
		cfg := withoutTimeouts(t, name)
		cfg.Join, cfg.Timing.Commit, cfg.Timing.Reconcile = gossipAddrs(nodes), time.Hour, time.Hour
		nodes = append(nodes, open(t, cfg))
	}
	for _, n := range nodes {
		eventually(t, n.cfg.Name+" has its vote", func() bool { return !n.AwaitsVote() })
	}
	waitVoters(t, nodes, 3)
}

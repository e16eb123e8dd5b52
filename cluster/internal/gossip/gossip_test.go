package gossip

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/secret"
)

func TestGossipAddresses(t *testing.T) {
	names := map[string][]net.IP{
		"localhost": {net.ParseIP("127.0.0.1")},
		"debian":    {net.ParseIP("127.0.1.1")},
		"both":      {net.ParseIP("127.0.1.1"), net.ParseIP("fe80::1"), net.ParseIP("192.0.2.5")},
	}
	const detected = "192.0.2.99"
	for _, tt := range []struct {
		listen, advertise, cluster string
		bind, told                 string
		warns                      bool
	}{
		{"127.0.0.1", "", "127.0.0.1", "127.0.0.1", "127.0.0.1", false},
		{"localhost", "localhost", "127.0.0.1", "127.0.0.1", "127.0.0.1", false},
		{"192.0.2.1", "", "198.51.100.1", "192.0.2.1", "192.0.2.1", false},
		{"", "", "::", "0.0.0.0", detected, false},
		{"0.0.0.0", "", "198.51.100.1", "0.0.0.0", "198.51.100.1", false},
		{"::", "", "2001:db8::1", "::", "2001:db8::1", false},
		{"::", "", "::", "::", detected, false},
		{"", "0.0.0.0", "::", "0.0.0.0", detected, false},
		{"", "203.0.113.1", "192.0.2.1", "0.0.0.0", "203.0.113.1", false},
		{"", "127.0.0.2", "::", "0.0.0.0", "127.0.0.2", false},
		{"both", "both", "::", "192.0.2.5", "192.0.2.5", false},
		{"", "debian", "::", "0.0.0.0", detected, true},
		{"192.0.2.1", "debian", "::", "192.0.2.1", "192.0.2.1", true},
		{"", "", "both", "0.0.0.0", "192.0.2.5", false},
		{"", "", "debian", "0.0.0.0", detected, true},
		{"debian", "", "debian", "127.0.1.1", "127.0.1.1", true},
	} {
		var log strings.Builder
		machine := addresses{
			lookup: func(host string) ([]net.IP, error) { return names[host], nil },
			detect: func() (string, error) { return detected, nil }, log: slog.New(slog.NewTextHandler(&log, nil)),
		}
		bind, told, err := machine.forGossip(tt.listen, tt.advertise, tt.cluster)
		if err != nil || bind != tt.bind || told != tt.told || tt.warns != (log.Len() > 0) {
			t.Errorf("got %q, %q, %v and the log %q, want %+v", bind, told, err, log.String(), tt)
		}
	}
}

// packetCounter counts the calls of GetBroadcasts.
type packetCounter struct {
	delegate
	size          int
	empty, others atomic.Int32
}

func (*packetCounter) NodeMeta(int) []byte { return nil }

func (p *packetCounter) GetBroadcasts(_, free int) [][]byte {
	if free == p.size {
		p.empty.Add(1)
	} else {
		p.others.Add(1)
	}
	return nil
}

// TestOnlyGossipHasEmptyPackets holds what delegate.GetBroadcasts assumes about memberlist. If the answer to a
// probe could rest, light nodes would count as failed.
func TestOnlyGossipHasEmptyPackets(t *testing.T) {
	for _, key := range [][]byte{nil, make([]byte, 32)} {
		start := func(name string, gossipEvery time.Duration) (*memberlist.Memberlist, *packetCounter) {
			conf := memberlist.DefaultLocalConfig()
			conf.Name, conf.BindAddr, conf.BindPort, conf.LogOutput = name, "127.0.0.1", 0, io.Discard
			conf.GossipInterval = gossipEvery
			conf.Keyring, _ = memberlist.NewKeyring(nil, key)
			counter := &packetCounter{size: emptyPacket(conf)}
			conf.Delegate = counter
			list, err := memberlist.Create(conf)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { list.Shutdown() })
			return list, counter
		}
		a, gossiping := start("a", 5*time.Millisecond)
		b, probing := start("b", 0)
		if _, err := a.Join([]string{b.LocalNode().Address()}); err != nil {
			t.Fatal(err)
		}
		for gossiping.empty.Load() == 0 { // until gossip has nothing to tell
			time.Sleep(time.Millisecond)
		}
		for range 20 {
			a.Ping("b", wire.Addr(b.LocalNode().Address()))
			b.Ping("a", wire.Addr(a.LocalNode().Address()))
		}
		if empty, others := probing.empty.Load(), probing.others.Load(); empty != 0 || others < 20 {
			t.Errorf("probes and answers: got %d empty packets and %d others, want 0 and at least 20", empty, others)
		}
	}
}

// TestFollowKeys: keys can be removed at any position, and while memberlist reads them (the race
// detector checks that).
func TestFollowKeys(t *testing.T) {
	a, b, c, d := secret.New(), secret.New(), secret.New(), secret.New()
	keyring, err := memberlist.NewKeyring(nil, a.GossipKey())
	if err != nil {
		t.Fatal(err)
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			default:
				for _, key := range keyring.GetKeys() {
					_ = key[0]
				}
			}
		}
	}()
	for _, all := range [][]secret.Secret{{a, b, c, d}, {a, d}, {d, a, b}, {d, b}, {b}, {b, a, c}, {c}} {
		followKeys(keyring, all)
		keys := keyring.GetKeys()
		if len(keys) != len(all) {
			t.Errorf("%d keys for %d secrets", len(keys), len(all))
			continue
		}
		for i, s := range all {
			if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, s.GossipKey()) }) {
				t.Errorf("the key of secret %d of %d is missing", i, len(all))
			}
		}
		if !bytes.Equal(keys[0], all[0].GossipKey()) {
			t.Error("the key in use is not that of the first secret")
		}
	}
	close(stop)
	<-stopped
}

// TestWaitingReason: a node that is not in a cluster explains why, and what to do about it.
func TestWaitingReason(t *testing.T) {
	up := func(id string, expect byte) membership.Peer {
		return membership.Peer{ID: id, Alive: true, Meta: wire.Meta{Expect: expect}}
	}
	for name, c := range map[string]struct {
		peers  []membership.Peer
		expect int
		join   []string
		want   string
	}{
		"no node at the join address": {[]membership.Peer{up("a", 0)}, 0, []string{"127.0.0.1:7000"},
			"cannot reach 127.0.0.1:7000: --join needs the gossip address (--gossip) of a running node with the same secret"},
		"the first founder": {[]membership.Peer{up("a", 3)}, 3, []string{"b:1", "c:1"},
			"waiting for 2 more nodes to bootstrap the cluster (--bootstrap-expect 3); cannot reach b:1, c:1: --join needs the gossip address (--gossip) of a running node with the same secret"},
		"one founder missing": {[]membership.Peer{up("a", 3), up("b", 3), {ID: "c"}}, 3, []string{"b:1", "c:1"}, "waiting for 1 more node to bootstrap the cluster (--bootstrap-expect 3)"},
		"all founders":        {[]membership.Peer{up("a", 2), up("b", 2)}, 2, []string{"b:1"}, "the nodes are bootstrapping the cluster; if this takes longer than a few seconds, check their logs"},
		"no node bootstraps":  {[]membership.Peer{up("a", 0), up("b", 0)}, 0, []string{"b:1"}, "no node at b:1 is in a cluster yet: start one without --join, or all with --bootstrap-expect"},
	} {
		if got := waitingReason(c.peers, "a", c.expect, c.join); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// FuzzDelegate: no message about a member can crash memberlist's delegate or change what the peer
// list says about this node.
func FuzzDelegate(f *testing.F) {
	m := wire.Meta{Cluster: uuid.MustParse("00000000-0000-4000-8000-000000000001"), Boot: 3, Name: "b", Addr: "127.0.0.1:1"}
	f.Add("other.3", []byte{127, 0, 0, 1}, m.Encode())
	f.Add("self.3", []byte{127, 0, 0, 1}, m.Encode())
	f.Add("other.4", []byte{1}, m.Encode())
	f.Add(".", []byte(nil), []byte{1})
	m.Cluster = uuid.MustParse("00000000-0000-4000-8000-000000000002")
	f.Add("other.3", []byte{127, 0, 0, 1}, m.Encode())
	cfg := &settings.Config{Dir: f.TempDir(), ID: "self", Name: "self"}
	settings.SetDefaults(cfg)
	own := membership.Identity{Cluster: uuid.MustParse("00000000-0000-4000-8000-000000000001")}
	if err := membership.SaveJSON(cfg, membership.IdentityFile, own); err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, name string, addr, raw []byte) {
		c, err := membership.Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		c.Peers.Update("self", "127.0.0.1:9", wire.Meta{Name: "self"}, true)
		d := delegate{New(c, nil, nil)}
		n := &memberlist.Node{Name: name, Addr: net.IP(addr), Port: 1, Meta: raw}
		if d.NotifyAlive(n) == nil && d.NotifyMerge([]*memberlist.Node{n}) == nil {
			d.NotifyJoin(n)
			d.NotifyUpdate(n)
		}
		d.NotifyLeave(n)
		d.NotifyMsg(raw)
		d.MergeRemoteState(raw, true)
		for _, n := range c.Peers.All() {
			if n.ID == "self" && (n.Name != "self" || !n.Alive || n.Gossip != "127.0.0.1:9") {
				t.Errorf("%q with %x made this node %+v", name, raw, n)
			}
		}
	})
}

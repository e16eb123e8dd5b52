package cluster

import (
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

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
		eventually(t, "gossip has nothing to tell", func() bool { return gossiping.empty.Load() > 0 })
		for range 20 {
			a.Ping("b", addr(b.LocalNode().Address()))
			b.Ping("a", addr(a.LocalNode().Address()))
		}
		if empty, others := probing.empty.Load(), probing.others.Load(); empty != 0 || others < 20 {
			t.Errorf("probes and answers: got %d empty packets and %d others, want 0 and at least 20", empty, others)
		}
	}
}

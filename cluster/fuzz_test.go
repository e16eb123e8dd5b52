package cluster

import (
	"context"
	"log/slog"
	"net"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// bare returns just enough of a node to check incoming messages.
func bare() *Cluster {
	c := &Cluster{cfg: Config{ID: "self", Name: "self"}, log: slog.New(slog.DiscardHandler), peers: membership.NewPeers("self")}
	c.warnings = membership.NewWarnings(c.log)
	c.metrics = newMetrics(c, nil)
	c.gossip.peersChanged = make(chan struct{}, 1)
	own := uuid.MustParse("00000000-0000-4000-8000-000000000001")
	c.cluster.Store(&own)
	c.life = context.Background()
	return c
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
	f.Fuzz(func(t *testing.T, name string, addr, raw []byte) {
		c := bare()
		c.peers.Update("self", "127.0.0.1:9", wire.Meta{Name: "self"}, true)
		d := delegate{c}
		n := &memberlist.Node{Name: name, Addr: net.IP(addr), Port: 1, Meta: raw}
		if d.NotifyAlive(n) == nil && d.NotifyMerge([]*memberlist.Node{n}) == nil {
			d.NotifyJoin(n)
			d.NotifyUpdate(n)
		}
		d.NotifyLeave(n)
		d.NotifyMsg(raw)
		d.MergeRemoteState(raw, true)
		for _, n := range c.peers.All() {
			if n.ID == "self" && (n.Name != "self" || !n.Alive || n.Gossip != "127.0.0.1:9") {
				t.Errorf("%q with %x made this node %+v", name, raw, n)
			}
		}
		founders(c.peers.All(), 1)
	})
}

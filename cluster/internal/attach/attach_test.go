package attach

import (
	"context"
	"encoding/json"
	"net"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/transport"
	"pytasks/cluster/internal/wire"
)

// testLocal returns a node without a cluster, and ends its goroutines with the test.
func testLocal(t *testing.T, cfg settings.Config) membership.Local {
	t.Helper()
	cfg.Dir, cfg.Name, cfg.Boot = t.TempDir(), cfg.ID, 1
	settings.SetDefaults(&cfg)
	local, err := membership.Open(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	local.Self.Refresh()
	t.Cleanup(func() {
		local.Life.Stop()
		local.Life.Wait()
	})
	return local
}

// cluster stands for the nodes "gateway", "other" and "dead", which hold the log. "other" takes a second to answer
// an announcement, and "dead" never does.
type cluster struct {
	Transport
	Log
	other *Gateway
}

func (cluster) RetryNow()                      {}
func (cluster) InOwnLog() bool                 { return true }
func (cluster) Leader() (string, bool)         { return "gateway", true }
func (cluster) LeaderChanged() <-chan struct{} { return nil }

func (cluster) Servers() membership.Servers {
	return membership.Servers{{ID: "gateway"}, {ID: "other"}, {ID: "dead"}}
}

func (c cluster) CallShort(ctx context.Context, id, _ string, body []byte) ([]byte, error) {
	if id == "dead" {
		<-ctx.Done()
	}
	if !loops.Sleep(ctx, time.Second) {
		return nil, ctx.Err()
	}
	return c.other.HandleAttached(ctx, "gateway", body)
}

// attached returns the client of the node "guest", once the gateway of "other" has heard of it.
func attached(t *testing.T) (guest *Client, other *Gateway) {
	levels := settings.Levels{Light: 1, Attach: 1}
	other = NewGateway(testLocal(t, settings.Config{ID: "other", Levels: levels}), cluster{}, cluster{})
	g := NewGateway(testLocal(t, settings.Config{ID: "gateway", Levels: levels}), cluster{other: other}, cluster{})
	g.Peers.Update("other", "", wire.Meta{}, true)
	g.Life.Start(g.Run)
	other.Life.Start(other.Run)

	cfg := settings.Config{ID: "guest", Temporary: true}
	cfg.Network.Dial = func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		serve := func() {
			defer context.AfterFunc(g.Life, func() { far.Close() })()
			proto := make([]byte, 1)
			far.Read(proto)
			g.Serve(g.Life, proto[0], far, transport.Caller{}, func() {})
		}
		if !g.Life.TryGo(serve) {
			return nil, syscall.ECONNREFUSED
		}
		return near, nil
	}
	guest = NewClient(NewGateway(testLocal(t, cfg), cluster{}, cluster{}))
	guest.Peers.AddKnown(membership.SavedPeer{ID: "gateway", Addr: "gateway:1"})
	guest.Self.MarkAttached()
	guest.Life.Start(guest.Run)
	time.Sleep(2 * time.Second)
	if n := other.Peers.Get("guest"); guest.Gateway() != "gateway" || n.Gateway != "gateway" || !n.Alive {
		t.Fatalf("attached to %q, and the other node knows %+v", guest.Gateway(), n)
	}
	return guest, other
}

// TestLeaveWaitsForLiveNodes: when Leave returns, every live node with the log knows that the node has left.
func TestLeaveWaitsForLiveNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, other := attached(t)
		guest.Self.MarkLeaving()
		err := guest.Leave()
		if got := other.Peers.Get("guest").Status(); err != nil || got != membership.Left {
			t.Errorf("Leave = %v, and the node is %s, want %s", err, got, membership.Left)
		}
	})
}

func TestBrokenConnectionIsAnnounced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, other := attached(t)
		guest.Life.Stop()
		time.Sleep(2 * time.Second)
		if got := other.Peers.Get("guest").Status(); got != membership.Failed {
			t.Errorf("the node is %s, want %s", got, membership.Failed)
		}
	})
}

func TestLateAnnouncementIsIgnored(t *testing.T) {
	g := NewGateway(testLocal(t, settings.Config{ID: "other"}), cluster{}, cluster{})
	guest := wire.NodeEntry{ID: "guest", Meta: new(wire.Meta).Encode()}
	for _, a := range []announcement{{wire.Version{Turn: 2}, []wire.NodeEntry{guest}}, {wire.Version{Turn: 1}, nil}} {
		body, _ := json.Marshal(a)
		if _, err := g.HandleAttached(t.Context(), "gateway", body); err != nil || !g.Peers.Get("guest").Alive {
			t.Errorf("after announcement %d: got %v and %+v, want a live node", a.Turn, err, g.Peers.Get("guest"))
		}
	}
}

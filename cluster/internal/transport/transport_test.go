package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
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

// TestPendingHandshakes: when the list is full, the oldest connection is closed. Finished
// handshakes are removed.
func TestPendingHandshakes(t *testing.T) {
	var p pendingHandshakes
	conns := make([]*closable, maxHandshakes+2)
	for i := range conns {
		conns[i] = &closable{}
		p.add(conns[i])
		if i == 1 {
			p.remove(conns[0])
		}
	}
	for i, conn := range conns {
		if want := i == 1; conn.closed != want {
			t.Errorf("connection %d closed: %v, want %v", i, conn.closed, want)
		}
	}
	if len(p.conns) != maxHandshakes {
		t.Errorf("%d connections are kept, want %d", len(p.conns), maxHandshakes)
	}
}

type closable struct {
	net.Conn
	closed bool
}

func (c *closable) Close() error {
	c.closed = true
	return nil
}

// TestConnectionOfAnOldBuild: raft sends nothing to a build that cannot apply it, even if gossip
// has not noticed the old build yet.
func TestConnectionOfAnOldBuild(t *testing.T) {
	levels := settings.Levels{Max: 2, Current: func() uint32 { return 2 }}
	c := New(testLocal(t, settings.Config{ID: "a", Levels: levels}))
	for _, test := range []struct {
		levels wire.Levels
		want   *rpc.Error
	}{{wire.Levels{Current: 1, Max: 1}, wire.ErrOutdated}, {wire.Levels{Current: 1, Max: 2}, nil}, {wire.Levels{Current: 2, Max: 3}, nil}, {wire.Levels{Current: 3, Max: 3}, wire.ErrOutdated}} {
		if got := c.checkHello(wire.ProtoCall, wire.Hello{Levels: test.levels}); got != test.want {
			t.Errorf("%+v: got %v, want %v", test.levels, got, test.want)
		}
	}
}

// TestCodesBounded: error codes from other nodes cannot create an unlimited number of time series.
func TestCodesBounded(t *testing.T) {
	m := newCallMetrics()
	for i := range 3 * maxCodes {
		m.called("m", rpc.NewError(fmt.Sprint("code ", i), ""))
		m.called("m", nil)
		m.called("m", wire.ErrNoLeader)
	}
	r := prometheus.NewRegistry()
	r.MustRegister(m.calls)
	families, _ := r.Gather()
	got := map[string]float64{}
	for _, series := range families[0].Metric {
		got[series.Label[0].GetValue()+" "+series.Label[1].GetValue()] = series.Counter.GetValue()
	}
	for name, want := range map[string]float64{"ok m": 3 * maxCodes, "no_leader m": 3 * maxCodes, "code 0 m": 1, "other m": 2*maxCodes + 1} {
		if v := got[name]; v != want {
			t.Errorf("%s counts %v, want %v", name, v, want)
		}
	}
	if len(got) != maxCodes+2 { // plus "ok" and "other"
		t.Errorf("%d series, want %d", len(got), maxCodes+2)
	}
}

// listening returns a transport with the method "who", and the hellos that it accepts.
func listening(t *testing.T, id string) (*Transport, chan wire.Hello) {
	t.Helper()
	n, hellos := New(testLocal(t, settings.Config{ID: id, Addr: "127.0.0.1:0"})), make(chan wire.Hello, 10)
	n.Hooks = Hooks{OnHello: func(h wire.Hello) { hellos <- h }, OnRefused: func(string) {}}
	n.Handle(map[string]settings.Handler{
		"who": func(_ context.Context, from string, _ []byte) ([]byte, error) { return []byte(from), nil },
	})
	if err := n.Listen(); err != nil {
		t.Fatal(err)
	}
	n.Life.Start(n.Run)
	t.Cleanup(func() {
		n.Life.Stop()
		n.Close()
	})
	return n, hellos
}

func TestCallsShareOneLink(t *testing.T) {
	a, _ := listening(t, "a")
	b, hellos := listening(t, "b")
	a.Peers.Update("b", "", wire.Meta{Addr: b.Advertised(), Committed: 7}, true)
	for range 3 {
		if got, err := a.Call(t.Context(), "b", "who", nil); err != nil || string(got) != "a" {
			t.Fatalf("got %q, %v, want a", got, err)
		}
	}
	if h := <-hellos; h.ID != "a" || h.Known != 7 || len(hellos) > 0 || !b.HasIncoming("a") {
		t.Errorf("got %+v and %d more hellos, want one open connection from a, which knows of entry 7", h, len(hellos))
	}
}

func TestConnectionsAreRefused(t *testing.T) {
	a, _ := listening(t, "a")
	b, hellos := listening(t, "b")
	if h, err := a.Greet(t.Context(), "former", b.Advertised()); !errors.Is(err, wire.ErrReplaced) || h.ID != "b" {
		t.Errorf("for another node: got %v from %q, want %v from b", err, h.ID, wire.ErrReplaced)
	}
	if _, err := a.DialRaft("b", b.Advertised()); !errors.Is(err, wire.ErrForeignCluster) {
		t.Errorf("raft without a cluster: got %v, want %v", err, wire.ErrForeignCluster)
	}
	if len(hellos) > 0 {
		t.Error("a refused hello has reached OnHello")
	}
}

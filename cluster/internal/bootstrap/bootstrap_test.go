package bootstrap

import (
	"context"
	"slices"
	"testing"

	"github.com/google/uuid"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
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

func TestPermissionForOneNode(t *testing.T) {
	f := New(testLocal(t, settings.Config{ID: "a", BootstrapExpect: 3}), nil, nil, nil)
	for _, test := range []struct {
		yields, from string
		ok           bool
	}{{"", "x", true}, {"y", "y", false}, {"", "x", true}, {"x", "y", true}} {
		f.HandleYield(t.Context(), test.yields, nil)
		if _, err := f.HandleGrant(t.Context(), test.from, nil); (err == nil) != test.ok {
			t.Errorf("%+v: got %v", test, err)
		}
	}
	never := New(testLocal(t, settings.Config{ID: "b"}), nil, nil, nil)
	if _, err := never.HandleGrant(t.Context(), "x", nil); err == nil {
		t.Error("a node without BootstrapExpect permits another one to bootstrap the cluster")
	}
}

// group connects founders, and records what they ask of their logs.
type group struct {
	founders  map[string]*Founder
	voters    []string
	campaigns int
}

func (g *group) CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	if name == wire.MethodAdopt {
		return g.founders[id].HandleAdopt(ctx, "a", body)
	}
	return g.founders[id].HandleGrant(ctx, "a", body)
}

func (*group) ContactJoinAddrs(context.Context) error { return nil }
func (g *group) Campaign()                            { g.campaigns++ }

func (g *group) Bootstrap(voters membership.Servers) error {
	g.voters = append(g.voters, voters.Voters()...)
	return nil
}

// TestLowestIDBootstraps: three of four founders vote, and all four are in the new cluster.
func TestLowestIDBootstraps(t *testing.T) {
	g := &group{founders: map[string]*Founder{}}
	for _, id := range []string{"a", "b", "c", "d"} {
		g.founders[id] = New(testLocal(t, settings.Config{ID: id, BootstrapExpect: 4}), g, g, g)
		g.founders["a"].Peers.Update(id, "", wire.Meta{Boot: 1, Expect: 4, Addr: id + ":1"}, true)
	}
	a := g.founders["a"]
	a.Run(t.Context())
	if !slices.Equal(g.voters, []string{"a", "b", "c"}) || g.campaigns != 1 {
		t.Errorf("got the voters %q and %d elections, want a, b and c, and one", g.voters, g.campaigns)
	}
	for id, f := range g.founders {
		if got := f.Self.ClusterID(); got != a.Self.ClusterID() || got == uuid.Nil {
			t.Errorf("%s is in cluster %s, want %s", id, got, a.Self.ClusterID())
		}
	}
}

// callList is a Transport that records whom it calls.
type callList []string

func (l *callList) CallShort(_ context.Context, id, _ string, _ []byte) ([]byte, error) {
	*l = append(*l, id)
	return nil, nil
}

// TestJoiningCallsOnlyFounders: with a call to each member, joins would cost the square of the nodes.
func TestJoiningCallsOnlyFounders(t *testing.T) {
	var called callList
	f := New(testLocal(t, settings.Config{ID: "a"}), &called, nil, nil)
	f.Peers.Update("founder", "", wire.Meta{Boot: 1, Expect: 3}, true)
	f.Peers.Update("joiner", "", wire.Meta{Boot: 1}, true)
	f.Peers.Update("member", "", wire.Meta{Boot: 1, Cluster: uuid.New()}, true)
	f.returnPermissions(t.Context(), map[string]bool{})
	if err := f.Self.Adopt(uuid.New()); err != nil {
		t.Fatal(err)
	}
	if f.returnPermissions(t.Context(), map[string]bool{}); !slices.Equal(called, callList{"founder"}) {
		t.Errorf("got calls to %q, want one to the founder", called)
	}
}

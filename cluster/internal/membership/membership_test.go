package membership

import (
	"errors"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
)

// open starts the next boot of the node "self" in dir.
func open(t *testing.T, dir string) (Local, error) {
	t.Helper()
	cfg := &settings.Config{Dir: dir, ID: "self", Name: "self"}
	settings.SetDefaults(cfg)
	return Open(cfg)
}

func TestPeerStatus(t *testing.T) {
	peers := NewPeers("self")
	update := func(boot uint64, flags byte) func() {
		return func() { peers.Update("b", "b:1", wire.Meta{Boot: boot, Flags: flags}, true) }
	}
	for _, step := range []struct {
		name string
		do   func()
		want Status
		news bool
	}{
		{"joins", update(2, 0), Alive, true},
		{"an earlier boot fails", func() { peers.MarkGone("b", 1) }, Alive, false},
		{"an earlier boot leaves", update(1, wire.FlagLeaving), Alive, false},
		{"refuses connections", func() { peers.MarkRefused("b", 2) }, Failed, true},
		{"answers again", func() { peers.MarkAnswered("b", "") }, Alive, true},
		{"gossip loses it", func() { peers.MarkGone("b", 2) }, Failed, true},
		{"only gossip brings it back", func() { peers.MarkAnswered("b", "") }, Failed, false},
		{"restarts and leaves", update(3, wire.FlagLeaving), Left, true},
	} {
		step.do()
		if got, news := peers.Get("b").Status(), len(peers.dirty) > 0; got != step.want || news != step.news {
			t.Errorf("%s: got %s and news %v, want %s and %v", step.name, got, news, step.want, step.news)
		}
		if len(peers.dirty) > 0 {
			<-peers.dirty
		}
	}
}

// TestWatch: a node adopts the cluster of a live peer, and knows both after a restart.
func TestWatch(t *testing.T) {
	dir, cluster := t.TempDir(), uuid.New()
	l, _ := open(t, dir)
	l.Life.Go(func() { l.Watch(l.Life, nil, nil) })
	l.Peers.Update("b", "b:1", wire.Meta{Cluster: cluster, Addr: "b:2", Committed: 7}, true)
	<-l.Self.MetaChanged
	l.Life.Stop()
	l.Life.Wait()

	l, err := open(t, dir)
	if b := l.Peers.Get("b"); err != nil || l.Self.ClusterID() != cluster || b.Addr != "b:2" || b.Committed != 7 {
		t.Errorf("got %v, cluster %s and the peer %+v, want cluster %s and what b has told", err, l.Self.ClusterID(), b, cluster)
	}
	if err := l.Self.Adopt(uuid.New()); !errors.Is(err, wire.ErrForeignCluster) {
		t.Errorf("adopting a second cluster: got %v, want %v", err, wire.ErrForeignCluster)
	}
}

func TestRoleAndRemovalOutliveRestarts(t *testing.T) {
	dir := t.TempDir()
	l, _ := open(t, dir)
	for _, roster := range []*Roster{{Leader: "b"}, nil} {
		changed := l.Self.RoleChanged()
		if err := l.Self.SetRoster(roster); err != nil {
			t.Fatal(err)
		}
		<-changed
		l, _ = open(t, dir)
		if got, want := l.Self.Meta().Flags == wire.FlagLight, roster != nil; got != want {
			t.Errorf("light after a restart: got %v, want %v", got, want)
		}
	}
	l.Self.StopRemoved()
	if _, err := open(t, dir); !errors.Is(err, wire.ErrRemoved) {
		t.Errorf("got %v, want %v", err, wire.ErrRemoved)
	}
}

// TestRosterVersion pins a text that light nodes and leaders of different releases compare.
func TestRosterVersion(t *testing.T) {
	r := Roster{Leader: "a", Term: 2, Servers: Servers{{ID: "a", Address: "a:1"}, {Suffrage: raft.Nonvoter, ID: "b"}}}
	if got, want := r.Version(), "a2 [{Voter a a:1} {Nonvoter b }]"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

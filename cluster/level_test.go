package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

func TestPlanUpgrade(t *testing.T) {
	now := time.Now().Truncate(time.Second)
	for _, test := range []struct {
		name  string
		words string
		max   map[string]byte  // default 2
		since map[string]int64 // how many seconds ago a node was upgraded
		level uint32
		want  string // next level, members that block it, seconds until it is raised
	}{
		{name: "new cluster", words: "a:V:up b:N:up", level: 1, want: "2 [] 0"},
		{name: "an old voter", words: "a:V:up b:V:up", max: map[string]byte{"b": 1}, level: 1, want: "2 [b] 0"},
		{name: "an old non-voter", words: "a:V:up b:N:up", max: map[string]byte{"b": 1}, level: 1, want: "2 [b] 0"},
		{name: "an old node that is no member", words: "a:V:up b:-:up", max: map[string]byte{"b": 1}, level: 1, want: "2 [] 0"},
		{name: "one that is down, after it was upgraded", words: "a:V:up b:V:down", level: 1, want: "2 [] 0"},
		{name: "one that was not heard from yet", words: "a:V:up b:V:down", max: map[string]byte{"b": 0}, level: 1, want: "2 [b] 0"},
		{name: "upgraded recently", words: "a:V:up b:V:up", since: map[string]int64{"a": 90, "b": 10}, level: 1, want: "2 [] 50"},
		{name: "done", words: "a:V:up b:V:up", level: 2, want: "2 [] 0"},
		{name: "one level at a time", words: "a:V:up b:V:up", max: map[string]byte{"a": 4, "b": 3}, level: 1, want: "2 [] 0"},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := scene(test.words)
			for id, n := range s.peers {
				n.Max = 2
				if max, ok := test.max[id]; ok {
					n.Max = max
				}
				if ago, ok := test.since[id]; ok {
					n.Upgraded = now.Unix() - ago
				}
				s.peers[id] = n
			}
			u := planUpgrade(test.level, s.servers, s.peers, time.Minute)
			left := 0
			if !u.RaiseAt.IsZero() {
				left = int(u.RaiseAt.Sub(now).Seconds())
			}
			if got := fmt.Sprintf("%d %v %d", u.Next, u.BlockedBy, left); got != test.want {
				t.Errorf("got %s, want %s", got, test.want)
			}
		})
	}
}

// levelled configures a node whose build can apply levels up to max. Its log starts at level 1, and
// each entry that raises the level adds one.
func levelled(cfg Config, max uint32) Config {
	f, ok := cfg.FSM.(*memory)
	if !ok {
		f = &memory{}
		cfg.FSM = f
	}
	cfg.Levels = Levels{Max: max, RaiseEntry: func(level uint32) []byte { return fmt.Appendf(nil, "level %d", level) }, Current: func() uint32 {
		f.mu.Lock()
		defer f.mu.Unlock()
		level := uint32(1)
		for _, entry := range f.entries {
			if strings.HasPrefix(entry, "level ") {
				level++
			}
		}
		return level
	}}
	return cfg
}

// TestUpgrade upgrades a cluster from builds that do not know levels, one node after the other. The
// level rises once the last node is upgraded. After that, old builds are refused.
func TestUpgrade(t *testing.T) {
	var nodes []*testNode
	for _, name := range []string{"a", "b", "c"} {
		cfg := config(t, name)
		cfg.Join = gossipAddrs(nodes)
		nodes = append(nodes, open(t, levelled(cfg, 1)))
	}
	waitVoters(t, nodes, 3)
	for i, n := range nodes {
		n.Close()
		cfg := levelled(n.cfg, 2)
		cfg.Boot++
		cfg.Join = gossipAddrs(slices.Delete(slices.Clone(nodes), i, i+1))
		nodes[i] = open(t, cfg)
		waitAlive(t, nodes)
		lead := leader(t, nodes)
		if i == 2 {
			break
		}
		propose(t, lead, fmt.Sprint("entry ", i))
		waitEntry(t, nodes, fmt.Sprint("entry ", i))
		if u := nodes[i].UpgradeStatus(); u.Level != 1 || u.Next != 2 || len(u.BlockedBy) == 0 {
			t.Errorf("after %d upgrades: %+v", i+1, u)
		}
	}
	waitEntry(t, nodes, "level 2")
	eventually(t, "every node reports that the upgrade is complete", func() bool {
		for _, n := range nodes {
			if u := n.UpgradeStatus(); u.Level != 2 || u.Next != 2 {
				return false
			}
		}
		return true
	})

	// The log is now at level 2, so builds of level 1 are refused, both as new nodes and as
	// members.
	refused := func(cfg Config) {
		t.Helper()
		n, err := tryOpen(t, levelled(cfg, 1))
		if err == nil { // the node it joined through had not announced the new level yet
			select {
			case err = <-n.fatal:
			case <-time.After(20 * time.Second):
			}
			n.Close()
		}
		if !errors.Is(err, ErrOutdated) || !strings.Contains(err.Error(), "release that the others run") {
			t.Errorf("%s: %v, want %v", cfg.Name, err, ErrOutdated)
		}
	}
	late := config(t, "d")
	late.Join = gossipAddrs(nodes)
	refused(late)
	nodes[2].Close()
	back := nodes[2].cfg
	back.Boot, back.Join = back.Boot+1, gossipAddrs(nodes[:2])
	refused(back)
	propose(t, leader(t, nodes[:2]), "without it")
	if got := len(nodes[0].Status().Voters) + len(nodes[0].Status().Nonvoters); got != 3 {
		t.Errorf("there are %d members, want 3", got)
	}
}

// TestConnectionOfAnOldBuild: raft sends nothing to a build that cannot apply it, even if gossip
// has not noticed the old build yet.
func TestConnectionOfAnOldBuild(t *testing.T) {
	c := &Cluster{cfg: levelled(config(t, "a"), 2)}
	c.cfg.FSM.(*memory).entries = []string{"level 2"}
	for _, test := range []struct {
		levels wire.Levels
		want   *rpc.Error
	}{{wire.Levels{Current: 1, Max: 1}, ErrOutdated}, {wire.Levels{Current: 1, Max: 2}, nil}, {wire.Levels{Current: 2, Max: 3}, nil}, {wire.Levels{Current: 3, Max: 3}, ErrOutdated}} {
		if got := c.checkHello(wire.ProtoCall, wire.Hello{Levels: test.levels}); got != test.want {
			t.Errorf("%+v: got %v, want %v", test.levels, got, test.want)
		}
	}
}

package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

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

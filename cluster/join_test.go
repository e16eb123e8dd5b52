package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/simnet"
	"pytasks/node/test/ports"
)

func TestBootstrapExpect(t *testing.T) {
	addrs := ports.Free(t, 4)
	nodes := make([]*testNode, 4)
	var starts sync.WaitGroup
	for i := range nodes {
		cfg := config(t, fmt.Sprint("node-", i))
		cfg.GossipAddr, cfg.Join, cfg.BootstrapExpect = addrs[i], addrs, 4
		if i == 3 {
			continue // starts later: three of four nodes must wait
		}
		starts.Go(func() { nodes[i], _ = tryOpen(t, cfg) })
	}
	starts.Wait()
	eventually(t, "three nodes know one another", func() bool { return len(nodes[0].Members()) == 3 })
	for _, n := range nodes[:3] {
		if _, known := n.Leader(); known || n.Status().ClusterID != "" {
			t.Fatalf("%s bootstrapped a cluster of three, but four nodes were expected", n.cfg.Name)
		}
	}
	last := config(t, "node-3")
	last.GossipAddr, last.Join, last.BootstrapExpect = addrs[3], addrs, 4
	nodes[3] = open(t, last)
	waitVoters(t, nodes, 3)
	lead := leader(t, nodes)
	waitMembers(t, lead, 4)
	propose(t, lead, "x")
	waitEntry(t, nodes, "x")
	for _, n := range nodes {
		if got, want := n.Status().ClusterID, lead.Status().ClusterID; got != want || got == "" {
			t.Errorf("%s is in cluster %q, want %q", n.cfg.Name, got, want)
		}
	}
}

// The node with the lowest id bootstraps the cluster. It may have started first: then it reached no
// other node, and the others contact it before it tries again.
func TestFounderThatStartedFirst(t *testing.T) {
	addrs := ports.Free(t, 3)
	var nodes []*testNode
	for i := range addrs {
		cfg := config(t, fmt.Sprint("node-", i))
		cfg.ID = fmt.Sprintf("00000000-0000-4000-8000-00000000000%d", i)
		cfg.GossipAddr, cfg.Join, cfg.BootstrapExpect = addrs[i], addrs, 3
		nodes = append(nodes, open(t, cfg))
	}
	propose(t, leader(t, nodes), "x")
	waitEntry(t, nodes, "x")
}

// TestBootstrapInterrupted: the node that bootstraps the cluster was killed after raft had saved its
// first term, but not the members. It must bootstrap the cluster after its next start.
func TestBootstrapInterrupted(t *testing.T) {
	for _, count := range []int{1, 3} {
		t.Run(fmt.Sprint(count, " nodes"), func(t *testing.T) {
			addrs := ports.Free(t, count)
			var nodes []*testNode
			for i := range count {
				cfg := config(t, fmt.Sprint("node-", i))
				cfg.ID = fmt.Sprintf("00000000-0000-4000-8000-00000000000%d", i)
				cfg.GossipAddr, cfg.BootstrapExpect = addrs[i], count
				if count > 1 {
					cfg.Join = addrs
				}
				if i == 0 {
					dir := filepath.Join(cfg.Dir, membership.RaftDir)
					err := os.MkdirAll(dir, 0o700)
					store, err2 := raftstore.Open(raftstore.Config{Dir: dir})
					if err := errors.Join(err, err2); err != nil {
						t.Fatal(err)
					}
					err = errors.Join(store.SetOwner(cfg.ID), store.Stable.SetUint64([]byte("CurrentTerm"), 1), store.Close())
					if err != nil {
						t.Fatal(err)
					}
				}
				nodes = append(nodes, open(t, cfg))
			}
			propose(t, leader(t, nodes), "x")
			waitEntry(t, nodes, "x")
		})
	}
}

// TestFounderIsReplaced: some founders permit a node to bootstrap the cluster, but not all, when a node with a
// lower id appears. The new node then bootstraps the cluster.
func TestFounderIsReplaced(t *testing.T) {
	addrs := ports.Free(t, 4)
	nodes := make([]*testNode, len(addrs))
	const gone = "a node that is gone"
	for _, i := range []int{3, 2, 1, 0} {
		cfg := config(t, fmt.Sprint("node-", i))
		cfg.ID = fmt.Sprintf("00000000-0000-4000-8000-00000000000%d", i)
		cfg.GossipAddr, cfg.Join, cfg.BootstrapExpect = addrs[i], addrs[1:], 3
		log := logged(&cfg)
		nodes[i] = open(t, cfg)
		switch i {
		case 3:
			nodes[3].founder.HandleGrant(t.Context(), gone, nil)
		case 1:
			eventually(t, "node-2 permits node-1 to bootstrap the cluster", func() bool {
				return log.count("lets node "+gone) > 0 // node-3 is asked after node-2
			})
		}
	}
	eventually(t, "node-1 knows of node-0", func() bool { return len(nodes[1].Members()) == 4 })
	nodes[3].founder.HandleYield(t.Context(), gone, nil) // as if node-3 had restarted
	leader(t, nodes)
}

// TestFounderRestarts: another node permits a node to bootstrap the cluster, and then the node is killed. After
// its next start, a node with a lower id should bootstrap the cluster, and needs the same permission.
func TestFounderRestarts(t *testing.T) {
	addrs := ports.Free(t, 3)
	var nodes []*testNode
	for _, i := range []int{2, 1, 0} {
		cfg := config(t, fmt.Sprint("node-", i))
		cfg.ID = fmt.Sprintf("00000000-0000-4000-8000-00000000000%d", i)
		cfg.GossipAddr, cfg.Join, cfg.BootstrapExpect = addrs[i], addrs, 3
		nodes = append(nodes, open(t, cfg))
		if i == 2 {
			_, err := nodes[0].founder.HandleGrant(t.Context(), "00000000-0000-4000-8000-000000000001", nil) // before it was killed
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	leader(t, nodes)
}

// TestTwoHalvesBootstrapOneCluster starts six nodes, of which any three may bootstrap a cluster, as
// two groups of three that cannot see each other. Neither group bootstraps a cluster before the
// network is healed.
func TestTwoHalvesBootstrapOneCluster(t *testing.T) {
	network := simnet.New(1)
	var ips, join []string
	for i := range 6 {
		ips = append(ips, fmt.Sprintf("10.0.0.%d", i+1))
		join = append(join, ips[i]+":7946")
	}
	network.Partition(ips[:3], ips[3:])
	nodes := make([]*testNode, len(ips))
	logs := make([]*logBuffer, len(ips))
	var starts sync.WaitGroup
	for i, ip := range ips {
		host := network.Host(ip)
		cfg := config(t, fmt.Sprint("node-", i))
		cfg.GossipAddr, cfg.Addr = join[i], ip+":7947"
		cfg.Join, cfg.BootstrapExpect = join, 3
		cfg.Network = Network{Listen: host.Listen, Dial: host.Dial, Gossip: host.Gossip}
		logs[i] = logged(&cfg)
		starts.Go(func() { nodes[i], _ = tryOpen(t, cfg) })
	}
	starts.Wait()
	eventually(t, "both groups are waiting", func() bool {
		for _, n := range nodes {
			if id := n.ID(); id != "" {
				t.Fatalf("%s is in cluster %s, which only half of the nodes bootstrapped", n.cfg.Name, id)
			}
		}
		waits := 0
		for i, log := range logs {
			if log.count("3 of the 6 addresses in --join answer") > 0 {
				waits |= 1 << (i / 3)
			}
		}
		return waits == 1|2
	})
	network.HealAll()
	lead := leader(t, nodes)
	for _, n := range nodes {
		if n.ID() != lead.ID() {
			t.Errorf("%s is in cluster %s, want %s", n.cfg.Name, n.ID(), lead.ID())
		}
	}
	waitVoters(t, nodes, 5)
}

func TestExpectingNodesJoinAnExistingCluster(t *testing.T) {
	a := open(t, config(t, "a"))
	leader(t, []*testNode{a})
	cfg := config(t, "b")
	cfg.Join, cfg.BootstrapExpect = gossipAddrs([]*testNode{a}), 1
	b := open(t, cfg)
	eventually(t, "b is in a's cluster", func() bool { return b.Status().ClusterID == a.Status().ClusterID })
	leader(t, []*testNode{a, b})
}

func TestNameTaken(t *testing.T) {
	a := open(t, config(t, "a"))
	cfg := config(t, "a")
	cfg.Join = gossipAddrs([]*testNode{a})
	_, err := tryOpen(t, cfg)
	if !errors.Is(err, ErrNameTaken) || !strings.Contains(err.Error(), `name "a" is already used by a live node at `) {
		t.Errorf("got %v, want %v", err, ErrNameTaken)
	}
	cfg.Name, cfg.Boot = "b", 2
	b := open(t, cfg)
	waitMembers(t, a, 2)
	b.Close()
}

func TestSameNameAtTheSameTime(t *testing.T) {
	a := open(t, config(t, "a"))
	leader(t, []*testNode{a})
	// Two nodes called b start without seeing each other: the join address of the second one is not
	// in use.
	b := joining(t, []*testNode{a}, "b")
	waitMembers(t, a, 2)
	cfg := config(t, "b")
	cfg.Join = ports.Free(t, 1)
	second := open(t, cfg)
	if err := a.gossip.Join(second.local.Self.GossipAddr); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-second.fatal:
		if !errors.Is(err, ErrNameTaken) {
			t.Errorf("got %v, want %v", err, ErrNameTaken)
		}
	case err := <-b.fatal:
		t.Errorf("the first b was stopped: %v", err)
	case <-time.After(20 * time.Second):
		t.Error("neither node was stopped")
	}
}

func TestForeignClusterIsRefused(t *testing.T) {
	a := open(t, config(t, "a"))
	home := config(t, "b")
	b := open(t, home) // bootstraps its own cluster
	b.Close()
	home.Join = gossipAddrs([]*testNode{a})
	if _, err := tryOpen(t, home); !errors.Is(err, ErrForeignCluster) {
		t.Errorf("got %v, want %v", err, ErrForeignCluster)
	}
	eventually(t, "a reports b as a foreign node", func() bool { return a.ForeignNode() == "b" })
	if got := len(a.Members()); got != 1 {
		t.Errorf("a knows %d members, want itself alone", got)
	}
}

func TestLeftAndFailedMembers(t *testing.T) {
	nodes := trio(t)
	status := func(id string) MemberStatus {
		for _, m := range nodes[0].Members() {
			if m.ID == id {
				return m.Status
			}
		}
		return "unknown"
	}
	changed := nodes[0].MembersChanged()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := nodes[1].Leave(ctx); err != nil {
		t.Errorf("Leave: %v", err)
	}
	eventually(t, "b left", func() bool { return status(nodes[1].cfg.ID) == Left })
	<-changed
	nodes[1].Close()
	nodes[2].Close()
	eventually(t, "c failed", func() bool { return status(nodes[2].cfg.ID) == Failed })
	if got := status(nodes[1].cfg.ID); got != Left {
		t.Errorf("b, which left and then stopped, is %s, want %s", got, Left)
	}
	if got := len(nodes[0].Status().Voters); got != 3 {
		t.Errorf("%d voters, want the configuration untouched", got)
	}
}

// TestLastOfThreeKnows: two of three nodes die at the same time, so no other node can confirm what
// gossip suspects. Refused connections prove that they are gone.
func TestLastOfThreeKnows(t *testing.T) {
	nodes := trio(t)
	last := nodes[0]
	for _, n := range nodes[1:] {
		n.Close()
	}
	since := time.Now()
	eventually(t, "the others are known to be gone", func() bool {
		return !slices.ContainsFunc(last.Members(), func(m Member) bool { return m.ID != last.cfg.ID && m.Status == Alive })
	})
	t.Log("known after", time.Since(since))
}

func TestLoadAndInfoAreGossiped(t *testing.T) {
	a := open(t, config(t, "a"))
	cfg := config(t, "b")
	cfg.Join, cfg.Info, cfg.Boot = gossipAddrs([]*testNode{a}), []byte("http=127.0.0.1:8080"), 7
	b := open(t, cfg)
	b.SetLoad(99)
	eventually(t, "b's load and info", func() bool {
		for _, m := range a.Members() {
			if m.ID == b.cfg.ID && m.Load == 99 && string(m.Info) == string(cfg.Info) && m.Boot == 7 && m.Status == Alive {
				return true
			}
		}
		return false
	})
}

// TestJoinUnreachable: a node that cannot reach any other node logs that.
func TestJoinUnreachable(t *testing.T) {
	cfg := config(t, "a")
	cfg.Join = ports.Free(t, 1)
	log := logged(&cfg)
	open(t, cfg)
	eventually(t, "the warning", func() bool { return log.count("cannot reach "+cfg.Join[0]) > 0 })
}

// TestLogWaiting: a node that waits for others to create the cluster says so, once.
func TestLogWaiting(t *testing.T) {
	cfg := config(t, "a")
	cfg.BootstrapExpect, cfg.Join = 3, ports.Free(t, 2)
	log := logged(&cfg)
	n := open(t, cfg)
	eventually(t, "the warning", func() bool { return log.count("waiting for 2 more nodes") > 0 })
	eventually(t, "several more attempts to join", func() bool { return time.Since(n.local.Self.Opened) > 5*cfg.Timing.Rejoin })
	if got := log.count("waiting for 2 more nodes"); got != 1 {
		t.Errorf("logged it %d times, want once", got)
	}
	if log.count("no known peers") > 0 {
		t.Error("raft's own message is in the log, too")
	}
}

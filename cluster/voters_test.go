package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/node/test/ports"
)

func TestVotersGrowToFive(t *testing.T) {
	nodes := trio(t)
	for i := 4; i <= 6; i++ {
		nodes = append(nodes, joining(t, nodes[:1], fmt.Sprint("node-", i)))
		lead := leader(t, nodes[:3])
		waitMembers(t, lead, i)
	}
	waitVoters(t, nodes, 5)
	lead := leader(t, nodes)
	eventually(t, "one non-voter", func() bool { return len(lead.Status().Nonvoters) == 1 })
	propose(t, lead, "x")
	waitEntry(t, nodes, "x")

	// Two voters are removed. The sixth node gets a vote, and all of the four members left keep
	// theirs.
	rest := followers(nodes, lead)
	for _, gone := range rest[:2] {
		waitVoters(t, []*testNode{lead}, 5)
		asked := rest[4] // not the leader: the request is forwarded
		if err := asked.Remove(t.Context(), gone.cfg.ID); err != nil {
			t.Fatalf("Remove: %v", err)
		}
		if err := <-gone.fatal; !errors.Is(err, ErrRemoved) {
			t.Errorf("the removed node was told %v, want %v", err, ErrRemoved)
		}
		gone.Close()
		if _, err := tryOpen(t, gone.cfg); !errors.Is(err, ErrRemoved) {
			t.Errorf("a removed node opened again: %v", err)
		}
	}
	kept := slices.Concat([]*testNode{lead}, rest[2:])
	waitVoters(t, kept, 4)
	propose(t, leader(t, kept), "y")
	waitEntry(t, kept, "y")
	if err := lead.Remove(t.Context(), "nobody"); !errors.Is(err, ErrUnknownMember) {
		t.Errorf("Remove of nobody: got %v, want %v", err, ErrUnknownMember)
	}
}

func TestRemoveIsRefusedWithoutMajority(t *testing.T) {
	nodes := trio(t)
	lead := leader(t, nodes)
	rest := followers(nodes, lead)
	rest[0].Close()
	eventually(t, "the leader knows", func() bool {
		for _, m := range lead.Members() {
			if m.ID == rest[0].cfg.ID {
				return m.Status == Failed
			}
		}
		return false
	})
	if err := lead.Remove(t.Context(), rest[1].cfg.ID); !errors.Is(err, ErrUnsafe) {
		t.Errorf("got %v, want %v", err, ErrUnsafe)
	}
	if err := lead.Remove(t.Context(), rest[0].cfg.ID); err != nil {
		t.Errorf("removing the dead one: %v", err)
	}
}

// TestRemovingADeadVoterKeepsTheOthers: after a dead voter is removed, the others keep their votes,
// so acknowledged entries are still on two disks.
func TestRemovingADeadVoterKeepsTheOthers(t *testing.T) {
	nodes := trio(t)
	lead := leader(t, nodes)
	dead := followers(nodes, lead)[0]
	dead.Close()
	if err := lead.Remove(t.Context(), dead.cfg.ID); err != nil {
		t.Fatalf("Remove: %v", err)
	}
	rest := followers(nodes, dead)
	index := propose(t, lead, "x")
	for _, n := range rest {
		if got := n.Status(); len(got.Voters) != 2 || got.LastIndex < index {
			t.Errorf("%s has %d voters and entries up to %d, want 2 voters and the acknowledged entry %d", n.cfg.Name, len(got.Voters), got.LastIndex, index)
		}
	}
}

// TestReadyNodesSurvive: three nodes join one after another. Once all of them say that they are
// ready, any of them may fail, including the first.
func TestReadyNodesSurvive(t *testing.T) {
	first := open(t, config(t, "a"))
	eventually(t, "a node alone has its vote", func() bool { return !first.AwaitsVote() })
	rest := []*testNode{joining(t, []*testNode{first}, "b"), joining(t, []*testNode{first}, "c")}
	for _, n := range rest {
		eventually(t, n.cfg.Name+" has its vote", func() bool { return !n.AwaitsVote() })
	}
	first.Close()
	propose(t, leader(t, rest), "x")
	waitEntry(t, rest, "x")
}

// TestOneOfTwoStops: when one of two nodes stops, the other goes on alone, and both vote again when
// it is back. When one dies, the other has to wait for it.
func TestOneOfTwoStops(t *testing.T) {
	a := open(t, patient(t, "a"))
	cfg := patient(t, "b")
	cfg.Join = gossipAddrs([]*testNode{a})
	b := open(t, cfg)
	waitVoters(t, []*testNode{a, b}, 2)
	if err := b.Leave(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.Close()
	propose(t, a, "alone")
	if got := len(a.Status().Voters); got != 1 {
		t.Errorf("%d voters after one of two has stopped, want 1", got)
	}
	cfg = b.cfg
	cfg.Boot++
	b = open(t, cfg)
	waitEntry(t, []*testNode{b}, "alone")
	waitVoters(t, []*testNode{a, b}, 2)
	b.Close()
	eventually(t, "a gives up the leadership", func() bool { return !a.IsLeader() })
}

// TestRestartWithAnOldConfiguration: a node lost its vote while it stopped, and does not know that.
// After its restart it is not ready until it votes again. Otherwise a script that restarts one node
// after the other would stop the only voter.
func TestRestartWithAnOldConfiguration(t *testing.T) {
	a := open(t, patient(t, "a"))
	cfg := patient(t, "b")
	cfg.Join = gossipAddrs([]*testNode{a})
	b := open(t, cfg)
	waitVoters(t, []*testNode{a, b}, 2)

	propose(t, a, "both vote")
	b.transport.Close() // b gets no more entries, but still gossips
	if err := b.Leave(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.Close()
	eventually(t, "a is the only voter", func() bool { return len(a.Status().Voters) == 1 })

	cfg = b.cfg
	cfg.Boot++
	b = open(t, cfg)
	eventually(t, "b has its vote", func() bool { return !b.AwaitsVote() })
	if !a.IsVoter(b.cfg.ID) {
		t.Error("b says that it votes, but the leader does not know of it")
	}
}

// TestVoteIsKnownWhenTheLeaderDies: nobody has asked the nodes whether they vote before their leader
// dies. They know it all the same, although no leader can tell them.
func TestVoteIsKnownWhenTheLeaderDies(t *testing.T) {
	nodes := trioOf(t, patient)
	for _, n := range nodes {
		eventually(t, n.cfg.Name+" has learned of its vote", func() bool { return !n.AwaitsVote() })
	}
	lead := leader(t, nodes)
	lead.Close()
	for _, n := range followers(nodes, lead) {
		if n.AwaitsVote() {
			t.Errorf("%s says that it has no vote yet", n.cfg.Name)
		}
	}
}

func TestRemoveTheLeader(t *testing.T) {
	nodes := trio(t)
	lead := leader(t, nodes)
	rest := followers(nodes, lead)
	if err := lead.Remove(t.Context(), lead.cfg.ID); err != nil {
		t.Fatalf("Remove: %v", err)
	}
	if err := <-lead.fatal; !errors.Is(err, ErrRemoved) {
		t.Errorf("got %v, want %v", err, ErrRemoved)
	}
	lead.Close()
	propose(t, leader(t, rest), "x")
	waitEntry(t, rest, "x")
}

// TestRemoveWaitsForBlobs: a voter is not removed before a majority of the others has all blobs.
func TestRemoveWaitsForBlobs(t *testing.T) {
	var copying atomic.Bool
	nodes := trioOf(t, func(t testing.TB, name string) Config {
		cfg := patient(t, name)
		cfg.FetchBlobs = func(context.Context) error {
			if copying.Load() {
				return errors.New("the disk is full")
			}
			return nil
		}
		return cfg
	})
	lead := leader(t, nodes)
	dead := followers(nodes, lead)[0]
	dead.Close()
	copying.Store(true)
	if err := lead.Remove(t.Context(), dead.cfg.ID); !errors.Is(err, ErrCopying) || len(lead.Voters()) != 3 {
		t.Errorf("Remove = %v, and %d voters are left, want %v and 3", err, len(lead.Voters()), ErrCopying)
	}
	copying.Store(false)
	if err := lead.Remove(t.Context(), dead.cfg.ID); err != nil || len(lead.Voters()) != 2 {
		t.Errorf("Remove = %v, and %d voters are left, want no error and 2", err, len(lead.Voters()))
	}
}

// TestVoteIsHandedOverWhileBlobsAreCopied: one of two voters stops while another node still fetches blobs.
// The other voter can still continue alone.
func TestVoteIsHandedOverWhileBlobsAreCopied(t *testing.T) {
	for _, fetching := range []string{"a", "c"} {
		t.Run(fetching, func(t *testing.T) {
			var copying, asked atomic.Bool
			start := func(name string, join ...*testNode) *testNode {
				cfg := patient(t, name)
				cfg.Join = gossipAddrs(join)
				cfg.FetchBlobs = func(ctx context.Context) error {
					if name == fetching && copying.Load() {
						asked.Store(true)
						<-ctx.Done()
					}
					return ctx.Err()
				}
				return open(t, cfg)
			}
			a := start("a")
			b := start("b", a)
			waitVoters(t, []*testNode{a, b}, 2)
			copying.Store(true)
			if fetching == "c" {
				start("c", a)
				eventually(t, "c fetches blobs", asked.Load)
			}
			if err := b.Leave(t.Context()); err != nil {
				t.Fatal(err)
			}
			b.Close()
			propose(t, a, "alone")
		})
	}
}

// TestOneSpareFetchesBlobs: a voter died, and several other nodes could replace it. Only one of them
// fetches all blobs, because they may fill a disk.
func TestOneSpareFetchesBlobs(t *testing.T) {
	var fetched sync.Map
	start := func(name string, join []*testNode) *testNode {
		cfg := config(t, name)
		cfg.MaxVoters, cfg.Join = 3, gossipAddrs(join)
		cfg.FetchBlobs = func(context.Context) error { fetched.Store(name, true); return nil }
		return open(t, cfg)
	}
	var nodes []*testNode
	for _, name := range []string{"a", "b", "c"} {
		nodes = append(nodes, start(name, nodes))
	}
	waitVoters(t, nodes, 3)
	spares := []string{"d", "e", "f"}
	for _, name := range spares {
		start(name, nodes)
	}
	lead := leader(t, nodes)
	waitMembers(t, lead, 6)
	dead := followers(nodes, lead)[0]
	dead.Close()
	eventually(t, "a spare votes instead", func() bool {
		return len(lead.Voters()) == 3 && !slices.Contains(lead.Voters(), dead.cfg.ID)
	})
	count := 0
	for _, name := range spares {
		if _, ok := fetched.Load(name); ok {
			count++
		}
	}
	if count != 1 {
		t.Errorf("%d spares have fetched all blobs, want 1", count)
	}
}

func TestDeadVoterIsReplaced(t *testing.T) {
	nodes := trio(t)
	lead := leader(t, nodes)
	spare := joining(t, nodes, "spare")
	nodes = append(nodes, spare)
	eventually(t, "a spare", func() bool { return len(lead.Status().Nonvoters) == 1 })
	dead := followers(nodes, lead)[0]
	dead.Close()
	eventually(t, "the spare votes instead", func() bool {
		s := lead.Status()
		return len(s.Voters) == 3 && slices.Contains(s.Voters, spare.cfg.ID) && slices.Contains(s.Nonvoters, dead.cfg.ID)
	})
	proposeToLeader(t, followers(nodes, dead), "x")
	waitEntry(t, []*testNode{spare}, "x")
}

// TestEmptyDiskAtTheSameAddress: a voter dies, and before anyone notices, a node with the same name
// and address but an empty disk starts. It may join, and it replaces the voter.
func TestEmptyDiskAtTheSameAddress(t *testing.T) {
	nodes := trioOf(t, lasting)
	lead := leader(t, nodes)
	rest := followers(nodes, lead)
	dead := rest[0]
	cfg := config(t, dead.cfg.Name)
	cfg.GossipAddr, cfg.Addr = dead.Addrs()
	cfg.Join = gossipAddrs([]*testNode{lead, rest[1]})
	dead.Close()
	n := open(t, cfg)
	eventually(t, "the new node votes", func() bool {
		select {
		case err := <-n.fatal:
			t.Fatalf("the new node was stopped: %v", err)
		default:
		}
		s := lead.Status()
		return len(s.Voters) == 3 && slices.Contains(s.Voters, cfg.ID)
	})
	proposeToLeader(t, []*testNode{lead, rest[1], n}, "x")
	waitEntry(t, []*testNode{n}, "x")
}

// TestSpareStopsFetching: a spare fetches all blobs to replace a voter. When the voter is back, the spare stops.
func TestSpareStopsFetching(t *testing.T) {
	fetching, stopped := make(chan bool, 10), make(chan bool, 10)
	nodes := trioOf(t, func(t testing.TB, name string) Config {
		cfg := lasting(t, name)
		cfg.MaxVoters = 3
		return cfg
	})
	cfg := config(t, "spare")
	cfg.MaxVoters, cfg.Join = 3, gossipAddrs(nodes)
	cfg.FetchBlobs = func(ctx context.Context) error {
		fetching <- true
		<-ctx.Done()
		stopped <- true
		return ctx.Err()
	}
	open(t, cfg)
	lead := leader(t, nodes)
	waitMembers(t, lead, 4)
	voter := followers(nodes, lead)[0]
	voter.Close()
	<-fetching
	restart(t, voter, "")
	select {
	case <-stopped:
	case <-time.After(10 * time.Second):
		t.Error("the spare still fetches blobs")
	}
}

// TestEmptyDiskWhileAnotherIsFull: a node with an empty disk replaces a dead voter at the same address, while
// the disk of another voter is full. Waiting for that disk would not bring anything back: the new node has to
// join, so that it can copy the blobs.
func TestEmptyDiskWhileAnotherIsFull(t *testing.T) {
	var full atomic.Value
	full.Store("")
	start := func(name string, addrs []string, join []*testNode) *testNode {
		cfg := config(t, name)
		cfg.GossipAddr, cfg.Addr, cfg.Join = addrs[0], addrs[1], gossipAddrs(join)
		cfg.FetchBlobs = func(context.Context) error {
			if full.Load() == cfg.ID {
				return errors.New("the disk is full")
			}
			return nil
		}
		return open(t, cfg)
	}
	var nodes []*testNode
	for _, name := range []string{"a", "b", "c"} {
		nodes = append(nodes, start(name, ports.Free(t, 2), nodes))
	}
	waitVoters(t, nodes, 3)
	lead := leader(t, nodes)
	rest := followers(nodes, lead)
	full.Store(rest[0].cfg.ID)
	dead := rest[1]
	gossip, addr := dead.Addrs()
	dead.Close()
	n := start(dead.cfg.Name, []string{gossip, addr}, []*testNode{lead, rest[0]})
	eventually(t, "the new node votes", func() bool {
		return len(lead.Voters()) == 3 && slices.Contains(lead.Voters(), n.cfg.ID)
	})
}

func TestAllRestartAtOtherAddresses(t *testing.T) {
	nodes := trio(t)
	propose(t, leader(t, nodes), "before")
	waitEntry(t, nodes, "before")
	for _, n := range nodes {
		n.Close()
	}
	var again []*testNode
	for i, n := range nodes {
		cfg := n.cfg
		cfg.Boot++
		cfg.GossipAddr, cfg.Addr = "127.0.0.1:0", "127.0.0.1:0"
		if cfg.Join = nil; i > 0 {
			cfg.Join = gossipAddrs(again[:1])
		}
		again = append(again, open(t, cfg))
	}
	lead := leader(t, again)
	propose(t, lead, "after")
	waitEntry(t, again, "before")
	waitEntry(t, again, "after")
	eventually(t, "the configuration has the new addresses", func() bool {
		for _, server := range lead.log.Raft.GetConfiguration().Configuration().Servers {
			if addr, ok := lead.local.Peers.Addr(string(server.ID)); !ok || addr != string(server.Address) {
				return false
			}
		}
		return true
	})
}

func TestRestartWithoutJoinAddress(t *testing.T) {
	nodes := trioOf(t, lasting)
	propose(t, leader(t, nodes), "before")
	var again []*testNode
	for _, n := range nodes {
		n.Close()
	}
	for _, n := range nodes {
		cfg := n.cfg
		cfg.GossipAddr, cfg.Addr = n.Addrs()
		cfg.Boot, cfg.Join = 2, nil // peers.json is enough
		again = append(again, open(t, cfg))
	}
	leader(t, again)
	waitEntry(t, again, "before")
}

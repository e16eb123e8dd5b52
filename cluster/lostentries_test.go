package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
)

// copyDisk returns a copy of a stopped node's directory.
func copyDisk(t *testing.T, n *testNode) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(n.cfg.Dir)); err != nil {
		t.Fatal(err)
	}
	return dir
}

// restart starts a stopped node again. A dir other than "" replaces its disk by a copy, with the state
// that belongs to it.
func restart(t *testing.T, n *testNode, dir string) *testNode {
	t.Helper()
	cfg := n.cfg
	cfg.GossipAddr, cfg.Addr = n.Addrs()
	cfg.Boot++
	cfg.FSM = n.fsm
	if dir != "" {
		cfg.Dir, cfg.FSM = dir, nil
	}
	return open(t, cfg)
}

// waitCommitted waits until others know that a node's log is committed up to the given index.
func waitCommitted(t *testing.T, others []*testNode, n *testNode, index uint64) {
	t.Helper()
	for _, other := range others {
		eventually(t, fmt.Sprintf("%s knows that %s has entry %d", other.cfg.Name, n.cfg.Name, index), func() bool {
			return exchanged(other, n) && other.local.Peers.Get(n.cfg.ID).Committed >= index
		})
	}
}

// TestOlderDisk: the disk of a node goes back to an older copy, for example with its virtual
// machine. The only other node with the newest entries is down. The rest must not elect a leader
// without these entries, because clients have been told that they are safe.
func TestOlderDisk(t *testing.T) {
	nodes := trioOf(t, lasting)
	lead := leader(t, nodes)
	restored, behind := followers(nodes, lead)[0], followers(nodes, lead)[1]

	propose(t, lead, "before the copy")
	waitEntry(t, nodes, "before the copy")
	restored.Close()
	old := copyDisk(t, restored)
	restored = restart(t, restored, "")
	index := propose(t, lead, "after the copy")
	waitCommitted(t, []*testNode{behind}, restored, index)
	behind.Close()
	propose(t, lead, "newest")
	waitEntry(t, []*testNode{restored}, "newest")

	restored.Close()
	lead.Close()
	restored, behind = restart(t, restored, old), restart(t, behind, "")
	rest := []*testNode{restored, behind}
	for start := time.Now(); time.Since(start) < 3*time.Second; time.Sleep(10 * time.Millisecond) {
		for _, n := range rest {
			if n.IsLeader() {
				t.Fatalf("%s leads without the newest entry", n.cfg.Name)
			}
		}
	}

	nodes = append(rest, restart(t, lead, ""))
	proposeToLeader(t, nodes, "last")
	for _, entry := range []string{"before the copy", "after the copy", "newest", "last"} {
		waitEntry(t, nodes, entry)
	}
	eventually(t, "the node with the older disk has caught up", func() bool { return !restored.LostEntries() })
}

// TestAllDisksOlder: the disks of all nodes go back to copies from different times. The nodes
// continue with the newest of them.
func TestAllDisksOlder(t *testing.T) {
	nodes := trioOf(t, lasting)
	var copies []string
	for i, n := range nodes {
		n.Close()
		copies = append(copies, copyDisk(t, n))
		nodes[i] = restart(t, n, "")
		waitAlive(t, nodes)
		entry := fmt.Sprint("entry ", i)
		proposeToLeader(t, nodes, entry)
		waitEntry(t, nodes, entry)
		index := nodes[i].log.Raft.AppliedIndex()
		for _, other := range followers(nodes, nodes[i]) {
			waitCommitted(t, []*testNode{other}, nodes[i], index)
		}
	}
	for _, n := range nodes {
		n.Close()
	}
	for i, n := range nodes {
		nodes[i] = restart(t, n, copies[i])
	}
	proposeToLeader(t, nodes, "last")
	for _, entry := range []string{"entry 0", "entry 1", "last"} { // the copy of the third node has these
		waitEntry(t, nodes, entry)
	}
}

// TestAppliedEntryIsNotReplaced: the other nodes have lost an entry that this one has applied. It
// stops, so that its state does not differ from theirs, and its copy of the entry remains.
func TestAppliedEntryIsNotReplaced(t *testing.T) {
	nodes := trioOf(t, lasting)
	lead := leader(t, nodes)
	rest := followers(nodes, lead)
	propose(t, lead, "old")
	waitEntry(t, nodes, "old")
	var copies []string
	for _, n := range rest {
		n.Close()
		copies = append(copies, copyDisk(t, n))
	}
	rest[0] = restart(t, rest[0], "")
	proposeToLeader(t, []*testNode{lead, rest[0]}, "lost")
	waitEntry(t, []*testNode{lead, rest[0]}, "lost")
	rest[0].Close()
	lead.Close()
	for i, n := range rest {
		if err := os.Remove(copies[i] + "/" + membership.PeersFile); err != nil { // so that they know nothing of each other's logs
			t.Fatal(err)
		}
		n.cfg.Join = gossipAddrs(rest)
		rest[i] = restart(t, n, copies[i])
	}
	proposeToLeader(t, rest, "new")

	lead = restart(t, lead, "")
	select {
	case err := <-lead.fatal:
		if !errors.Is(err, raftstore.ErrDiverged) {
			t.Errorf("stopped with %v, want %v", err, raftstore.ErrDiverged)
		}
	case <-time.After(20 * time.Second):
		t.Errorf("still runs; has the lost entry: %v, the new one: %v", lead.fsm.has("lost"), lead.fsm.has("new"))
	}
}

// TestEntriesLostForGood: all voters have lost entries, and another node remembers that they had them. It
// connects again and again, because it stops with ErrDiverged and is restarted. The voters continue without
// the entries, and also elect a leader when one of them is down.
func TestEntriesLostForGood(t *testing.T) {
	nodes := trio(t)
	other := joining(t, nodes, "other")
	lead := leader(t, nodes)
	waitMembers(t, lead, 4)
	for _, n := range nodes {
		other.local.Peers.Update(n.cfg.ID, n.local.Self.GossipAddr, wire.Meta{Boot: n.cfg.Boot, Addr: n.local.Self.Addr, Committed: 1e6}, true)
	}
	rest := followers(nodes, lead)
	var connecting sync.WaitGroup
	defer connecting.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for _, n := range nodes {
		if _, err := other.Probe(ctx, n.cfg.ID); err != nil {
			t.Fatal(err)
		}
		eventually(t, n.cfg.Name+" has caught up", func() bool { return !n.LostEntries() })
		connecting.Go(func() {
			for ctx.Err() == nil {
				other.Probe(ctx, n.cfg.ID)
			}
		})
	}
	lead.Close()
	proposeToLeader(t, rest, "new")
}

// TestLogOfFormerNodeAtThisAddress: a node has the address that another one had before. Others still look for
// that one here, and tell it how long its log was. That says nothing about the log of this node.
func TestLogOfFormerNodeAtThisAddress(t *testing.T) {
	nodes, log := loggedTrio(t, func(t testing.TB, name string) Config {
		cfg := config(t, name)
		cfg.Secrets = nil // otherwise the certificate already shows that it is another node
		return cfg
	})
	n, other := nodes[0], nodes[1]
	other.local.Peers.Update("former", "127.0.0.1:1", wire.Meta{Addr: n.local.Self.Addr, Committed: 1e6}, true)
	if _, err := other.Probe(t.Context(), "former"); !errors.Is(err, ErrReplaced) {
		t.Errorf("Probe = %v, want %v", err, ErrReplaced)
	}
	if log.count(olderDisk) > 0 {
		t.Error("the node takes the former node's log for its own")
	}
}

// olderDisk is in the log of a node that believes that it has lost entries.
const olderDisk = "went back to an older copy"

package cluster

import (
	"errors"
	"fmt"
	"testing"

	"pytasks/cluster/raftstore"
)

// shortLog is lasting for nodes that keep only one entry after a snapshot.
func shortLog(t testing.TB, name string) Config {
	cfg := lasting(t, name)
	cfg.TrailingLogs = 1
	return cfg
}

// extendLog commits some entries on all nodes. With compact, each node then replaces its log by a snapshot.
func extendLog(t *testing.T, nodes []*testNode, name string, entries int, compact bool) {
	t.Helper()
	for i := range entries {
		proposeToLeader(t, nodes, fmt.Sprint(name, i))
	}
	waitEntry(t, nodes, fmt.Sprint(name, entries-1))
	for _, n := range nodes {
		eventually(t, n.cfg.Name+" has a snapshot", func() bool { return !compact || n.log.Raft.Snapshot().Error() == nil })
	}
}

// TestLostEntriesAreKept: a and b commit entries while c is down. Then a goes down, the disk of b goes back, and
// b and c continue without these entries. When a returns, it must stop and keep them.
func TestLostEntriesAreKept(t *testing.T) {
	for name, tt := range map[string]struct {
		snapshot  bool // b and c have no entries left to send
		compacted bool // a has the entries only in its snapshot
		stateLost bool // a has not applied them, as after a power failure
		sameTerm  bool // b and c use the same term again, unless an election fails
	}{
		"snapshot":                {snapshot: true},
		"snapshot, compacted":     {snapshot: true, compacted: true},
		"snapshot, not applied":   {snapshot: true, stateLost: true},
		"snapshot, the same term": {snapshot: true, sameTerm: true},
		"entries, compacted":      {compacted: true},
		"entries, not applied":    {stateLost: true},
		"entries, the same term":  {sameTerm: true},
	} {
		if testing.Short() && !tt.sameTerm {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := trioOf(t, shortLog)
			extendLog(t, nodes, "old", 1, false)
			for _, n := range nodes {
				n.Close()
			}
			old := copyDisk(t, nodes[1])
			a, b := restart(t, nodes[0], ""), restart(t, nodes[1], "")
			extendLog(t, []*testNode{a, b}, "lost", 3, tt.compacted)
			eventually(t, "the disk of a knows what is committed", func() bool {
				return !tt.stateLost || a.log.Store.Committed() >= a.fsm.applied()
			})
			a.Close()
			b.Close()

			term := a.log.Raft.CurrentTerm()
			if !tt.sameTerm {
				term++
			}
			rest := []*testNode{restart(t, b, old), restart(t, nodes[2], "")}
			for lead := leader(t, rest); lead.log.Raft.CurrentTerm() < term; lead = leader(t, rest) {
				_ = lead.log.Raft.LeadershipTransfer().Error() // if it fails, the loop tries again
			}
			extendLog(t, rest, "new", 10, tt.snapshot)

			for range 2 { // a service manager starts it again
				if tt.stateLost {
					a.fsm = &memory{}
				}
				a = restart(t, a, "")
				eventually(t, "a stops or follows", func() bool { return len(a.fatal) > 0 || a.fsm.has("new9") })
				if a.fsm.has("new9") {
					t.Fatal("a follows the new leader")
				}
				if err := <-a.fatal; !errors.Is(err, raftstore.ErrDiverged) {
					t.Fatalf("a stopped with %v, want %v", err, raftstore.ErrDiverged)
				}
				a.Close()
			}
			proposeToLeader(t, rest, "without a")
			if state := recoverState(t, a); !state.has("old0") || !state.has("lost2") || state.has("new9") {
				t.Errorf("recovered %q, want the old and the lost entries", state.entries)
			}
		})
	}
}

// recoverState makes a new cluster of a stopped node, and returns its state.
func recoverState(t *testing.T, n *testNode) *memory {
	t.Helper()
	files, err := OpenOffline(n.cfg.Dir, n.cfg.ID, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer files.Close()
	state := &memory{}
	if _, err := files.Recover(state, state.applied); err != nil {
		t.Fatal(err)
	}
	return state
}

// TestSnapshotReplacesUncommittedEntries: a leader wrote an entry that reached no other node. That is no loss.
func TestSnapshotReplacesUncommittedEntries(t *testing.T) {
	nodes := trioOf(t, shortLog)
	extendLog(t, nodes, "old", 1, false)
	lead := leader(t, nodes)
	rest := followers(nodes, lead)
	for _, n := range rest {
		n.Close()
	}
	if lead.log.Raft.Apply([]byte("uncommitted"), 0).Error() == nil {
		t.Fatal("an entry was committed without a majority")
	}
	lead.Close()
	for i, n := range rest {
		rest[i] = restart(t, n, "")
	}
	extendLog(t, rest, "new", 10, true)
	lead = restart(t, lead, "")
	waitEntry(t, []*testNode{lead}, "new9")
	if len(lead.fatal) > 0 || lead.fsm.has("uncommitted") {
		t.Errorf("got %d errors and the entries %q, want only the committed entries", len(lead.fatal), lead.fsm.entries)
	}
}

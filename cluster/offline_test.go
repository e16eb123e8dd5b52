package cluster

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"

	"pytasks/cluster/internal/membership"
)

// offline opens the files of a stopped node until the end of the test.
func offline(t *testing.T, n *testNode) *Offline {
	t.Helper()
	o, err := OpenOffline(n.cfg.Dir, n.cfg.ID, testLogger(t, n.cfg.Name))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { o.Close() })
	return o
}

// recoverNode turns a stopped node into the only member of a new cluster and starts it.
func recoverNode(t *testing.T, n *testNode, join ...*testNode) *testNode {
	t.Helper()
	o, fsm := offline(t, n), &memory{}
	if _, err := o.Recover(fsm, fsm.applied); err != nil {
		t.Fatal(err)
	}
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(n.cfg.Dir, membership.PeersFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the addresses of the old members are still there: %v", err)
	}
	cfg := n.cfg
	cfg.Boot, cfg.Join = cfg.Boot+1, gossipAddrs(join)
	return open(t, cfg)
}

// TestRecover: two of three nodes are lost for good. The third continues alone in a new cluster,
// with everything it had. Nodes of the old cluster are refused with an explanation, and new nodes
// can join.
func TestRecover(t *testing.T) {
	nodes := trio(t)
	a, b := nodes[0], nodes[1]
	for _, entry := range []string{"one", "two", "three"} {
		propose(t, leader(t, nodes), entry)
	}
	eventually(t, "a has all", func() bool { return a.fsm.has("three") })
	old := a.ID()
	for _, n := range nodes {
		n.Close()
	}

	o := offline(t, a)
	found, err := o.State()
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, p := range found.Voters {
		names = append(names, p.Name)
	}
	slices.Sort(names)
	if found.Cluster != old || len(names) != 3 || !slices.Contains(names, "b") || !slices.Contains(names, "c") || found.LastIndex < 3 || found.LastTerm == 0 {
		t.Errorf("found %+v, want cluster %s with the voters b, c and this one", found, old)
	}
	o.Close()

	b.cfg.Boot++
	b = open(t, b.cfg) // it comes back too early and waits for the others
	a = recoverNode(t, a, b)
	eventually(t, "a leads", func() bool { return a.IsLeader() })
	propose(t, leader(t, []*testNode{a}), "four")
	for _, entry := range []string{"one", "two", "three", "four"} {
		if !a.fsm.has(entry) {
			t.Errorf("the recovered node has lost %q", entry)
		}
	}
	if s := a.Status(); a.ID() == old || len(s.Voters) != 1 || s.Term < found.LastTerm || s.LastIndex <= found.LastIndex {
		t.Errorf("after the recovery: cluster %s, %+v; want a new cluster instead of %s, one voter, and the log to continue after entry %d of term %d", a.ID(), s, old, found.LastIndex, found.LastTerm)
	}
	if b.IsLeader() || len(a.Members()) != 1 {
		t.Errorf("b leads: %v; a knows %d members, want itself alone", b.IsLeader(), len(a.Members()))
	}
	b.Close()

	b.cfg.Join = gossipAddrs([]*testNode{a})
	b.cfg.Boot++
	if _, err := tryOpen(t, b.cfg); !errors.Is(err, ErrForeignCluster) || !strings.Contains(err.Error(), "restart the nodes of the other with empty data directories") {
		t.Errorf("an old node comes back: got %v, want the advice to use an empty directory", err)
	}
	d := joining(t, []*testNode{a}, "d")
	eventually(t, "d has all", func() bool { return d.fsm.has("one") && d.fsm.has("four") })
}

// TestRecoverAgain: an interrupted recovery can be repeated, and a recovered cluster can be
// recovered again.
func TestRecoverAgain(t *testing.T) {
	a := open(t, config(t, "a"))
	propose(t, leader(t, []*testNode{a}), "one")
	ids := []string{a.ID()}
	a.Close()
	var own membership.Identity
	if err := membership.LoadJSON(a.cfg.Dir, membership.IdentityFile, &own); err != nil {
		t.Fatal(err)
	}
	if err := membership.SaveJSON(&a.cfg, membership.IdentityFile, own.Successor()); err != nil { // the first attempt was interrupted after this
		t.Fatal(err)
	}
	for range 2 {
		a = recoverNode(t, a)
		eventually(t, "a leads", func() bool { return a.IsLeader() && a.fsm.has("one") })
		if slices.Contains(ids, a.ID()) {
			t.Errorf("the recovered cluster reuses the id %s", a.ID())
		}
		ids = append(ids, a.ID())
		a.Close()
	}
	if err := membership.LoadJSON(a.cfg.Dir, membership.IdentityFile, &own); err != nil || len(own.Former) != 3 || own.Former[0].String() != ids[0] {
		t.Errorf("former clusters: %v, %v; want three, starting with %s", own.Former, err, ids[0])
	}
}

// TestRecoverRefuses: a node without a past, or with an incomplete log, cannot be recovered.
func TestRecoverRefuses(t *testing.T) {
	if _, err := OpenOffline(t.TempDir(), "id", nil); err == nil || !strings.Contains(err.Error(), "no raft log") {
		t.Errorf("an empty directory: got %v", err)
	}
	a := open(t, config(t, "a"))
	propose(t, leader(t, []*testNode{a}), "one")
	a.Close()
	fsm := &memory{durable: 1000}
	o := offline(t, a)
	if _, err := o.Recover(fsm, fsm.applied); err == nil || !strings.Contains(err.Error(), "the log was lost") {
		t.Errorf("with a state that is ahead of its log: got %v", err)
	}
	o.Close()
	a = open(t, a.cfg)
	eventually(t, "a leads", a.IsLeader)
	if !a.fsm.has("one") {
		t.Error("a refused recovery changed the data")
	}
}

// TestCreateFromSnapshot: a node created from a snapshot leads a cluster whose log continues after
// the snapshot, and other nodes can join it.
func TestCreateFromSnapshot(t *testing.T) {
	cfg, former := config(t, "a"), uuid.NewString()
	state := func(w io.Writer) error { return json.NewEncoder(w).Encode(memoryState{700, []string{"one", "two"}}) }
	id, err := CreateFromSnapshot(cfg.Dir, cfg.ID, former, 700, 9, state, nil)
	if err != nil {
		t.Fatal(err)
	}
	a := open(t, cfg)
	eventually(t, "a leads", func() bool { return a.IsLeader() })
	propose(t, leader(t, []*testNode{a}), "three")
	if s := a.Status(); a.ID() != id || id == former || s.Term < 10 || s.LastIndex <= 700 || !a.fsm.has("two") {
		t.Errorf("cluster %s, %+v; want %s, a term above 9, a log after entry 700, and the entries of the snapshot", a.ID(), s, id)
	}
	b := joining(t, []*testNode{a}, "b")
	eventually(t, "b has all", func() bool { return b.fsm.has("one") && b.fsm.has("three") })
	a.Close()
	a.cfg.Boot++
	a = open(t, a.cfg)
	eventually(t, "a is back", func() bool { return a.fsm.has("three") && a.Status().Leader != "" })

	broken := errors.New("no such bytes")
	dir := t.TempDir()
	if _, err := CreateFromSnapshot(dir, "id", former, 700, 9, func(io.Writer) error { return broken }, nil); !errors.Is(err, broken) {
		t.Errorf("a state that cannot be read: got %v, want %v", err, broken)
	}
	if _, err := os.Stat(filepath.Join(dir, membership.IdentityFile)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the node has an identity although this failed: %v", err)
	}
}

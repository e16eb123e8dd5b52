package fsm

import (
	"fmt"
	"slices"
	"testing"
)

func upTemporary(id, name string, boot uint64) *Command {
	c := up(id, name, boot)
	c.GetNodeUp().Temporary, c.GetNodeUp().Packs = true, make([]byte, 2000)
	return c
}

// TestTemporaryNodeComesBack: a node that was only cut off is forgotten, too, and registers again.
func TestTemporaryNodeComesBack(t *testing.T) {
	m := linkMachine(t)
	permanent := len(m.Nodes())
	boot := place(m.gives(Code_OK, upTemporary("t", "spot", 5)).Node, 5)
	m.ok(submit(task(1, at(boot))), drainLasting(boot.Node), down(boot, ReasonWorkerLost, false))
	m.ok(down(boot, ReasonWorkerLost, false), nodePacks(boot, "late"))
	m.is(Status_PENDING, 1, k(1))
	m = m.restored(t)
	if n := m.Node(boot.Node); n.Name != "spot" || n.Packs != nil || len(m.Nodes()) != permanent || !m.NodeRemoved("t", 5) {
		t.Errorf("got the record %v and the nodes %v, want the node to be forgotten except for its name", n, m.Nodes())
	}
	m.gives(Code_INVALID, upTemporary("t", "spot", 4))
	m.ok(upTemporary("t", "spot", 5))
	if n := m.Nodes()[permanent]; n.Number != boot.Node || n.Drain == nil || n.Slots == 0 {
		t.Errorf("got %v, want node %d, which is still drained", n, boot.Node)
	}
}

// TestManyTemporaryNodes: the same machine joins again and again, each time with a new id.
func TestManyTemporaryNodes(t *testing.T) {
	m := linkMachine(t)
	permanent := len(m.Nodes())
	var numbers []uint32
	for i := range 20_000 {
		number := m.gives(Code_OK, upTemporary(fmt.Sprintf("%036d", i), "spot", 1)).Node
		m.ok(down(place(number, 1), ReasonDrain, false))
		numbers = append(numbers, number)
	}
	m.ok(upTemporary(fmt.Sprintf("%036d", 0), "renamed", 2))
	for _, m := range []*machine{m, m.restored(t)} {
		if size := m.Node(numbers[1]).SizeVT(); size > 100 || len(m.Nodes()) != permanent+1 {
			t.Errorf("got %d nodes and records of %d bytes, want %d and at most 100", len(m.Nodes()), size, permanent+1)
		}
		f := Filter{Node: "spot"}
		if err := m.prepare(&f); err != nil || !slices.Equal(f.nodes, numbers[1:]) {
			t.Errorf("a filter finds %d nodes with the name, %v; want %d", len(f.nodes), err, len(numbers)-1)
		}
	}
}

package fsm

import (
	"cmp"
	"maps"
	"slices"
)

// nodeIndex finds nodes without a look at all records. Most records are those of removed nodes if temporary
// nodes come and go. It is derived from the records.
type nodeIndex struct {
	present []*Node             // those that are not Gone, by number
	byID    map[string]uint32   // numbers of all nodes
	byName  map[string][]uint32 // the same, ascending; nodes may have had a name one after the other
}

func newNodeIndex(nodes map[uint32]*Node) nodeIndex {
	x := nodeIndex{byID: map[string]uint32{}, byName: map[string][]uint32{}}
	for _, number := range slices.Sorted(maps.Keys(nodes)) {
		x.set(nil, nodes[number])
	}
	return x
}

// set replaces the record of a node. old is nil for a new node.
func (x *nodeIndex) set(old, n *Node) {
	i, found := slices.BinarySearchFunc(x.present, n, func(a, b *Node) int { return cmp.Compare(a.Number, b.Number) })
	if found {
		x.present = slices.Delete(x.present, i, i+1)
	}
	if !n.Gone {
		x.present = slices.Insert(x.present, i, n)
	}
	switch {
	case old == nil:
		x.byID[n.Id] = n.Number
	case old.Name == n.Name:
		return
	default:
		x.byName[old.Name] = slices.DeleteFunc(x.byName[old.Name], func(number uint32) bool { return number == n.Number })
	}
	i, _ = slices.BinarySearch(x.byName[n.Name], n.Number)
	x.byName[n.Name] = slices.Insert(x.byName[n.Name], i, n.Number)
}

package storage

import (
	"testing"

	"pytasks/cluster/blob"
	"pytasks/fsm"
)

// TestReplacedCheckpoint: a voter fetches the new checkpoint, and soon removes what only the old one used.
func TestReplacedCheckpoint(t *testing.T) {
	c := newTestCluster(t)
	old, both, next, other := c.put("a", "1"), c.put("a", "2"), c.put("b", "3"), c.put("a", "4")
	task := func(number uint64, value blob.Digest) *fsm.Task {
		return &fsm.Task{Saved: &fsm.Saved{
			Number: number, ValueBlob: &fsm.Blob{Digest: value[:], Size: 1},
			Files: []*fsm.File{{Blob: &fsm.Blob{Digest: both[:], Size: 1}}},
		}}
	}
	c.referenced[both], c.referenced[next] = 1, 1
	a := c.nodes["a"]
	a.Observe(fsm.Changes{Tasks: []fsm.Change{{Old: task(1, old), New: task(2, next)}}})
	a.fetchMissing(t.Context())
	for range replacedChecks {
		c.wantOn(old, "a")
		a.RemoveUnused(t.Context())
	}
	c.wantOn(old)
	c.wantOn(both, "a")
	c.wantOn(next, "a", "b")
	c.wantOn(other, "a")
}

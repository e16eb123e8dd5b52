package cluster

import (
	"maps"
	"slices"
	"testing"
)

// TestMethodNames pins the names of the methods, which nodes of other releases call.
func TestMethodNames(t *testing.T) {
	c := new(Cluster)
	if err := c.register(); err != nil {
		t.Fatal(err)
	}
	want := []string{"cluster.adopt", "cluster.attached", "cluster.blobs", "cluster.bye", "cluster.end", "cluster.grant",
		"cluster.last", "cluster.ping", "cluster.place", "cluster.reach", "cluster.read", "cluster.relieved",
		"cluster.remove", "cluster.roster", "cluster.vote", "cluster.yield"}
	if got := slices.Sorted(maps.Keys(c.methods)); !slices.Equal(got, want) {
		t.Errorf("methods %q, want %q", got, want)
	}
}

package cluster

import (
	"testing"

	"pytasks/cluster/internal/wire"
)

// Four nodes should hold the log, and three vote. The node x has the given flags.
func TestPlanLightNodes(t *testing.T) {
	const three = "a:V:up b:V:up c:V:up "
	for _, test := range []struct {
		name, words string
		flags       byte
		want        action
		id          string
	}{
		{name: "room for a newcomer", words: three + "x:-:up", want: addNonvoter, id: "x"},
		{name: "no room", words: three + "d:N:up x:-:up"},
		{name: "a newcomer stands in at once", words: three + "d:N:down x:-:up", want: addNonvoter, id: "x"},
		{name: "a light node waits out a restart", words: three + "d:N:down x:-:up", flags: wire.FlagLight},
		{name: "and then stands in", words: three + "d:N:gone x:-:up", flags: wire.FlagLight, want: addNonvoter, id: "x"},
		{name: "a temporary one never does", words: "a:V:up x:-:up", flags: wire.FlagLight | wire.FlagTemporary},
		{name: "one that makes backups gets the log", words: three + "d:N:up x:-:up", flags: wire.FlagNeedsLog, want: addNonvoter, id: "x"},
		{name: "and keeps it", words: three + "d:N:up x:N:up", flags: wire.FlagNeedsLog, want: relieve, id: "d"},
		{name: "the lost one is back", words: three + "d:N:up x:N:up", want: relieve, id: "x"},
		{name: "not while it is down", words: three + "d:N:gone x:N:up"},
		{name: "not while a voter is missing", words: "a:V:up b:V:up c:N:up d:N:up x:N:up"},
	} {
		s := scene(test.words)
		s.max, s.holders = 3, 4
		x := s.peers["x"]
		x.Flags = test.flags
		s.peers["x"] = x
		if got := plan(s); got.action != test.want || got.id != test.id {
			t.Errorf("%s: got %v %q, want %v %q", test.name, got.action, got.id, test.want, test.id)
		}
	}
}

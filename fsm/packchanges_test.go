package fsm

import (
	"bytes"
	"strconv"
	"testing"

	"pytasks/fsm/internal/subject/packs"
)

// TestWatchPacks: changes count although they leave the same release current, or no record of the pack.
func TestWatchPacks(t *testing.T) {
	m := newMachine(t)
	m.ok(packPut("p", "1"))
	for _, tt := range []struct {
		what, pack string
		cmds       []*Command
		want       bool
	}{
		{"another pack", "p", []*Command{packPut("q", "1")}, false},
		{"a pack that never was", "new", []*Command{packRemove(&PackRemove{Name: "q"})}, false},
		{"the same release", "p", []*Command{packPut("p", "1")}, true},
		{"a rollback", "p", []*Command{packPut("p", "2"), packUse("p", "1")}, true},
		{"a removal", "new", []*Command{packPut("new", "1"), packRemove(&PackRemove{Name: "new"})}, true},
		{"an earlier removal", "new", []*Command{packUse("p", "2")}, false},
	} {
		changed := m.WatchPacks()
		if m.ok(tt.cmds...); changed(tt.pack) != tt.want {
			t.Errorf("%s: got %v, want %v", tt.what, !tt.want, tt.want)
		}
	}
}

// TestWatchPacksCannotKnow: a pack counts as changed if the node has skipped or forgotten changes.
func TestWatchPacksCannotKnow(t *testing.T) {
	m := newMachine(t)
	m.ok(packPut("p", "1"))
	changed := m.WatchPacks()
	if err := m.Restore(readCloser{bytes.NewReader(snapshotBytes(t, m.State))}); err != nil {
		t.Fatal(err)
	}
	if !changed("new") {
		t.Error("a pack counts as unchanged after a restore")
	}

	changed = m.WatchPacks()
	var cmds []*Command
	for i := range packs.MaxChanges {
		cmds = append(cmds, packPut(strconv.Itoa(i), "1"))
	}
	if m.ok(cmds...); changed("new") {
		t.Error("a pack counts as changed, although the node remembers all changes")
	}
	if m.ok(packPut("p", "2")); !changed("new") {
		t.Error("a pack counts as unchanged after too many packs have changed")
	}
}

package fsm

import (
	"fmt"
	"testing"

	"pytasks/fsm/internal/subject/packs"
)

func unlisted(pack, release string) *Command {
	return packPut(pack, release, func(p *PackPut) { p.Script, p.Unlisted = true, true })
}

// TestUnlistedScripts checks that unlisted scripts neither replace nor displace a script that callers use by name.
func TestUnlistedScripts(t *testing.T) {
	m := newCluster(t)
	m.ok(levelRaise(Level3), unlisted("p", "u"), script("p", "s1"), script("p", "s2"), unlisted("p", "u"))
	m.hasPack("u s1 s2", "s2", "s1")
	for i := range packs.KeptScripts + 1 {
		m.ok(unlisted("p", fmt.Sprint(i)))
	}
	if p := m.Pack("p"); p.Current != "s2" || p.Previous != "s1" || len(p.Releases) != 2+packs.KeptUnlisted {
		t.Errorf("got %d releases, of which %q is current; want %d and s2", len(p.Releases), p.Current, 2+packs.KeptUnlisted)
	}
	m.ok(packRemove(&PackRemove{Name: "p", Release: "s2"}))
	if got := m.Pack("p").Current; got != "s1" {
		t.Errorf("after s2 is removed, %q is current, want s1", got)
	}
}

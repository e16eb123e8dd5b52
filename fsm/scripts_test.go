package fsm

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pytasks/fsm/internal/subject/packs"
)

// script returns the command that adds a script to pack p.
func script(pack, release string) *Command {
	return packPut(pack, release, func(p *PackPut) { p.Script = true })
}

// TestScriptBesidePack checks that a script never replaces a release that somebody installed, and
// that tasks can use both.
func TestScriptBesidePack(t *testing.T) {
	m := newCluster(t)
	m.ok(levelRaise(Level2), script("p", "s1"), script("p", "s2"))
	m.hasPack("s1 s2", "s2", "s1")
	m.ok(packPut("p", "1"))
	m.hasPack("s1 s2 1", "1", "s2")
	m.ok(script("p", "s3"), script("p", "s1"))
	m.hasPack("s1 s2 1 s3", "1", "s2")
	for i := 2; i <= packs.KeptReleases+1; i++ { // scripts do not count for the limit of the pack
		m.ok(packPut("p", fmt.Sprint(i)))
	}
	m.hasPack("s1 s2 s3 2 3 4 5 6", "6", "5")
	m.ok(submit(task(1, released("s1")), task(2, released("6"))))
	m.ok(packRemove(&PackRemove{Name: "p", Release: "5"}), packUse("p", "2"), packRemove(&PackRemove{Name: "p", Release: "2"}))
	m.hasPack("s1 s2 s3 3 4 6", "6", "")
}

// TestUnusedScriptsGo checks which scripts remain when others arrive: those that tasks need, and those
// that were used last.
func TestUnusedScriptsGo(t *testing.T) {
	m := newCluster(t)
	still(m.State)
	m.ok(levelRaise(Level2), script("q", "waiting"), script("q", "used"), script("q", "unused"))
	m.ok(submit(task(1, typed("q.f"), released("waiting"), delayed(1e12))))
	m.clock += time.Hour.Milliseconds()
	for i := range packs.KeptScripts - 3 {
		m.ok(script("p", fmt.Sprint(i)))
	}
	m.ok(submit(task(2, typed("q.f"), released("used"), at(place(1, 1)))), finish(k(2), 1, `1`))
	has := func(want string) {
		t.Helper()
		got := ""
		for _, r := range m.Pack("q").GetReleases() {
			got += r.Release + " "
		}
		if got != want {
			t.Errorf("pack q has the releases %q, want %q", got, want)
		}
	}
	has("waiting used unused ")
	m.ok(script("p", "one more"))
	has("waiting used ")
	if got := len(m.Pack("p").Releases); got != packs.KeptScripts-2 {
		t.Errorf("pack p has %d scripts, want %d", got, packs.KeptScripts-2)
	}

	m.clock += packs.ScriptUnusedMs
	m.ok(script("p", "a month later"))
	has("waiting ")
	m.hasPack("a month later", "a month later", "")
	m.gives(Code_NO_PACK, submit(task(3, typed("q.f"), released("used"))))
}

// TestTooManyScripts checks that a script is refused if tasks need too many others.
func TestTooManyScripts(t *testing.T) {
	m := newCluster(t)
	m.ok(levelRaise(Level2))
	for i := range packs.MaxScripts {
		release := fmt.Sprint(i)
		m.ok(script("p", release), submit(task(i+1, released(release), delayed(1e6))))
	}
	m.gives(Code_PACK_BUSY, script("q", "1"))
	if m.Pack("q") != nil {
		t.Error("the refused script was added")
	}
	m.ok(cancel(k(1).String()), script("q", "1"))
}

// TestUsersOfScript checks that a script lists the users who have sent it or queued tasks for it.
func TestUsersOfScript(t *testing.T) {
	m := newCluster(t)
	m.ok(levelRaise(Level2), by("ann", script("p", "s")))
	for i, user := range []string{"ann", "bob", "", "bob"} {
		m.ok(by(user, submit(task(i+1, typed("p.f"), released("s")))))
	}
	if got := m.Pack("p").Releases[0].Users; !slices.Equal(got, []string{"ann", "bob", ""}) {
		t.Errorf("the users are %q, want ann, bob and one without an account", got)
	}
}

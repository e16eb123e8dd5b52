package packs

import (
	"log/slog"
	"testing"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// TestNewerScriptAfterRevert checks that the version that a user has run last counts, not the one they sent
// last, and that the catalog sees a run without an Update.
func TestNewerScriptAfterRevert(t *testing.T) {
	compiled, err := taskpacks.NewRegistry()
	if err != nil {
		t.Fatal(err)
	}
	var releases []*fsm.PackRelease
	for _, name := range []string{"good", "broken"} {
		info := []byte(`{"name":"sim","version":"script","specs":[{"name":"sim.main.f"}]}`)
		releases = append(releases, &fsm.PackRelease{Release: name, Info: info, Script: true, Users: []string{"ann"}})
	}
	c := NewCatalog(compiled, slog.New(slog.DiscardHandler))
	c.Update(nil, []*fsm.Pack{{Name: "sim", Releases: releases}})
	c.Records = packRecords(func(string) *fsm.Pack {
		return &fsm.Pack{Name: "sim", Releases: releases, Runs: []*fsm.ScriptRun{
			{User: "ann", Release: "broken"}, {User: "ann", Release: "good"}, {User: "bob", Release: "broken"},
		}}
	})
	for release, want := range map[string]string{"broken": "good", "good": ""} {
		if got := c.NewerScript("sim.main.f", release, "ann"); got != want {
			t.Errorf("after %s: got %q, want %q", release, got, want)
		}
	}
}

type packRecords func(name string) *fsm.Pack

func (f packRecords) Pack(name string) *fsm.Pack { return f(name) }

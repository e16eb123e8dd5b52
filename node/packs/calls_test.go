package packs

import (
	"context"
	"encoding/json"
	"log/slog"
	"testing"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// TestCatalogOfCalls: calls must name their release, and a script for calls serves nobody else.
func TestCatalogOfCalls(t *testing.T) {
	compiled, err := taskpacks.NewRegistry()
	if err != nil {
		t.Fatal(err)
	}
	release := func(name, specs string, unlisted bool) *fsm.PackRelease {
		return &fsm.PackRelease{
			Release: name, Kind: taskpacks.PackPython, Script: true, Unlisted: unlisted, Users: []string{"ann"},
			Info: []byte(`{"specs":[{"name":"p.main.f"}` + specs + `]}`),
		}
	}
	plain, calls := release("script+a", "", false), release("script+b", `,{"name":"p.call.*","runs_code":true}`, true)
	c := NewCatalog(compiled, slog.New(slog.DiscardHandler))
	c.Update(nil, []*fsm.Pack{{Name: "p", Current: calls.Release, Releases: []*fsm.PackRelease{calls}}})
	if got := c.Specs(); got != nil {
		t.Errorf("a script for calls lists %v", got)
	}

	c.Update(nil, []*fsm.Pack{{Name: "p", Current: plain.Release, Releases: []*fsm.PackRelease{plain, calls}}})
	if _, _, ok := c.Spec("p.call.g"); ok {
		t.Error("a call needs no release")
	}
	for _, r := range []*fsm.PackRelease{plain, calls} {
		if s, _ := c.SpecIn("p.call.g", r.Release); s == nil || s.Name != "p.call.g" || !s.RunsCode {
			t.Errorf("%s: got %+v, want the spec of p.call.g, which runs code", r.Release, s)
		}
		for _, taskType := range []string{"p.main.f", "p.call.g"} {
			if newer := c.NewerScript(taskType, r.Release, "ann"); newer != "" {
				t.Errorf("%s in %s has the newer version %s", taskType, r.Release, newer)
			}
		}
	}
}

// TestOlderNodesSeeNoCode: older nodes read the packs of other nodes, and would not check the scope.
func TestOlderNodesSeeNoCode(t *testing.T) {
	run := func(context.Context, struct{}) (int, error) { return 1, nil }
	compiled, err := taskpacks.NewRegistry(taskpacks.Pack{Name: "p", Version: "1", Funcs: []taskpacks.Func{
		taskpacks.Define("p.main.f", run), taskpacks.Define("p.main.code", run, taskpacks.RunsCode()),
	}})
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	record, err := NewLoader(LoaderConfig{Compiled: compiled, State: records{}, Logger: log}).NodePacks()
	if err != nil {
		t.Fatal(err)
	}
	var older []taskpacks.PackInfo
	if err := json.Unmarshal(record, &older); err != nil || len(older[0].Specs) != 1 || older[0].Specs[0].Name != "p.main.f" {
		t.Errorf("older nodes read %s, want only p.main.f: %v", record, err)
	}
	if got := packsOf(&fsm.Node{Packs: record}, log)[0].Specs; len(got) != 2 || !got[1].RunsCode {
		t.Errorf("this node reads %v, want both specs", got)
	}
}

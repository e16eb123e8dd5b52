package packs

import (
	"log/slog"
	"testing"

	"pytasks/fsm"
	"pytasks/taskpacks"
	"pytasks/taskpacks/packdir"
)

func TestWhichWorkerIsKeptWarm(t *testing.T) {
	var funcs []taskpacks.Func
	add := func(name string, times int, r taskpacks.Resources) {
		for range times {
			funcs = append(funcs, taskpacks.Func{Spec: taskpacks.Spec{Name: name, Resources: r}})
		}
	}
	add("large", 1, taskpacks.Resources{Memory: 1 << 30})
	add("plain", 2, taskpacks.Resources{})
	add("gpu", 3, taskpacks.Resources{CPU: 4, GPU: 1})
	add("elsewhere", 3, taskpacks.Resources{CPU: 2, Where: map[string]string{"queue": "mail"}})

	state, isDrained, kept := &harness{}, false, map[string]string{}
	l := NewLoader(LoaderConfig{
		State: state, Logger: slog.New(slog.DiscardHandler),
		MayRun: func(s *taskpacks.Spec) bool { return s.Where == nil && !isDrained },
	})
	for _, id := range []string{"1", "2"} {
		keep := func(s *taskpacks.Spec) error {
			if delete(kept, id); s != nil {
				kept[id] = s.Name
			}
			return nil
		}
		opened := &packdir.Opened{Pack: taskpacks.Pack{Funcs: funcs}, KeepWarm: keep}
		l.releases[id] = &release{pack: "shop", id: id, opened: opened}
	}
	for _, current := range []string{"1", "2", "1"} {
		state.packs = []*fsm.Pack{{Name: "shop", Current: current}}
		if l.keepWarm(); len(kept) != 1 || kept[current] != "plain" {
			t.Errorf("got %v, want a worker for plain in release %s", kept, current)
		}
	}
	isDrained = true
	if l.keepWarm(); len(kept) > 0 {
		t.Errorf("got %v on a drained node, want none", kept)
	}
}

package security

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"pytasks/cluster/secret"
	"pytasks/fsm"
	"pytasks/taskpacks"
)

// TestEnv checks that tasks get the values that people set for their packs, and that the values can
// still be read after the cluster secret has changed.
func TestEnv(t *testing.T) {
	ctx, old, next := t.Context(), secret.New(), secret.New()
	u, log := newTestUpkeep(t, fakeCredentials(), slog.New(slog.DiscardHandler), old)
	log.Do(ctx, []*fsm.Command{{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}}})
	state, secrets := u.cfg.State, u.cfg.Secrets
	e := NewEnv(state, u.cfg.Queue, secrets)
	is := func(pack string, want ...string) {
		t.Helper()
		got, err := e.Secrets(ctx, state.Applied(), pack+".main.f", []string{"KEY"})
		if want == nil {
			run := "run `pytasks var set KEY --pack " + pack + "`"
			if !taskpacks.IsPermanent(err) || !strings.Contains(err.Error(), run) {
				t.Errorf("pack %s got %q, %v, want a permanent error with %q", pack, got, err, run)
			}
			return
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("pack %s got %q, %v, want %q", pack, got, err, want)
		}
	}
	is("p")
	if err := e.Set(ctx, "KEY", "p", "a=b"); err != nil {
		t.Fatal(err)
	}
	is("p", "KEY=a=b")
	is("q")
	known := func(pack string, want ...string) {
		t.Helper()
		if got := e.Known(pack + ".main.g"); !slices.Equal(slices.Sorted(slices.Values(got)), want) {
			t.Errorf("code of the pack %s may know %q, want %q", pack, got, want)
		}
	}
	known("p", "a=b")
	known("q")
	if v := state.EnvVariables()[0]; strings.Contains(v.String(), "a=b") {
		t.Errorf("the state has the value in plain text: %v", v)
	}

	secrets.ring.Add(next)
	secrets.ring.Use(next.ID())
	is("p", "KEY=a=b")
	for range 2 {
		if err := u.updateEnv(ctx); err != nil {
			t.Fatal(err)
		}
	}
	secrets.ring.Set([]secret.Secret{next})
	is("p", "KEY=a=b")

	secrets.ring = secret.NewRing(old)
	is("p")
	if err := u.updateEnv(ctx); err == nil || !strings.Contains(err.Error(), "does not have") {
		t.Errorf("a variable sealed with an unknown secret: got %v, want an error", err)
	}
	if err := e.Remove(ctx, "KEY", ""); err != nil || len(e.Variables()) != 0 {
		t.Errorf("after Remove there are %v, %v", e.Variables(), err)
	}
	if err := e.Set(ctx, "KEY", fsm.AllPacks, "c"); err != nil {
		t.Fatal(err)
	}
	known("p", "a=b", "c") // a process may still have the old value
	known("q", "c")
}

// TestEnvBehind checks that a node that has not applied the latest changes waits for them before it
// says that a secret is missing.
func TestEnvBehind(t *testing.T) {
	u, log := newTestUpkeep(t, fakeCredentials(), slog.New(slog.DiscardHandler))
	log.Do(t.Context(), []*fsm.Command{{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}}})
	e := NewEnv(u.cfg.State, u.cfg.Queue, u.cfg.Secrets)
	next, set := u.cfg.State.Applied()+1, make(chan error)
	go func() { set <- e.Set(t.Context(), "KEY", fsm.AllPacks, "value") }()
	got, err := e.Secrets(t.Context(), next, "p.main.f", []string{"KEY"})
	if err != nil || !slices.Equal(got, []string{"KEY=value"}) {
		t.Errorf("got %q, %v, want the value", got, err)
	}
	if err := <-set; err != nil {
		t.Error(err)
	}
}

// TestEnvDuringRotation checks that a value can be read if the cluster secret is replaced while the
// value is on its way to the log.
func TestEnvDuringRotation(t *testing.T) {
	old, next := secret.New(), secret.New()
	u, log := newTestUpkeep(t, fakeCredentials(), slog.New(slog.DiscardHandler), old)
	log.Do(t.Context(), []*fsm.Command{{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}}})
	ring := u.cfg.Secrets.ring
	log.before = func() {
		ring.Add(next)
		ring.Use(next.ID())
		ring.Set([]secret.Secret{next})
	}
	e := NewEnv(u.cfg.State, u.cfg.Queue, u.cfg.Secrets)
	if err := e.Set(t.Context(), "KEY", "p", "value"); err != nil {
		t.Fatal(err)
	}
	got, err := e.Secrets(t.Context(), u.cfg.State.Applied(), "p.main.f", []string{"KEY"})
	if err != nil || !slices.Equal(got, []string{"KEY=value"}) {
		t.Errorf("got %q, %v, want the value", got, err)
	}
}

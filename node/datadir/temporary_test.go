package datadir

import (
	"os"
	"testing"

	"pytasks/node/config"
)

func TestTemporaryDirectories(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	names := map[string]bool{}
	claim := func() *Dir {
		cfg := config.Config{Temporary: true}
		d, err := Claim(&cfg, nil)
		if err != nil {
			t.Fatal(err)
		}
		if names[cfg.Name] || cfg.DataDir != d.Path {
			t.Fatalf("got %q in %s, want a new name in %s", cfg.Name, cfg.DataDir, d.Path)
		}
		names[cfg.Name] = true
		if _, err := d.Sub("work/task"); err != nil {
			t.Fatal(err)
		}
		return d
	}
	running, killed := claim(), claim()
	killed.lock.Close()
	next := claim()
	if !InUse(running.Path) {
		t.Error("a new node removed the directory of a running one")
	}
	for _, d := range []*Dir{running, next} {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
	if left, err := os.ReadDir(TemporaryRoot()); err != nil || len(left) > 0 {
		t.Errorf("got %v and %v, want no directories", left, err)
	}
}

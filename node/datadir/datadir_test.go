package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/node/config"
)

// TestMakePrivate: Open refuses a data directory that other users can read. If it is empty, it
// changes the mode instead.
func TestMakePrivate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	d, err := Open(dir, nil)
	if err != nil {
		t.Fatalf("empty directory: %v", err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(dir); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("got mode %v, %v, want 0700", info.Mode(), err)
	}
	if err := os.Chmod(dir, 0o750); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(dir, nil); err == nil || !strings.Contains(err.Error(), "chmod 0700 "+dir) {
		t.Errorf("directory that a group can read: got %v, want advice to change the mode", err)
	}
}

// TestBootOfAnOlderCopy: a data directory goes back to an older copy. The next boot number is still above
// all that were used since the copy.
func TestBootOfAnOlderCopy(t *testing.T) { synctest.Test(t, testBootOfAnOlderCopy) }

func testBootOfAnOlderCopy(t *testing.T) {
	path := t.TempDir()
	highest := uint64(0)
	start := func() {
		t.Helper()
		time.Sleep(time.Minute)
		d, err := Open(path, nil)
		if err != nil {
			t.Fatal(err)
		}
		if d.Boot <= highest {
			t.Errorf("boot %d after %d, want a higher one", d.Boot, highest)
		}
		highest = d.Boot
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	}
	start()
	older, err := os.ReadFile(filepath.Join(path, IdentityFile))
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		start()
	}
	if err := os.WriteFile(filepath.Join(path, IdentityFile), older, 0o600); err != nil {
		t.Fatal(err)
	}
	start()
}

// TestDataPool: each node in a pool gets its own directory, and a new node gets the first one that
// is free.
func TestDataPool(t *testing.T) {
	pool := filepath.Join(t.TempDir(), "pool")
	claim := func(name string) (*Dir, config.Config) {
		t.Helper()
		cfg := config.Config{Name: name, DataDir: "elsewhere", DataPool: pool}
		dir, err := Claim(&cfg, nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { dir.Close() })
		if want := filepath.Join(pool, cfg.Name); cfg.DataDir != want || dir.Path != want {
			t.Errorf("%s has the directory %s, %s, want %s", cfg.Name, cfg.DataDir, dir.Path, want)
		}
		return dir, cfg
	}
	first, cfg := claim("node")
	if cfg.Name != "node-1" {
		t.Errorf("the first node is %s, want node-1", cfg.Name)
	}
	if second, cfg := claim("node"); cfg.Name != "node-2" || second.ID == first.ID {
		t.Errorf("the second node is %s with the id %s, want node-2 with another id than %s", cfg.Name, second.ID, first.ID)
	}
	if _, cfg := claim("east"); cfg.Name != "east-1" {
		t.Errorf("a node of another name is %s, want east-1", cfg.Name)
	}
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	if again, cfg := claim("node"); cfg.Name != "node-1" || again.ID != first.ID || again.Boot <= first.Boot {
		t.Errorf("after the first has stopped, the next is %s, id %s, boot %d, want node-1, %s, more than %d", cfg.Name,
			again.ID, again.Boot, first.ID, first.Boot)
	}

	if dir, err := Claim(&config.Config{Name: "a", DataDir: "elsewhere"}, nil); dir != nil || err != nil {
		t.Errorf("without a pool: %v, %v, want nothing", dir, err)
	}
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Claim(&config.Config{Name: "a", DataPool: file}, nil); err == nil || !strings.Contains(err.Error(), "--data-dirs") || errors.Is(err, ErrInUse) {
		t.Errorf("a pool that is a file: %v, want an error that names --data-dirs", err)
	}
}

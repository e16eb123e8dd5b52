package process

import (
	"os"
	"path/filepath"
	"testing"
)

// TestClear: a task can make a folder unreadable, and its node must start again after a crash.
func TestClear(t *testing.T) {
	dir := t.TempDir()
	locked := filepath.Join(dir, "process", "run-1", "locked")
	if err := os.MkdirAll(filepath.Join(locked, "more"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(locked, 0); err != nil {
		t.Fatal(err)
	}
	if err := Clear(dir); err != nil {
		t.Error(err)
	}
	if left, err := os.ReadDir(dir); len(left) > 0 || err != nil {
		t.Errorf("got %v, %v, want an empty folder", left, err)
	}
}

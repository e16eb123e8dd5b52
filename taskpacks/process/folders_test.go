package process

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// TestScratchChanges checks that the change time of a folder, once it is old enough, shows whether
// something was left in the folder.
func TestScratchChanges(t *testing.T) {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	s := scratch{path: dir}
	if !s.untouched() || s.empty != (unix.Timespec{}) {
		t.Errorf("a new folder: %+v, want it untouched and its time not relied on", s)
	}
	var info unix.Stat_t
	if err := unix.Stat(dir, &info); err != nil {
		t.Fatal(err)
	}
	s.empty = info.Ctim                // as if timestampSlack had passed
	time.Sleep(100 * time.Millisecond) // the kernel updates its clock for files only every few milliseconds
	if !s.untouched() {
		t.Error("an empty folder does not count as untouched")
	}
	if err := os.WriteFile(filepath.Join(dir, "left"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if s.untouched() {
		t.Error("a file was left, and the folder counts as untouched")
	}
}

// TestScratchSettles uses change times from a clock that is far behind.
func TestScratchSettles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fine, whole := unix.Timespec{Sec: 7, Nsec: 4e6}, unix.Timespec{Sec: 8}
		var s scratch
		for i, step := range []struct {
			after   time.Duration
			changed unix.Timespec
			want    bool
		}{
			{0, fine, false},
			{16 * time.Millisecond, fine, false},
			{50 * time.Millisecond, fine, true},
			{time.Hour, whole, false},
			{2 * time.Second, whole, false},
			{time.Millisecond, whole, true},
		} {
			time.Sleep(step.after) // fake time
			if got := s.isSettled(step.changed); got != step.want {
				t.Errorf("step %d: got %v, want %v", i, got, step.want)
			}
		}
	})
}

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

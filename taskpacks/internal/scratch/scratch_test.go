package scratch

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
	s := Folder{Path: dir}
	if !s.Untouched() || s.empty != (unix.Timespec{}) {
		t.Errorf("a new folder: %+v, want it untouched and its time not relied on", s)
	}
	var info unix.Stat_t
	if err := unix.Stat(dir, &info); err != nil {
		t.Fatal(err)
	}
	s.empty = info.Ctim                // as if TimestampSlack had passed
	time.Sleep(100 * time.Millisecond) // the kernel updates its clock for files only every few milliseconds
	if !s.Untouched() {
		t.Error("an empty folder does not count as untouched")
	}
	if err := os.WriteFile(filepath.Join(dir, "left"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if s.Untouched() {
		t.Error("a file was left, and the folder counts as untouched")
	}
}

// TestScratchSettles uses change times from a clock that is far behind.
func TestScratchSettles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fine, whole := unix.Timespec{Sec: 7, Nsec: 4e6}, unix.Timespec{Sec: 8}
		var s Folder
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

package sandbox

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"
)

// TestTreeNoticesEveryChange changes a folder many times within one tick of the clock.
func TestTreeNoticesEveryChange(t *testing.T) {
	dir := t.TempDir()
	watched := &tree{from: func() ([]place, []string) { return nil, nil }, watch: func() []string { return []string{dir} }}
	_, last := watched.current()
	for i := range 200 {
		if err := os.Mkdir(filepath.Join(dir, strconv.Itoa(i)), 0o755); err != nil {
			t.Fatal(err)
		}
		_, version := watched.current()
		if version == last {
			t.Fatalf("change %d was not noticed", i)
		}
		last = version
	}
	for { // once the last change is old enough, the version stays
		_, version := watched.current()
		if version == last {
			return
		}
		last = version
	}
}

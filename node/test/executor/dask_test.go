package executor

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/manual"
)

func TestDask(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	run(t, program(t, libraries.Python(), harness.StartCluster(t, 1, "--slots", "2", "--python", libraries.Python()), "graphs.py"))
}

// TestDaskPage runs the programs of the guide. Each starts workers of its own, which import Dask.
func TestDaskPage(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	page, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/guide/dask.md"))
	if err != nil {
		t.Fatal(err)
	}
	blocks, err := manual.Parse(string(page))
	if err != nil || len(blocks) == 0 || len(blocks)%2 != 0 {
		t.Fatalf("got %d blocks, %v, want pairs of a file and its command", len(blocks), err)
	}
	nodes := harness.StartCluster(t, 1, "--slots", "2", "--python", libraries.Python())
	for pair := range slices.Chunk(blocks, 2) {
		file, want := pair[0], pair[1].Output
		cmd := program(t, libraries.Python(), nodes, file.File)
		cmd.Dir = t.TempDir()
		if err := os.WriteFile(filepath.Join(cmd.Dir, file.File), []byte(file.Text), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, err := cmd.CombinedOutput(); err != nil || string(out) != want {
			t.Errorf("%s printed %s, %v, want %s", file.File, out, err, want)
		}
	}
}

package client

import (
	"os"
	"os/exec"
	"testing"

	"pytasks/node/test/libraries"
)

// TestExactLibraries runs the tests of exact values that need numpy, pandas, pydantic and attrs.
func TestExactLibraries(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(dir, embedded); err != nil {
		t.Fatal(err)
	}
	rounds := "2000"
	if testing.Short() {
		rounds = "60"
	}
	cmd := exec.CommandContext(t.Context(), libraries.Python(), "-B", "libraries_exact.py")
	cmd.Dir = "tests/values"
	// The last value of a variable counts, so the caller can choose more rounds.
	cmd.Env = append(append([]string{"EXACT_ROUNDS=" + rounds}, os.Environ()...), "PYTHONPATH="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

package client

import (
	"os"
	"os/exec"
	"testing"

	"pytasks/node/test/libraries"
)

func TestExactResultsOfSciPy(t *testing.T) {
	python := libraries.Python()
	dir := t.TempDir()
	if err := os.CopyFS(dir, embedded); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), python, "-B", "bunches_exact.py")
	cmd.Dir = "tests/values"
	cmd.Env = append(os.Environ(), "PYTHONPATH="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

package client

import (
	"cmp"
	"os"
	"os/exec"
	"testing"
)

func TestExactResultsOfSciPy(t *testing.T) {
	python := cmp.Or(os.Getenv("PYTASKS_TEST_PYTHON"), "/usr/bin/python3")
	const find = "import importlib.util as u; assert u.find_spec('scipy')"
	if exec.Command(python, "-I", "-c", find).Run() != nil {
		t.Skipf("%s lacks scipy", python)
	}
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

package client

import (
	"cmp"
	"os"
	"os/exec"
	"testing"
)

// TestExactLibraries runs the tests of exact values that need numpy, pandas, pydantic and attrs.
func TestExactLibraries(t *testing.T) {
	python := ""
	for _, name := range []string{cmp.Or(os.Getenv("PYTASKS_TEST_PYTHON"), "/usr/bin/python3"), "python3"} {
		const find = "import importlib.util as u; assert all(map(u.find_spec, ['pandas', 'pydantic', 'attr']))"
		if python == "" && exec.Command(name, "-I", "-c", find).Run() == nil {
			python = name
		}
	}
	if python == "" {
		t.Skip("no python3 here has pandas, pydantic and attrs")
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, embedded); err != nil {
		t.Fatal(err)
	}
	rounds := "2000"
	if testing.Short() {
		rounds = "60"
	}
	cmd := exec.CommandContext(t.Context(), python, "-B", "libraries_exact.py")
	cmd.Dir = "tests/values"
	// The last value of a variable counts, so the caller can choose more rounds.
	cmd.Env = append(append([]string{"EXACT_ROUNDS=" + rounds}, os.Environ()...), "PYTHONPATH="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

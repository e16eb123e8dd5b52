package client

import (
	"os"
	"os/exec"
	"testing"

	"pytasks/node/test/libraries"
	"pytasks/node/test/tiers"
)

// TestExactLibraries runs the tests of exact values that need numpy, pandas, pydantic and attrs.
func TestExactLibraries(t *testing.T) { runValues(t, libraries.Python(), "libraries_exact.py") }

func TestTables(t *testing.T) { runValues(t, libraries.Python(), "tables_exact.py") }

func TestExactResultsOfSciPy(t *testing.T) { runValues(t, libraries.Python(), "bunches_exact.py") }

func TestTensors(t *testing.T) {
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
	python := libraries.Program("pytorch", "python3")
	runValues(t, python, "tensors_exact.py")
	runValues(t, python, "tensors_exact.py", "WITHOUT_NUMPY=1")
}

// runValues runs a file of tests/values, with more environment variables.
func runValues(t *testing.T, python, file string, env ...string) {
	t.Helper()
	tiers.LeaveToCI(t)
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	rounds := "2000"
	if testing.Short() {
		rounds = "60"
	}
	cmd := exec.CommandContext(t.Context(), python, "-B", file)
	cmd.Dir = "tests/values"
	// The last value of a variable counts, so the caller can choose more rounds.
	cmd.Env = append(append([]string{"EXACT_ROUNDS=" + rounds}, os.Environ()...), "PYTHONPATH="+dir)
	cmd.Env = append(cmd.Env, env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

package packs

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestRandomValues checks that nested values reach a task and come back with their types and values.
// EXACT_SEED and EXACT_ROUNDS choose other values.
func TestRandomValues(t *testing.T) {
	harness.SkipIfShort(t)
	python := libraries.Python()
	ps := harness.StartCluster(t, 3, "--python", python)
	client := filepath.Join(harness.Repository(t), "taskpacks/python/client")
	cmd := exec.CommandContext(t.Context(), python, "-B", "remote_exact.py")
	cmd.Dir = filepath.Join(client, "tests", "values")
	rounds := "300"
	if testing.Short() {
		rounds = "30"
	}
	cmd.Env = append([]string{"EXACT_ROUNDS=" + rounds}, os.Environ()...)
	cmd.Env = append(cmd.Env, "PYTHONPATH="+client, "PYTASKS_ADDR="+ps[2].URL)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

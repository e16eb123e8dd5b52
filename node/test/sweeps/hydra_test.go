package sweeps

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestHydra runs Hydra's tests for launchers, and one sweep of a real program.
func TestHydra(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--slots", "2", "--python", libraries.Python())
	pytest(t, nodes, "hydra_suites.py::TestLauncher", "hydra_sweeps.py::test_outputs")
}

// TestHydraPrograms runs Hydra's integration tests, and the rest of ours. Each starts a program.
func TestHydraPrograms(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--slots", "2", "--gpus", "1", "--python", libraries.Python())
	// The jobs of Hydra's tests have absolute paths in their code, so the node needs root or user namespaces.
	t.Run("theirs", func(t *testing.T) { pytest(t, nodes, "hydra_suites.py", "-k", "not TestLauncher") })
	t.Run("ours", func(t *testing.T) { pytest(t, nodes, "hydra_sweeps.py", "-k", "not test_outputs") })
	t.Run("wheel on the path", func(t *testing.T) {
		wheel := filepath.Join(t.TempDir(), "pytasks.whl")
		content := nodes[0].Request(http.StatusOK, http.MethodGet, "/simple/pytasks/pytasks.whl", "").Body
		if err := os.WriteFile(wheel, content, 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := python(t, nodes, "-m", "pytest", "-q", "hydra_sweeps.py", "-k", "test_outputs or test_other_launchers")
		cmd.Env = append(cmd.Env, "PYTHONPATH="+wheel+":"+filepath.Join(cmd.Dir, "site"))
		run(t, cmd)
	})
}

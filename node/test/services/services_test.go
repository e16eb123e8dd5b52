package services

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

func TestServices(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 1, "--python", libraries.Python())
	dir := t.TempDir() // in the repository, its pyproject.toml would make the files part of a project
	if err := os.CopyFS(dir, os.DirFS("testdata")); err != nil {
		t.Fatal(err)
	}
	run := func(t *testing.T, args ...string) {
		cmd := exec.CommandContext(t.Context(), libraries.Python(), append([]string{"-B"}, args...)...)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+ps[0].URL, "PYTASKS_BIN="+harness.Program(t),
			"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	}
	t.Run("application", func(t *testing.T) {
		harness.SkipIfShort(t)
		run(t, "application.py")
	})
	t.Run("frameworks", func(t *testing.T) {
		run(t, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "pytasks.testing.plugin", "frameworks.py")
	})
	t.Run("eager", func(t *testing.T) {
		ps[0].CLI("pack", "install", filepath.Join(dir, "lab"))
		ps.WaitPackReady("lab", 1)
		if testing.Short() {
			run(t, "differential.py", "short")
		} else {
			run(t, "differential.py")
		}
	})
}

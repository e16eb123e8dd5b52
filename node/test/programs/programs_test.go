package programs

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

// run runs tests in Python against a node of their own.
func run(t *testing.T, caller, worker string, args ...string) {
	t.Helper()
	runWith(t, nil, caller, worker, args...)
}

// runWith is run with more flags for the node.
func runWith(t *testing.T, flags []string, caller, worker string, args ...string) {
	t.Helper()
	shared := t.TempDir() // a disk that the programs and the tasks have in common
	if err := errors.Join(os.Chmod(shared, 0o755), os.Chmod(filepath.Dir(shared), 0o755)); err != nil {
		t.Fatal(err)
	}
	node := harness.StartCluster(t, 1, append(flags, "--python", worker, "--task-read", shared)...)[0]
	cmd := exec.CommandContext(t.Context(), caller, append([]string{"-B"}, args...)...)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+node.URL, "PYTASKS_BIN="+harness.Program(t), "SHARED_DISK="+shared,
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

func TestOptionsReachTasks(t *testing.T) {
	harness.NeedPython(t)
	run(t, "python3", "python3", "test_settings.py", "Inputs.test_options")
}

// TestPrograms compares the answers of the cluster with those of local calls. With PYTASKS_TEST_CALLER, the
// programs have another Python than the node.
func TestPrograms(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	for _, file := range []string{"test_settings.py", "test_calls.py", "test_projects.py", "test_folders.py"} {
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			run(t, libraries.Caller("python3"), "python3", file)
		})
	}
}

func TestMovedPaths(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	runWith(t, []string{"--isolation", "off"}, libraries.Python(), libraries.Python(), "test_moved_paths.py")
}

func TestHostsAndLibraries(t *testing.T) {
	harness.SkipIfShort(t)
	for _, file := range []string{"test_hosts.py", "test_inherited.py", "test_libraries.py", "test_mistakes.py", "test_state.py"} {
		t.Run(file, func(t *testing.T) {
			t.Parallel()
			run(t, libraries.Python(), libraries.Python(), file)
		})
	}
}

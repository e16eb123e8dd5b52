package celerycore

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

func TestMain(m *testing.M) { harness.Main(m) }

func python() string { return cmp.Or(os.Getenv("PYTASKS_TEST_PYTHON"), "/usr/bin/python3") }

// celeryFolder returns the folder that contains Celery, or skips the test.
func celeryFolder(t *testing.T) string {
	t.Helper()
	const find = "import importlib.util as u; print(u.find_spec('celery').origin)"
	out, err := exec.Command(python(), "-c", find).Output()
	if err != nil {
		t.Skipf("%s lacks celery", python())
	}
	return filepath.Dir(filepath.Dir(strings.TrimSpace(string(out))))
}

// runTests runs a file in testdata.
func runTests(t *testing.T, file string, env ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), python(), "-B", file)
	cmd.Dir = "testdata"
	client := filepath.Join(harness.Repository(t), "taskpacks/python/client")
	cmd.Env = append(append(os.Environ(), "PYTHONPATH="+client+":shop:lab"), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%s: %v\n%s", file, err, out)
	}
}

func TestWithoutCluster(t *testing.T) {
	t.Parallel()
	celeryFolder(t)
	runTests(t, "without_cluster.py", "PYTASKS_ADDR=http://"+ports.Free(t, 1)[0])
}

func TestWithCluster(t *testing.T) {
	t.Parallel()
	node := harness.StartCluster(t, 1, "--cpus", "2", "--python", python(), "--task-read", celeryFolder(t))[0]
	node.CLI("pack", "install", "testdata/shop")
	node.CLI("pack", "install", "testdata/lab")
	runTests(t, "with_cluster.py", "PYTASKS_ADDR="+node.URL, "PROGRAM="+node.Program)
}

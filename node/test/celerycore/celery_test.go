package celerycore

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/ports"
)

func TestMain(m *testing.M) { harness.Main(m) }

// celeryFolder returns the folder that contains Celery.
func celeryFolder(t *testing.T) string {
	t.Helper()
	const find = "import importlib.util as u; print(u.find_spec('celery').origin)"
	out, err := exec.Command(libraries.Python(), "-c", find).Output()
	if err != nil {
		t.Fatalf("%s lacks celery: %v", libraries.Python(), err)
	}
	return filepath.Dir(filepath.Dir(strings.TrimSpace(string(out))))
}

// runTests runs a file in testdata.
func runTests(t *testing.T, file string, env ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), libraries.Python(), "-B", file)
	cmd.Dir = "testdata"
	client := filepath.Join(harness.Repository(t), "taskpacks/python/client")
	cmd.Env = append(append(os.Environ(), "PYTHONPATH="+client+":shop:lab"), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%s: %v\n%s", file, err, out)
	}
}

func TestWithoutCluster(t *testing.T) {
	t.Parallel()
	runTests(t, "without_cluster.py", "PYTASKS_ADDR=http://"+ports.Free(t, 1)[0])
}

func TestWithCluster(t *testing.T) {
	t.Parallel()
	flags := []string{"--cpus", "2", "--python", libraries.Python(), "--task-read", celeryFolder(t)}
	node := harness.StartCluster(t, 1, flags...)[0]
	node.CLI("pack", "install", "testdata/shop")
	node.CLI("pack", "install", "testdata/lab")
	runTests(t, "with_cluster.py", "PYTASKS_ADDR="+node.URL, "PROGRAM="+node.Program)
}

package djangotasks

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

// TestBackend installs testdata/shop, and runs the test cases in its orders/tests.py against the node.
func TestBackend(t *testing.T) {
	harness.SkipIfShort(t)
	python := libraries.Python()
	const findDjango = "import django.tasks, os; print(os.path.dirname(django.__path__[0]))"
	libraries, err := exec.Command(python, "-c", findDjango).Output()
	if err != nil {
		t.Fatalf("%s lacks django.tasks: %v", python, err)
	}
	dir := filepath.Join(t.TempDir(), "shop")
	if err := os.CopyFS(dir, os.DirFS("testdata/shop")); err != nil {
		t.Fatal(err)
	}
	node := harness.StartCluster(t, 1, "--python", python, "--cpus", "1", "--label", "mail=yes",
		"--task-read", strings.TrimSpace(string(libraries)))[0]
	cli := func(args ...string) string { return node.CLI(append(args, "--addr", node.URL)...) }

	harness.CheckContains(t, cli("pack", "install", dir), "tasks with the priorities 10 and 20 start in the order")
	harness.CheckContains(t, cli("run", "shop.orders.tasks.add", "a=2", "b=40", "--wait"), "42")
	harness.CheckContains(t, cli("run", "shop.jobs.join", "separator=+", `parts=["a","b"]`, "--wait"), `"a+b"`)
	harness.CheckContains(t, cli("run", "shop.orders.tasks.native_query", "sql=select 6 * 7", "--wait"), "42")

	tests := exec.CommandContext(t.Context(), python, "-B", "manage.py", "test")
	tests.Dir = dir
	tests.Env = append(os.Environ(),
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"),
		"PYTASKS_ADDR="+node.URL, "UNUSED_ADDR=http://"+ports.Free(t, 1)[0],
		"PROGRAM="+harness.Program(t),
	)
	out, err := tests.CombinedOutput()
	if err != nil || strings.Contains(string(out), "Ran 0 tests") {
		t.Fatalf("manage.py test: %v\n%s", err, out)
	}
	t.Logf("%s", out)
}

package values

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

// install installs packs from testdata.
func install(ps harness.Cluster, packs ...string) {
	for _, pack := range packs {
		ps[0].CLI("pack", "install", filepath.Join("testdata", pack))
		ps.WaitPackReady(pack, len(ps))
	}
}

// run runs a program in testdata against the last node.
func run(t *testing.T, python string, ps harness.Cluster, file string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), python, "-B", file)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+ps[len(ps)-1].URL, "PYTASKS_BIN="+harness.Program(t),
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%s: %v", file, err)
	}
	t.Logf("%s", out)
}

// TestParameters calls tasks with the types of the standard library, from Python and with plain JSON.
func TestParameters(t *testing.T) {
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1)
	install(ps, "lab")
	run(t, "python3", ps, "parameters.py")
}

// TestThreeNodes passes results, the values of libraries and large values between nodes.
func TestThreeNodes(t *testing.T) {
	harness.SkipIfShort(t)
	python := libraries.Python()
	ps := harness.StartCluster(t, 3, "--python", python, "--max-args", "2MiB", "--max-result", "2MiB")
	install(ps, "lab", "project", "science")
	for _, file := range []string{"results.py", "libraries.py", "large.py", "changes.py", "aliases.py"} {
		run(t, python, ps, file)
	}
}

// TestEverydayValues sends what pandas, NumPy and SciPy return, in both directions. With PYTASKS_TEST_CALLER, the
// program has other versions of them than the node, and each value must be right or give a clear error.
func TestEverydayValues(t *testing.T) {
	harness.SkipIfShort(t)
	python := libraries.Python()
	ps := harness.StartCluster(t, 1, "--python", python, "--cpus", "1")
	run(t, libraries.Caller(python), ps, "everyday.py")
}

package values

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// debianPython has the modules of Debian's packages.
const debianPython = "/usr/bin/python3"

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
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%s: %v\n%s", file, err, out)
	}
}

func needLibraries(t *testing.T) {
	t.Helper()
	if exec.Command(debianPython, "-c", "import attr, numpy, pandas, pydantic").Run() != nil {
		t.Skipf("%s lacks attrs, numpy, pandas or pydantic", debianPython)
	}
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
	needLibraries(t)
	ps := harness.StartCluster(t, 3, "--python", debianPython, "--max-args", "2MiB", "--max-result", "2MiB")
	install(ps, "lab", "project", "science")
	for _, file := range []string{"results.py", "libraries.py", "large.py", "changes.py"} {
		run(t, debianPython, ps, file)
	}
}

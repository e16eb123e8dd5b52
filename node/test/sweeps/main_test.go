package sweeps

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

// python returns a command that uses these nodes, and the wheel that they offer. It starts in a copy of testdata.
func python(t *testing.T, nodes harness.Cluster, args ...string) *exec.Cmd {
	t.Helper()
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.URL)
	}
	cmd := exec.CommandContext(t.Context(), libraries.Python(), args...)
	cmd.Dir = filepath.Join(t.TempDir(), "project")
	if err := os.CopyFS(cmd.Dir, os.DirFS("testdata")); err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+strings.Join(addrs, ","), "PROGRAM="+harness.Program(t),
		"PYTHONPATH="+nodes[0].InstallClient()+":"+filepath.Join(cmd.Dir, "site"))
	return cmd
}

// pytest runs tests in testdata. None may be skipped.
func pytest(t *testing.T, nodes harness.Cluster, args ...string) {
	t.Helper()
	base := []string{"-m", "pytest", "-q", "-p", "no:cacheprovider", "--tb=short", "--basetemp", t.TempDir()}
	out := run(t, python(t, nodes, append(base, args...)...))
	if !strings.Contains(out, " passed") || strings.Contains(out, " skipped") {
		t.Errorf("some tests have not run:\n%s", out)
	}
}

func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
	return string(out)
}

package packs

import (
	"errors"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestPipInstall installs the Python client from a node into an empty virtual environment, calls a
// task, and installs the client again after the packs have changed.
func TestPipInstall(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	env := filepath.Join(t.TempDir(), "env")
	if out, err := exec.Command("python3", "-m", "venv", env).CombinedOutput(); err != nil {
		t.Skipf("this Python cannot make virtual environments: %s", harness.LastLines(string(out), 3))
	}
	ps := harness.StartCluster(t, 3)
	python := func(args ...string) string {
		t.Helper()
		cmd := exec.Command(filepath.Join(env, "bin", "python"), args...)
		cmd.Dir = t.TempDir()
		cmd.Env = append(os.Environ(), "PIP_CONFIG_FILE="+os.DevNull, "PIP_DISABLE_PIP_VERSION_CHECK=1", "PYTASKS_ADDR="+ps[1].URL)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("python %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	install := []string{"-m", "pip", "install", "--upgrade", "--index-url", ps[1].URL + "/simple", "pytasks"}
	harness.CheckContains(t, python(install...), "Successfully installed pytasks-")
	harness.CheckContains(t, python("-c", "from pytasks import cluster; print(cluster.test.main.add.remote(1, y=2))"), "3\n")

	ps[0].CLI("pack", "install", filepath.Join("..", "testdata", "packs", "classic"))
	index := ps[0].Request(http.StatusOK, http.MethodGet, "/simple/pytasks/", "").Body
	for _, p := range ps[1:] {
		if got := p.Request(http.StatusOK, http.MethodGet, "/simple/pytasks/", "").Body; string(got) != string(index) {
			t.Errorf("%s offers\n%s\nwant\n%s", p.Name, got, index)
		}
	}
	const showStubs = "import pytasks; print(open(pytasks.__path__[0] + '/_tasks.pyi').read())"
	harness.CheckContains(t, python(append(install, "--force-reinstall")...), "Successfully installed pytasks-")
	harness.CheckContains(t, python("-c", showStubs), "class Task_classic_main_hypot(", "def remote(self, x: float, y: float)")

	// The stubs command updates the stubs without installing the package again.
	ps[0].CLI("pack", "rm", "classic")
	harness.Eventually(t, 10*time.Second, "stubs without the removed pack", func() error {
		python("-m", "pytasks", "stubs")
		if text := python("-c", showStubs); strings.Contains(text, "classic") || !strings.Contains(text, "Task_test_main_add") {
			return errors.New("the stubs are\n" + text)
		}
		return nil
	})
}

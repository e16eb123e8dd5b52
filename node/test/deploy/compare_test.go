package deploy

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	"pytasks/node/test/harness"
)

// TestCompare runs the tests of the program behind make compare.
func TestCompare(t *testing.T) {
	harness.NeedPython(t)
	if runtime.GOOS != "linux" {
		t.Skip("make compare needs Linux")
	}
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "-m", "unittest", "discover", "tests")
	cmd.Dir = filepath.Join(harness.Repository(t), "deploy", "bench")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

package programs

import (
	"os/exec"
	"testing"

	"pytasks/node/test/harness"
)

func TestClassesThatLaterCellsChange(t *testing.T) {
	harness.SkipIfShort(t)
	if exec.Command(debianPython, "-c", "import IPython").Run() != nil {
		t.Skipf("%s lacks IPython", debianPython)
	}
	run(t, debianPython, debianPython, "test_patches.py")
}

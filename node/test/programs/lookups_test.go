package programs

import (
	"os/exec"
	"testing"

	"pytasks/node/test/harness"
)

func TestMissedVariablesAndFolders(t *testing.T) {
	harness.SkipIfShort(t)
	const modules = "cloudpickle, numpy, pandas, pydantic"
	if exec.Command(debianPython, "-c", "import "+modules).Run() != nil {
		t.Skipf("%s lacks one of the modules %s", debianPython, modules)
	}
	run(t, debianPython, debianPython, "test_lookups.py")
}

package programs

import (
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestTablesAndAdvice(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	run(t, libraries.Python(), libraries.Python(), "test_tables.py")
}

func TestPyTorch(t *testing.T) {
	harness.LeaveToTestAll(t)
	python := libraries.Program("pytorch", "python3")
	for _, class := range []string{"Values", "State"} {
		t.Run(class, func(t *testing.T) { run(t, python, python, "test_torch.py", class) })
	}
}

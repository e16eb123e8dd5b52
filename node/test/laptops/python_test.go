package laptops

import (
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/rig"
)

func TestPythonClientOnWindows(t *testing.T) {
	harness.SkipIfShort(t)
	laptop := rig.New(t, rig.Windows)
	laptop.Env = append(laptop.Env, "PYTASKS_CONTEXT=none")
	args := []string{laptop.Path(rig.Source("node/test/laptops/testdata/client_tests.py"))}
	if testing.Short() {
		args = append(args, "quick")
	}
	harness.CheckContains(t, laptop.Run("python", args...), "failed: []")
}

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
	// These tests close sockets that other threads use, so they are the ones that crash Wine.
	out, err := laptop.Try("python", args...)
	for tries := 1; err != nil && laptop.HasCrashed() && tries < 3; tries++ {
		out, err = laptop.Try("python", args...)
	}
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	harness.CheckContains(t, out, "failed: []")
}

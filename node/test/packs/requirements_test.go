package packs

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
)

// TestScriptPinsAnotherClient checks that the script runs, and that its author and the operator both
// learn that the pin has no effect.
func TestScriptPinsAnotherClient(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	p := harness.StartCluster(t, 1)[0]
	client, err := filepath.Abs("../../../taskpacks/python/client")
	if err != nil {
		t.Fatal(err)
	}
	for pin, argv := range map[string][]string{
		"pytasks==98":         {"python3", "-B", "-c", "import sim; print(sim.f.remote(1))"},
		"pytasks-cluster>=99": {p.Program, "run", "--wait", "sim.py::f", "x=1"},
	} {
		cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
		cmd.Dir = t.TempDir()
		cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+p.URL, "PYTHONPATH="+client)
		writeScript(t, cmd.Dir, "ran", "# /// script", "# dependencies = ['"+pin+"']", "# ///")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", argv[0], err, out)
		}
		harness.CheckContains(t, string(out), "ran1", "sim.py asks for "+pin+", but")
		harness.CheckContains(t, p.Log(), "sim.py asks for "+pin)
	}
}

package programs

import (
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestDebug uses pdb through `pytasks task debug`.
func TestDebug(t *testing.T) {
	harness.NeedPython(t)
	run(t, "python3", "python3", "test_debug.py", "Frames", "Others")
}

func TestDebugKindsOfTasks(t *testing.T) {
	harness.LeaveToTestAll(t)
	harness.NeedPython(t)
	run(t, libraries.Python(), libraries.Python(), "test_debug.py", "Kinds")
}

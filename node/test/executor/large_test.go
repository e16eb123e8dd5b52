package executor

import (
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestManyLargeValues: programs finish although their arguments exceed the quota for uploads, and their results
// what the cluster keeps.
func TestManyLargeValues(t *testing.T) {
	harness.SkipIfShort(t)
	nodes := harness.StartCluster(t, 3, "--python", libraries.Python(), "--cpus", "1",
		"--max-user-upload-bytes", "8MiB", "--max-finished-file-bytes", "48MiB")
	run(t, program(t, libraries.Python(), nodes, "large_values.py"))
}

// TestDroppedValueIsSentAgain: a program goes on using a value whose upload has ended to make room, and whose
// tasks are gone.
func TestDroppedValueIsSentAgain(t *testing.T) {
	harness.SkipIfShort(t)
	nodes := harness.StartCluster(t, 1, "--python", libraries.Python(),
		"--max-user-upload-bytes", "8MiB", "--max-finished-file-bytes", "8MiB")
	run(t, program(t, libraries.Python(), nodes, "dropped_value.py"))
}

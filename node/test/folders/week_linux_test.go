package folders

import (
	"testing"

	"pytasks/node/test/harness"
)

// TestWeek takes about ten seconds for each seed. For a long search, pass -folders.seeds.
func TestWeek(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	c, callerDisk := user.orChosen(t).newCluster(t, 1, "--cpus", "4"), t.TempDir()
	mountSmallDisk(t, callerDisk, 64)
	c.run(t, []string{"SMALL_DISK=" + callerDisk}, "week.py")
}

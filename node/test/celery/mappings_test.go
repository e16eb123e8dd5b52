package celery

import (
	"testing"

	"pytasks/node/test/harness"
)

func TestSettingsBecomeOptions(t *testing.T) {
	t.Parallel()
	run(t, pythonCommand(t, "testdata", nil, "mappings.py"))
}

// TestOptionsControlAndBeat runs the tests in testdata/office/with_cluster.py.
func TestOptionsControlAndBeat(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	flags := append(pythonFlags(t, "celery"), "--cpus", "2", "--label", "scanner=yes")
	node := harness.StartCluster(t, 1, flags...)[0]
	dir := copyProject(t, "office")
	harness.CheckContains(t, node.CLI("pack", "install", dir), "does not run the periodic task 'often'")
	run(t, pythonCommand(t, dir, []string{"PYTASKS_ADDR=" + node.URL, "PROGRAM=" + node.Program}, "with_cluster.py"))
}

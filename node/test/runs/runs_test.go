package runs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

// check runs tests of testdata/check.py against some nodes.
func check(t *testing.T, nodes harness.Cluster, env []string, tests ...string) {
	t.Helper()
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.URL)
	}
	cmd := exec.CommandContext(t.Context(), libraries.Python(), append([]string{"-B", "check.py", "-v"}, tests...)...)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+strings.Join(addrs, ","), "PROGRAM="+harness.Program(t),
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	cmd.Env = append(cmd.Env, env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
}

// start returns a cluster whose nodes have the libraries.
func start(t *testing.T, size int) harness.Cluster {
	t.Helper()
	return harness.StartCluster(t, size, "--cpus", fmt.Sprint(max(2, 4/size)), "--python", libraries.Python())
}

func TestRuns(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	nodes := start(t, 1)
	for _, class := range []string{"Counts", "Cancel", "Resume", "Edits", "RandomEdits", "Ahead", "Display"} {
		t.Run(class, func(t *testing.T) {
			t.Parallel()
			check(t, nodes, nil, class)
		})
	}
}

// TestFilesOnTheNodes: a result depends on what its worker has read on a shared disk, or anywhere without a sandbox.
func TestFilesOnTheNodes(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	disk := t.TempDir()
	if err := errors.Join(os.Chmod(disk, 0o755), os.Chmod(filepath.Dir(disk), 0o755)); err != nil {
		t.Fatal(err)
	}
	flags, env := []string{"--cpus", "2", "--python", libraries.Python()}, []string{"SHARED_DISK=" + disk}
	check(t, harness.StartCluster(t, 3, append(flags, "--task-write", disk)...), env, "Disks")
	check(t, harness.StartCluster(t, 1, append(flags, "--isolation", "off")...), env,
		"Disks.test_cache", "Disks.test_each_reader", "Disks.test_kept_worker_loads_again")
}

func TestRunsWithLibraries(t *testing.T) {
	harness.LeaveToTestAll(t)
	check(t, start(t, 3), nil, "Libraries", "EditsWithLibraries", "EachWay", "Bottlenecks")
}

func TestEachWayGoesOnWithoutItsProgram(t *testing.T) {
	harness.LeaveToTestAll(t)
	check(t, start(t, 1), nil, "EachWayAhead")
}

func TestRunOfKilledProgram(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	check(t, start(t, 1), nil, "Gone")
}

func TestResumeAcrossKilledLeader(t *testing.T) {
	harness.LeaveToTestAll(t)
	nodes := start(t, 3)
	nodes.WaitVoters(3)
	leader := nodes.Leader()
	check(t, append(harness.Cluster{leader}, nodes.Without(leader)...), []string{fmt.Sprint("LEADER=", leader.Cmd.Process.Pid)}, "Failover")
}

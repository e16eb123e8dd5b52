package runs

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// check runs tests of testdata/check.py against some nodes.
func check(t *testing.T, nodes harness.Cluster, env []string, tests ...string) {
	t.Helper()
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.URL)
	}
	cmd := exec.CommandContext(t.Context(), python(), append([]string{"-B", "check.py", "-v"}, tests...)...)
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

// python returns the Python that has the libraries, by default Debian's.
func python() string { return cmp.Or(os.Getenv("PYTASKS_TEST_PYTHON"), "/usr/bin/python3") }

// start returns a cluster whose nodes have the libraries.
func start(t *testing.T, size int, modules string) harness.Cluster {
	t.Helper()
	if exec.Command(python(), "-c", "import "+modules).Run() != nil {
		t.Skipf("%s lacks one of the modules %s", python(), modules)
	}
	return harness.StartCluster(t, size, "--cpus", fmt.Sprint(max(2, 4/size)), "--python", python())
}

func TestRuns(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	nodes := start(t, 1, "joblib, tqdm")
	for _, class := range []string{"Counts", "Cancel", "Resume", "Display"} {
		t.Run(class, func(t *testing.T) {
			t.Parallel()
			check(t, nodes, nil, class)
		})
	}
}

func TestRunsWithLibraries(t *testing.T) {
	harness.Nightly(t)
	check(t, start(t, 3, "celery, sklearn, nbclient, ipykernel"), nil, "Libraries", "EachWay", "Bottlenecks")
}

func TestResumeAcrossKilledLeader(t *testing.T) {
	harness.Nightly(t)
	nodes := start(t, 3, "json")
	nodes.WaitVoters(3)
	leader := nodes.Leader()
	check(t, append(harness.Cluster{leader}, nodes.Without(leader)...), []string{fmt.Sprint("LEADER=", leader.Cmd.Process.Pid)}, "Failover")
}

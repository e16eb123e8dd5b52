package futures

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/config"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

func start(t *testing.T, size int) harness.Cluster {
	t.Helper()
	nodes := harness.StartCluster(t, size, "--cpus", fmt.Sprint(max(1, 2/size)), "--python", libraries.Python())
	token := nodes[0].Login(config.FirstUser, nodes.AdminPassword())
	for _, p := range nodes {
		p.Token = token
	}
	return nodes
}

// program returns the command that runs a program of testdata against some nodes.
func program(t *testing.T, nodes harness.Cluster, args ...string) *exec.Cmd {
	var addrs []string
	for _, p := range nodes {
		addrs = append(addrs, p.URL)
	}
	cmd := exec.CommandContext(t.Context(), libraries.Python(), append([]string{"-B"}, args...)...)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+strings.Join(addrs, ","), "PYTASKS_TOKEN="+nodes[0].Token,
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	return cmd
}

func TestFutures(t *testing.T) {
	harness.SkipIfShort(t)
	if out, err := program(t, start(t, 1), "check.py", "-v").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// TestGraphAcrossKilledNodes kills the leader during a graph of 10,000 tasks, and later a node with intermediate values.
// The program compares its result with the local one. Each loss may repeat a tenth of the graph.
func TestGraphAcrossKilledNodes(t *testing.T) {
	harness.LeaveToTestAll(t)
	for _, way := range []string{"futures", "dask"} {
		t.Run(way, func(t *testing.T) {
			nodes := start(t, 3)
			nodes.WaitVoters(3)
			var out strings.Builder
			cmd := program(t, nodes, "stencil.py", way)
			cmd.Stdout, cmd.Stderr = &out, &out
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			awaitCalls(t, nodes, 2500)
			leader := nodes.Leader()
			leader.Kill()
			awaitCalls(t, nodes, 4000)
			leader.Start()
			leader.WaitReady()
			first := awaitCalls(t, nodes, 6500).Subtasks.Done
			holder := nodes.Without(nodes.Leader(), leader)[0]
			harness.Eventually(t, time.Minute, "values on "+holder.Name, func() error {
				if held, err := os.ReadDir(filepath.Join(holder.DataDir(), "values")); len(held) == 0 {
					return fmt.Errorf("it has none: %v", err)
				}
				return nil
			})
			holder.Kill()
			if err := cmd.Wait(); err != nil {
				t.Fatalf("%v\n%s", err, &out)
			}
			second := awaitCalls(t, nodes, 10_000).Subtasks.Done - first
			if t.Logf("%s%d and %d values were computed again", &out, first, second); first+second == 0 {
				t.Error("no value was lost, so the test proves nothing")
			}
			if max(first, second) > 1000 {
				t.Error("want at most 1,000 for each lost node")
			}
		})
	}
}

// awaitCalls returns the run of stencil.py once so many of its calls are done. It fails only if the run stands still.
func awaitCalls(t *testing.T, nodes harness.Cluster, done int64) (run wire.Run) {
	t.Helper()
	for int64(run.Calls.Done) < done {
		next := run.Calls.Done + run.Subtasks.Done + 500
		harness.Eventually(t, 2*time.Minute, fmt.Sprint("progress towards ", done, " calls"), func() error {
			err := nodes.Running()[0].GetJSON("/runs/stencil", &run)
			if err == nil && int64(run.Calls.Done) < done && run.Calls.Done+run.Subtasks.Done < next {
				err = fmt.Errorf("got %+v, and computed again %+v", run.Calls, run.Subtasks)
			}
			return err
		})
	}
	return run
}

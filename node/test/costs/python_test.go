package costs

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/test/harness"
)

// TestCostInRunner holds what a Python worker does for one short call:
//
//	functions  calls of Python functions of the runner and the client
//	os         their calls of the built-in functions of the module os, which are system calls
//	frames     messages from and to the node
//	modules    of the runner and the client, which a template and its fork import for the first call
func TestCostInRunner(t *testing.T) {
	checkCounts(t, "testdata/runner", map[string]map[string]int{
		"@task":    {"functions": 56, "os": 13, "frames": 2, "modules": 65},
		"Executor": {"functions": 132, "os": 6, "frames": 2, "modules": 82},
	})
}

// TestCostInClient holds what a Python program does for one short call:
//
//	submit  calls of the client's functions in submit, while earlier calls wait
//	call    the same in all threads, from submit to the result of a single call
//	bytes   of memory that a waiting call takes
func TestCostInClient(t *testing.T) {
	checkCounts(t, "testdata/client", map[string]map[string]int{
		"@task":    {"submit": 73, "call": 220, "bytes": 1300},
		"Executor": {"submit": 115, "call": 410, "bytes": 1500},
	})
}

// checkCounts runs calls.py in a folder. That prints its counts by their names, for each way to make a call.
func checkCounts(t *testing.T, folder string, want map[string]map[string]int) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	node := harness.StartCluster(t, 1, "--cpus", "1")[0]
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "calls.py")
	cmd.Dir, cmd.Stderr = folder, t.Output()
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+node.URL,
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	out, err := cmd.Output()
	var got map[string]map[string]int
	if err != nil || json.Unmarshal(out, &got) != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Log(got)
	for way, budgets := range want {
		for name, budget := range budgets {
			if n := got[way][name]; n <= 0 || n > budget {
				t.Errorf("%s: got %d for %s, want 1 to %d", way, n, name, budget)
			}
		}
	}
}

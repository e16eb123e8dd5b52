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
//	modules    of the runner and the client, which a new worker imports for its first call
func TestCostInRunner(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	node := harness.StartCluster(t, 1, "--cpus", "1")[0]
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "calls.py")
	cmd.Dir, cmd.Stderr = "testdata/runner", t.Output()
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+node.URL,
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	out, err := cmd.Output()
	var got map[string]map[string]int
	if err != nil || json.Unmarshal(out, &got) != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Log(got)
	for way, budgets := range map[string]map[string]int{
		"@task":    {"functions": 53, "os": 12, "frames": 2, "modules": 47},
		"Executor": {"functions": 150, "os": 9, "frames": 2, "modules": 64},
	} {
		for name, budget := range budgets {
			if n := got[way][name]; n <= 0 || n > budget {
				t.Errorf("%s: got %d for %s, want 1 to %d", way, n, name, budget)
			}
		}
	}
}

package tasks

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// fibPack has a task that calls itself twice and waits for both results.
const fibPack = `
import json, os, time, urllib.request
from pytasks import task
from pytasks._base import runtime as _runtime

def send(method, path, body=None):
    headers = {"Content-Type": "application/json"}
    if "PYTASKS_TOKEN" in os.environ:
        headers["Authorization"] = "Bearer " + os.environ["PYTASKS_TOKEN"]
    data = None if body is None else json.dumps(body).encode()
    while True:
        try:
            request = urllib.request.Request(os.environ["PYTASKS_ADDR"] + path, data, headers, method=method)
            with urllib.request.urlopen(request) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as err:
            if err.code != 503:  # there is no leader at the moment
                raise
            time.sleep(0.1)

@task
def fib(n: int) -> int:
    if n < 2:
        return n
    ids = [send("POST", "/task", {"type": "fib.main.fib", "args": {"n": n - i}})["id"] for i in (1, 2)]
    total = 0
    for id in ids:
        with _runtime.waiting():
            found = {}
            while found.get("status") not in ("SUCCESS", "FAILURE"):
                found = send("GET", "/task/%s?wait=30s" % id)
        total += found["result"]
    return total
`

// TestWaitingTasks runs a tree of tasks with more levels than the cluster has CPUs. Each task waits for
// those below it. The test then runs the tree again, and kills a node while tasks wait on it.
func TestWaitingTasks(t *testing.T) {
	harness.LeaveToTestAll(t)
	harness.NeedPython(t)
	n, want := 12, "144"
	dir := filepath.Join(t.TempDir(), "fib")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "main.py"), []byte(fibPack), 0o644); err != nil {
		t.Fatal(err)
	}
	ps := harness.StartCluster(t, 3, "--cpus", "1")
	ps[0].CLI("pack", "install", dir)
	ps.WaitPackReady("fib", 3)
	body := fmt.Sprintf(`{"type":"fib.main.fib","args":{"n":%d}}`, n)

	id := ps[0].Submit(body)
	if task := ps[0].WaitSucceeded(id, 5*time.Minute); string(task.Result) != want {
		t.Errorf("fib(%d) = %s, want %s", n, task.Result, want)
	}

	id = ps[0].Submit(body)
	lost := ps.Without(ps.Leader())[0]
	harness.Eventually(t, time.Minute, "tasks wait on the node", func() error {
		if m := ps.Members()[lost.Name]; m.Running < 2 { // it has one CPU
			return fmt.Errorf("%d tasks run there", m.Running)
		}
		return nil
	})
	lost.Kill()
	if task := ps.Without(lost)[0].WaitSucceeded(id, 5*time.Minute); string(task.Result) != want {
		t.Errorf("without a node, fib(%d) = %s, want %s", n, task.Result, want)
	}
}

// TestWaitingProgram runs programs that start other tasks with `pytasks run --wait`, on a node with only
// one CPU.
func TestWaitingProgram(t *testing.T) {
	p := harness.NewProcess(t, "n1", "--cpus", "1", "--task-read", harness.Program(t))
	p.Start()
	p.WaitReady()
	dir := t.TempDir()
	script := `if [ {depth} = 0 ]; then echo 0; else below=$(` + p.Program + ` run nest.main.down depth=$(({depth} - 1)) --wait)
		echo $((below + 1)); fi`
	pack, err := json.Marshal(map[string]any{"name": "nest", "version": "1.0", "kind": "command", "tasks": map[string]any{"down": map[string]any{
		"argv": []string{"sh", "-c", script}, "input": "argv", "params": []map[string]string{{"name": "depth", "type": "int"}},
	}}})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "package.json"), pack, 0o600); err != nil {
		t.Fatal(err)
	}
	p.CLI("pack", "install", dir)
	if got := p.CLI("run", "nest.main.down", "depth=3", "--wait", "--timeout", "1m"); got != "3\n" {
		t.Errorf("got %q, want 3", got)
	}
}

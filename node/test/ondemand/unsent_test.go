package ondemand

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

// start runs a Python program until it ends, or the test does.
func start(t *testing.T, p *harness.Process, source string, args ...string) (cmd *exec.Cmd, out *bytes.Buffer) {
	t.Helper()
	harness.NeedPython(t)
	cmd, out = exec.CommandContext(t.Context(), "python3", append([]string{"-B", "naps.py"}, args...)...), new(bytes.Buffer)
	cmd.Dir, cmd.Stdout, cmd.Stderr = harness.WriteFolder(t, "naps", "naps.py", source), out, out
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+p.URL,
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return cmd, out
}

// TestFleetSeesUnsentCalls: a program that has sent a few calls orders machines for all, and uses a node that comes.
func TestFleetSeesUnsentCalls(t *testing.T) {
	harness.SkipIfShort(t)
	const program = `
import sys, time, pytasks

def nap(seconds):
    time.sleep(seconds)

if __name__ == "__main__":
    list(getattr(pytasks.Pool(where={"way": sys.argv[1]}), sys.argv[1])(nap, [3600] * 100))
`
	ways, dir := []string{"map", "imap"}, t.TempDir()
	var fleets []string
	for _, way := range ways {
		fleets = append(fleets, fmt.Sprintf(`{"name":%q,"command":"echo one >> %s/%[1]s","max":20,"cpus":32,"labels":["way=%[1]s"]}`,
			way, dir))
	}
	ps := harness.StartCluster(t, 1, "--fleets", "["+strings.Join(fleets, ",")+"]")
	for _, way := range ways {
		start(t, ps[0], program, way)
	}
	for _, way := range ways {
		harness.Eventually(t, time.Minute, "the orders for "+way, func() error {
			if text, _ := os.ReadFile(filepath.Join(dir, way)); bytes.Count(text, []byte("one")) != 4 {
				return fmt.Errorf("got %q, want four machines of 32 CPUs for 100 calls", text)
			}
			return nil
		})
		ps.StartTemporary(way, "--cpus", "5", "--label", "way="+way)
	}
	harness.Eventually(t, time.Minute, "the windows open", func() error {
		var runs wire.RunList
		if err := ps[0].GetJSON("/runs", &runs); err != nil {
			return err
		}
		want := wire.RunCounts{Total: 100, Running: 5, Waiting: 95, Unsent: 90}
		if len(runs.Items) != 2 || runs.Items[0].Calls != want || runs.Items[1].Calls != want {
			return fmt.Errorf("got %+v, want two runs with %+v", runs.Items, want)
		}
		return nil
	})
}

// TestScriptIsPreparedForTasks: a new or restarted node prepares a script when a task needs it, and not before.
func TestScriptIsPreparedForTasks(t *testing.T) {
	harness.SkipIfShort(t)
	const program = `
import sys, pytasks

@pytasks.task
def nothing():
    pass

if __name__ == "__main__":
    nothing.options(where={"at": sys.argv[1]}).remote()
`
	ps := harness.StartCluster(t, 1, "--label", "at=old")
	run := func(at string) {
		t.Helper()
		if cmd, out := start(t, ps[0], program, at); cmd.Wait() != nil {
			t.Fatalf("the call at %s has failed: %s", at, out)
		}
	}
	wantNodes := func(want int) {
		t.Helper()
		var pack wire.Pack
		if err := ps[0].GetJSON("/packs/naps", &pack); err != nil || len(pack.Nodes) != want {
			t.Errorf("the script is on %+v (%v), want %d nodes", pack.Nodes, err, want)
		}
	}
	run("old")
	added := ps.StartTemporary("new", "--label", "at=new")
	added.WaitReady()
	ps.RunAll([]string{harness.SleepTask(0, `"where":{"at":"new"}`)}, 1)
	run("old")
	wantNodes(1)
	run("new")
	wantNodes(2)
	ps[0].Stop()
	ps[0].Start()
	ps[0].WaitReady()
	run("old")
}

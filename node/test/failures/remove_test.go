package failures

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// TestLargeArgumentsAfterRemove: a node has just fetched the log, but not yet the large arguments of
// the tasks in it. Then one of the two nodes that have them is lost and removed, and the other is lost,
// too. The arguments must be on the disk that remains, like the tasks. So must the folder
// of a waiting program, which then runs in a cluster that is restored from a snapshot.
func TestLargeArgumentsAfterRemove(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	late := ps.Without(ps.Leader())[0]
	others := ps.Without(late)
	late.Kill()
	args := make([]string, 50)
	var bodies []string
	for i := range args {
		args[i] = harness.EchoArgs(uint64(i), 200<<10)
		bodies = append(bodies, fmt.Sprintf(`{"type":"test.main.echo","args":%s,"delay":3600}`, args[i]))
	}
	ids := others.SubmitAll(bodies, 4)
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Chdir(t.TempDir())
	if err := os.WriteFile("data", []byte("from the folder"), 0o644); err != nil {
		t.Fatal(err)
	}
	others[0].CLI("submit", "-d", "--run", "waiting", "--where", "kind=restored", "--environment", "nodes", "cat data")

	lost := others.Without(others.Leader())[0]
	last := others.Without(lost)[0]
	lost.Kill() // no majority is left until the late node is back
	late.Start()
	harness.Eventually(t, time.Minute, "remove "+lost.Name, func() error {
		_, err := last.TryCLI("node", "rm", lost.Name)
		return err
	})
	last.Kill()
	late.Kill()

	harness.Pytasks(t, 0, "cluster", "recover", "--data-dir", late.DataDir(), "--yes")
	late.Start()
	late.WaitReady()
	missing := 0
	for i, id := range ids {
		var task client.Task
		if err := late.GetJSON("/task/"+id, &task); err != nil || string(task.Args) != args[i] {
			missing++
			t.Logf("%s: %d bytes of arguments, %v", id, len(task.Args), err)
		}
	}
	if missing > 0 {
		t.Errorf("the arguments of %d of %d tasks are lost", missing, len(ids))
	}

	snapshot, restored := filepath.Join(t.TempDir(), "snapshot"), harness.NewProcess(t, "restored", "--label", "kind=restored")
	late.CLI("snapshot", "save", snapshot)
	late.Kill()
	harness.Pytasks(t, 0, "snapshot", "restore", snapshot, "--data-dir", restored.DataDir())
	restored.Start()
	restored.WaitReady()
	harness.CheckContains(t, restored.CLI("runs", "attach", "waiting"), "from the folder")
}

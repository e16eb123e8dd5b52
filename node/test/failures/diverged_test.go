package failures

import (
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestLostLogEntries takes the steps in docs/operate/troubleshooting.md: a task is only on a node that was down
// while the disk of another went back.
func TestLostLogEntries(t *testing.T) {
	harness.SkipIfShort(t)
	const add = `{"type":"test.main.add","args":{"x":1,"y":2}}`
	copyData := func(from, to *harness.Process) {
		if err := os.RemoveAll(to.DataDir()); err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command("cp", "-a", from.DataDir(), to.DataDir()).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	// runOn starts nodes, and runs a task there.
	runOn := func(ps ...*harness.Process) string {
		harness.StartAll(ps...)
		harness.Cluster(ps).WaitReady()
		id := ps[0].Submit(add)
		ps[0].WaitSucceeded(id, time.Minute)
		return id
	}
	ps := harness.StartCluster(t, 3)
	a, b, c, rescue := ps[0], ps[1], ps[2], harness.NewProcess(t, "rescue")
	for _, p := range ps {
		p.Kill()
	}
	copyData(b, rescue)
	lost := runOn(a, b)
	a.Stop()
	b.Kill()
	copyData(rescue, b)
	runOn(b, c)
	for range 2 { // with a higher term than theirs, a could be elected, and then b and c would stop
		b.Kill()
		c.Kill()
		runOn(b, c)
	}
	b.Request(http.StatusNotFound, "GET", "/task/"+lost, "")

	a.Start()
	if code := a.WaitExit(time.Minute); code != 1 {
		t.Errorf("the node with the entries exited with %d, want 1", code)
	}
	harness.CheckContains(t, a.Log(), "the other nodes have lost log entries", "pytasks cluster recover")
	copyData(a, rescue)
	harness.Pytasks(t, 0, "cluster", "recover", "--data-dir", rescue.DataDir(), "--yes")
	rescue.Start()
	rescue.WaitReady()
	rescue.WaitSucceeded(lost, time.Minute)
	harness.CheckContains(t, rescue.CLI("task", "ls", "--json"), lost)

	if err := os.RemoveAll(a.DataDir()); err != nil {
		t.Fatal(err)
	}
	runOn(a)
}

package failures

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// TestRecover loses two of three nodes for good, and makes a new cluster of the third. The new
// cluster has everything that was acknowledged and runs the lost nodes' tasks again. New nodes can
// join it, but a node of the old cluster cannot.
func TestRecover(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	survivor, lost := ps[0], ps[1:]
	ids := ps.SubmitAll(harness.Repeat(`{"type":"test.main.add","args":{"x":1,"y":2}}`, 50), 3)
	ps.WaitAllSucceeded(ids)
	args := harness.EchoArgs(1, 200<<10)
	large := ps[1].SubmitEcho(args)
	survivor.WaitBlob(args, 30*time.Second)
	ps.CheckEcho(large, args)
	running := ps.SubmitAll(harness.Repeat(harness.SleepTask(10*time.Minute, `"timeout":900`), 6), 3)
	var lostTasks []string // tasks that run on the nodes which will be lost
	for _, id := range running {
		harness.Eventually(t, 30*time.Second, "the survivor knows which node runs the task", func() error {
			var task client.Task
			if err := survivor.GetJSON("/task/"+id+"?consistency=stale", &task); err != nil {
				return err
			}
			if task.Status != "STARTED" {
				return errors.New(task.Status)
			}
			if task.Node != survivor.Name {
				lostTasks = append(lostTasks, id)
			}
			return nil
		})
	}
	if len(lostTasks) == 0 {
		t.Fatal("none of 6 tasks runs on the nodes that will be lost, want 4")
	}
	former := ps.ID()
	if out := harness.Pytasks(t, 1, "cluster", "recover", "--data-dir", survivor.DataDir(),
		"--yes"); !strings.Contains(out, "is in use by another process") {
		t.Errorf("recovering a running node: got %s", out)
	}
	for _, p := range ps {
		p.Kill()
	}

	out := harness.Pytasks(t, 0, "cluster", "recover", "--data-dir", survivor.DataDir())
	harness.CheckContains(t, out, former, "last entry  index ", "this node", "n2 ("+lost[0].ClusterAddr+")",
		"n3 ("+lost[1].ClusterAddr+")",
		"Do this only if you have permanently lost 2 of the 3 voting nodes", "Nothing was changed. To recover, pass --yes.")
	var found struct {
		Cluster   string
		Recovered bool
		Last      uint64 `json:"last_index"`
		Voters    []struct{ Name string }
	}
	if err := json.Unmarshal([]byte(harness.Pytasks(t, 0, "cluster", "recover", "--data-dir", survivor.DataDir(),
		"--json")), &found); err != nil ||
		found.Cluster != former || found.Recovered || len(found.Voters) != 3 || found.Last < 50 {
		t.Errorf("the JSON output is %+v, %v", found, err)
	}
	harness.CheckContains(t, harness.Pytasks(t, 0, "cluster", "recover", "--data-dir", survivor.DataDir(), "--yes"),
		"is now the only node of the new cluster", "--join")

	survivor.Start() // with the same flags as before
	survivor.WaitReady()
	if id := (harness.Cluster{survivor}).ID(); id == former {
		t.Errorf("the cluster still has the id %s", id)
	}
	back := lost[0]
	back.Start()
	if code := back.WaitExit(time.Minute); code != 1 ||
		!strings.Contains(back.Log(), "restart the nodes of the other with empty data directories") {
		t.Errorf("a node of the old cluster exited with %d, want 1 and a message that says what to do", code)
	}
	now := harness.Cluster{survivor}
	for _, name := range []string{"n4", "n5"} {
		p := harness.NewProcess(t, name, append(harness.Cluster{survivor}.JoinFlags(), "--cpus", "4")...)
		p.Start()
		now = append(now, p)
	}
	now.WaitReady()
	now.WaitVoters(3)
	for _, id := range ids {
		if task := now[1].WaitSucceeded(id, 30*time.Second); string(task.Result) != "3" {
			t.Errorf("a task that had finished is now %s", task.Raw)
		}
	}
	now.CheckEcho(large, args)
	for _, id := range lostTasks {
		harness.Eventually(t, time.Minute, "the task of a lost node runs again", func() error {
			task, err := now[2].Task(id)
			if err == nil && (task.Status != "STARTED" || task.Node == "n2" || task.Node == "n3" ||
				len(task.Attempts) != 1 || task.Attempts[0].Reason != "worker_lost") {
				err = fmt.Errorf("it is %s on %s after the attempts %+v", task.Status, task.Node, task.Attempts)
			}
			return err
		})
	}
	for _, name := range []string{"n2", "n3"} { // otherwise a change of the secret would wait for them
		now[1].CLI("node", "rm", name)
	}
	for _, id := range running {
		now[0].CLI("task", "cancel", id)
	}
	now[2].CheckResult("test.main.add", `{"x":20,"y":22}`, "42")
}

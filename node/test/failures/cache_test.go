package failures

import (
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// TestCacheAfterLeaderLost kills the leader while one task runs and equal tasks wait for its result. All
// of them must get the result, and so must an equal task that is submitted later.
func TestCacheAfterLeaderLost(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	body := harness.SleepTask(3*time.Second, `"cache":true`)
	ids := []string{ps[0].Submit(body)}
	ps[0].WaitStarted(ids[0])
	for _, p := range ps {
		ids = append(ids, p.Submit(body), p.Submit(body))
	}
	ps[1].Request(200, "POST", "/task/"+ids[3]+"/cancel", "") // the others must still get the result
	victim := ps.Leader()
	victim.Kill()
	node := ps.Without(victim)[0]
	ran := 0
	check := func(task *client.Task) {
		if task.Status != "SUCCESS" {
			t.Errorf("task %s is %s (%s), want SUCCESS", task.ID, task.Status, task.Reason)
		}
		if !task.Cached {
			ran++
		}
	}
	for i, id := range ids {
		if i != 3 {
			check(node.WaitFinished(id, 30*time.Second))
		}
	}
	later := node.Submit(body)
	if task, err := node.Task(later); err != nil || task.Status != "SUCCESS" {
		t.Errorf("a later equal task is %+v, %v; want SUCCESS at once", task, err)
	} else {
		check(task)
	}
	if ran != 1 {
		t.Errorf("%d equal tasks ran, want 1", ran)
	}
}

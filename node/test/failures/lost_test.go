package failures

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// requeueLimit is how soon after kill -9 of a node its tasks must run on other nodes. That usually
// takes a second or two. If the leader only noticed that the node's lease has expired, it would take 15.
const requeueLimit = 10 * time.Second

// roles returns the roles of the nodes that the tests kill or stop. Without a leader the cluster has
// more to do, so -short tests only that.
func roles() []string {
	if testing.Short() {
		return []string{"leader"}
	}
	return []string{"follower", "leader"}
}

// TestNodeLost kills a node, either a follower or the leader. Its tasks must run on other nodes
// within 10 s, and their records must show the lost attempt.
func TestNodeLost(t *testing.T) {
	for _, role := range roles() {
		t.Run(role, func(t *testing.T) {
			ps := harness.StartCluster(t, 3, "--cpus", "4")
			ps.WaitAllRunTasks()
			victim := ps.Leader()
			if role == "follower" {
				victim = ps.Without(victim)[0]
			}
			ids := ps.SubmitAll(harness.Repeat(harness.SleepTask(time.Hour), 6), 6) // none ends before the kill
			var lost, others []string
			for _, id := range ids {
				if task := ps[0].WaitStarted(id); task.Node == victim.Name {
					lost = append(lost, id)
				} else {
					others = append(others, id)
				}
			}
			if len(lost) == 0 {
				t.Fatalf("%s runs none of 6 tasks, want two of them", victim.Name)
			}
			victim.Kill()
			killed := time.Now()
			rest := ps.Without(victim)
			for _, id := range lost {
				var task *client.Task
				harness.Eventually(t, requeueLimit-time.Since(killed), "task "+id+" runs elsewhere", func() error {
					var err error
					task, err = rest[0].Task(id)
					if err == nil && (task.Status != "STARTED" || task.Node == victim.Name) {
						err = fmt.Errorf("it is %s on %s", task.Status, task.Node)
					}
					return err
				})
				// Attempts that never started count in task.Attempt, but are not in task.Attempts.
				if len(task.Attempts) != 1 {
					t.Fatalf("task %s runs after the attempts %+v, want one", id, task.Attempts)
				}
				if past := task.Attempts[0]; past.Node != victim.Name || past.Reason != "worker_lost" ||
					past.Attempt >= task.Attempt || past.StartedAt == "" || past.EndedAt == "" {
					t.Errorf("task %s: first attempt %+v, want worker_lost on %s", id, past, victim.Name)
				}
			}
			t.Logf("requeued after %s", time.Since(killed).Round(time.Millisecond))
			for _, id := range others {
				if task := rest[1].WaitStarted(id); len(task.Attempts) > 0 {
					t.Errorf("task %s runs again although its node is up: %+v", id, task.Attempts)
				}
			}
		})
	}
}

// TestStop stops a node with SIGTERM. It finishes the tasks that end in time and requeues the rest
// without using up an attempt. It exits with status 0, and has the same id after a restart.
func TestStop(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2", "--drain-timeout", "5s")
	ps.WaitAllRunTasks()
	for _, role := range roles() {
		t.Run(role, func(t *testing.T) {
			ps.ReportTo(t)
			stopping := ps.Leader()
			if role == "follower" {
				stopping = ps.Without(stopping)[0]
			}
			rest := ps.Without(stopping)
			short, long := ps.SubmitAll(harness.Repeat(harness.SleepTask(time.Second), 3), 3), []string(nil)
			for _, id := range short {
				ps[0].WaitStarted(id)
			}
			long = ps.SubmitAll(harness.Repeat(harness.SleepTask(15*time.Second), 3), 3)
			for _, id := range long {
				ps[0].WaitStarted(id)
			}
			ran := map[string]bool{}
			for _, id := range append(short, long...) {
				task, err := ps[0].Task(id)
				if err != nil {
					t.Fatal(err)
				}
				ran[id] = task.Node == stopping.Name
			}
			id := ps.Members()[stopping.Name].ID

			stopping.Signal(syscall.SIGTERM)
			harness.Eventually(t, 30*time.Second, "the node is no longer ready", func() error {
				if client.Ready(t.Context(), stopping.URL) {
					return errors.New("it is ready")
				}
				return nil
			})
			if code := stopping.WaitExit(time.Minute); code != 0 {
				t.Errorf("exit status %d, want 0", code)
			}
			for _, id := range short {
				if task := rest[0].WaitSucceeded(id, 30*time.Second); ran[id] &&
					(task.Node != stopping.Name || len(task.Attempts) > 0) {
					t.Errorf("short task %s: attempt %d on %s after %+v, want it finished by %s", id, task.Attempt,
						task.Node, task.Attempts, stopping.Name)
				}
			}
			requeued := 0
			for _, id := range long {
				task := rest[1].WaitSucceeded(id, time.Minute)
				if !ran[id] {
					continue
				}
				requeued++
				if task.Node == stopping.Name || len(task.Attempts) != 1 || task.Attempts[0].Reason != "drain" ||
					task.Attempts[0].Node != stopping.Name {
					t.Errorf("long task %s: on %s after %+v, want it requeued by %s with the reason drain", id,
						task.Node, task.Attempts, stopping.Name)
				}
			}
			if requeued == 0 {
				t.Errorf("%s ran none of the long tasks", stopping.Name)
			}
			rest.WaitStatus("left", stopping)
			stopping.Start()
			stopping.WaitReady()
			if back := stopping.Member(stopping.Name).ID; back != id {
				t.Errorf("the node came back as %s, want %s", back, id)
			}
			ps.WaitStatus("alive", stopping)
			ps.WaitAllRunTasks()
		})
	}
}

// TestAllKilled kills all nodes at once under load. No acknowledged task is lost.
func TestAllKilled(t *testing.T) {
	ps := harness.StartCluster(t, 3, "--cpus", "4")
	var later []string
	tasks := 4000
	if testing.Short() {
		tasks = 1000
	}
	all := ps.SubmitSums(tasks, 32, map[int]func(){
		tasks / 2: func() {
			// These tasks are due long after the kill, because tasks that are running at that time run again.
			later = ps.SubmitAll(harness.Repeat(harness.SleepTask(0, `"delay":6`), 20), 5)
			for _, p := range ps {
				_ = p.Cmd.Process.Kill()
			}
			for _, p := range ps {
				<-p.Ended
			}
			harness.StartAll(ps...)
		},
	})
	ps.WaitReady()
	for i, id := range later {
		if task := ps[i%3].WaitSucceeded(id, time.Minute); len(task.Attempts) > 0 {
			t.Errorf("delayed task %s ran again after %+v, want it to run once", id, task.Attempts)
		}
	}
	ps.CheckSums(all, len(later))
}

// TestNodeLostForGood kills the node of a task that must not run twice.
func TestNodeLostForGood(t *testing.T) {
	ps := harness.StartCluster(t, 3, "--cpus", "4")
	id := ps[0].Submit(harness.SleepTask(time.Hour, `"retry":{"on":[]}`))
	task := ps[0].WaitStarted(id)
	victim := ps[slices.IndexFunc(ps, func(p *harness.Process) bool { return p.Name == task.Node })]
	// An attempt that is only assigned may still move.
	harness.Eventually(t, 30*time.Second, "the code runs", func() error {
		a, err := victim.Send("GET", "/task/"+id+"/stack", "")
		if err == nil && !strings.Contains(string(a.Body), "has been running") {
			err = fmt.Errorf("got %v", a)
		}
		return err
	})
	victim.Kill()
	task = ps.Without(victim)[0].WaitFinished(id, requeueLimit)
	if task.Status != "FAILURE" || task.Reason != "worker_lost" || task.Attempt != 1 {
		t.Errorf("the task is %s (%s) after %d attempts, want FAILURE (worker_lost) after one", task.Status, task.Reason, task.Attempt)
	}
}

package nodes

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// countByNode runs n tasks and returns how many of them ran on each node.
func countByNode(ps harness.Cluster, n int) map[string]int {
	ran := map[string]int{}
	for _, task := range ps.RunAll(harness.Repeat(harness.SleepTask(20*time.Millisecond), n), n) {
		ran[task.Node]++
	}
	return ran
}

// TestDrainUntilResumed drains the leader under load. It finishes short tasks, and requeues long
// ones without using up an attempt. After that it neither leads nor runs anything, even after a
// restart and after other nodes have led, until it is resumed. No request fails. The last node that
// accepts tasks cannot be drained without --force.
func TestDrainUntilResumed(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "4", "--drain-timeout", "3s")
	ps.WaitAllRunTasks()
	drained := ps.Leader()
	rest := ps.Without(drained)
	load := ps.StartLoad(6)
	var long []string
	ran := map[string]bool{} // by task id, whether it ran on the node that is drained
	for onDrained := 0; onDrained < 2 && len(long) < 10; {
		id := ps[0].Submit(harness.SleepTask(15*time.Second, `"retry":{"max_attempts":1}`))
		if ran[id] = ps[0].WaitStarted(id).Node == drained.Name; ran[id] {
			onDrained++
		}
		long = append(long, id)
	}
	load.WaitMore(50)

	out := rest[0].CLI("node", "drain", drained.Name)
	if !strings.Contains(out, drained.Name+" is drained") || !strings.Contains(out, long[len(long)-1]) {
		t.Errorf("drain printed %q, want the task that still ran, and that the node is drained", out)
	}
	harness.Eventually(t, 30*time.Second, "another node leads", func() error {
		if ps.Leader() == drained {
			return errors.New("the drained node still leads")
		}
		return nil
	})
	harness.Eventually(t, 30*time.Second, rest[0].Name+" reports that the node is drained", func() error {
		if m := rest[0].Member(drained.Name); m.Running != 0 || !m.Drained || !m.Draining || m.Status != "alive" {
			return fmt.Errorf("got %+v", m)
		}
		return nil
	})
	load.WaitMore(50)
	for _, p := range ps {
		p.WaitReady()
		if p != drained {
			continue
		}
		if a := p.Request(http.StatusOK, http.MethodGet, "/metrics", ""); !strings.Contains(string(a.Body),
			"pytasks_node_draining 1") {
			t.Error("pytasks_node_draining is not 1")
		}
	}
	if ran := countByNode(ps, 60); ran[drained.Name] != 0 {
		t.Errorf("of 60 tasks the nodes ran %v, want none by %s", ran, drained.Name)
	}
	harness.Eventually(t, 30*time.Second, "cluster status says that the node is drained", func() error {
		out, err := rest[1].TryCLI("cluster", "status")
		if err == nil && !strings.Contains(out, drained.Name+" is drained: it runs no tasks, and you can stop it") {
			err = errors.New(out)
		}
		return err
	})

	// Restart the drained node, and let both other nodes lead in turn.
	drained.Stop()
	load.WaitMore(20)
	drained.Start()
	drained.WaitReady()
	harness.Eventually(t, 30*time.Second, "the other node leads", func() error {
		before := ps.Leader() // on a busy machine, another one may lead when stepdown runs
		out, err := drained.TryCLI("cluster", "stepdown")
		if want := ps.Without(drained, before)[0].Name + " is the leader now"; err == nil && !strings.Contains(out, want) {
			err = fmt.Errorf("stepdown printed %q, want %q", out, want)
		}
		return err
	})
	load.WaitMore(50)
	for _, p := range ps {
		harness.Eventually(t, 30*time.Second, p.Name+" has caught up", func() error {
			if !p.Member(drained.Name).Drained {
				return errors.New("not drained")
			}
			return nil
		})
	}
	if ran := countByNode(ps, 60); ran[drained.Name] != 0 {
		t.Errorf("after a restart: of 60 tasks the nodes ran %v, want none by %s", ran, drained.Name)
	}

	requeued := 0
	for _, id := range long {
		task := rest[1].WaitSucceeded(id, time.Minute)
		if !ran[id] {
			continue
		}
		requeued++
		if task.Node == drained.Name || len(task.Attempts) != 1 || task.Attempts[0].Reason != "drain" {
			t.Errorf("long task %s: on %s after %+v, want it requeued with the reason drain", id, task.Node,
				task.Attempts)
		}
	}
	if requeued == 0 {
		t.Errorf("%s ran none of the long tasks", drained.Name)
	}
	load.Stop()

	rest[0].CLI("node", "drain", rest[0].Name, "--timeout", "1s")
	if out, err := rest[0].TryCLI("node", "drain", rest[1].Name, "--no-wait"); err == nil ||
		!strings.Contains(out, "is the last node that takes tasks") || !strings.Contains(out, "--force") {
		t.Errorf("the last node: %v: %s", err, out)
	}
	rest[0].CLI("node", "drain", rest[1].Name, "--force", "--no-wait")
	harness.Eventually(t, 30*time.Second, "cluster status says that nothing runs", func() error {
		if out, err := rest[0].TryCLI("cluster", "status"); err == nil || !strings.Contains(out, "no task can run") {
			return errors.New(out)
		}
		return nil
	})
	waiting := ps[0].Submit(harness.SleepTask(0))
	for _, p := range ps {
		if out := rest[0].CLI("node", "resume", p.Name); !strings.Contains(out, p.Name+" takes tasks again") {
			t.Errorf("resume printed %q", out)
		}
	}
	ps[0].WaitSucceeded(waiting, 30*time.Second)
	ps.WaitAllRunTasks()
}

// TestDrainedLeaderStepsDown kills the leader, so that a drained node may be elected. A drained
// node must transfer leadership to a node that accepts tasks.
func TestDrainedLeaderStepsDown(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3)
	for range 2 {
		leader := ps.Leader()
		drained, other := ps.Without(leader)[0], ps.Without(leader)[1]
		leader.CLI("node", "drain", drained.Name)
		leader.Kill()
		harness.Eventually(t, time.Minute, other.Name+" leads", func() error {
			if got := ps.Leader(); got != other {
				return fmt.Errorf("%s does", got.Name)
			}
			return nil
		})
		leader.Start()
		leader.WaitReady()
		leader.CLI("node", "resume", drained.Name)
	}
}

package nodes

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// startBorrowed starts a temporary node with the default name, ports and data directory, and the label job=NAME.
func startBorrowed(t *testing.T, job, join string, flags ...string) *harness.Process {
	t.Helper()
	p := harness.NewProcess(t, job)
	p.Env = append(p.Env, "TMPDIR="+p.Dir)
	p.Run(append([]string{"start", "--temporary", "--join", join, "--label", "job=" + job}, flags...)...)
	return p
}

// checkLeft waits until a temporary node has ended by itself, and checks what it has logged.
func checkLeft(t *testing.T, p *harness.Process, logged ...string) {
	t.Helper()
	if code := p.WaitExit(time.Minute); code != 0 {
		t.Errorf("%s exited with %d, want 0", p.Name, code)
	}
	harness.CheckContains(t, p.Log(), logged...)
	if strings.Contains(p.Log(), "could not close everything within the time limit") {
		return // on a busy machine, the limit comes first, and the next node removes the folder
	}
	if left, _ := filepath.Glob(filepath.Join(p.Dir, "*", "*", "node.json")); len(left) > 0 {
		t.Errorf("%s has left %v", p.Name, left)
	}
}

func TestIdleExitAndTimeLimit(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	head := harness.StartCluster(t, 1)[0]
	short := head.Submit(harness.SleepTask(4*time.Second, `"where":{"job":"idle"}`))
	long := head.Submit(harness.SleepTask(30*time.Minute, `"where":{"job":"limited"}`, `"retry":{"max_attempts":1}`))
	idle := startBorrowed(t, "idle", head.GossipAddr, "--idle-exit", "3s", "--drain-timeout", "0s")
	limited := startBorrowed(t, "limited", head.GossipAddr, "--time-limit", "24s", "--drain-timeout", "1h")
	alone := startBorrowed(t, "alone", ports.Free(t, 1)[0], "--idle-exit", "1s")

	head.WaitStarted(long)
	head.WaitSucceeded(short, time.Minute) // it takes longer than --idle-exit
	checkLeft(t, alone, "this node has never joined its cluster")
	checkLeft(t, idle, "this node has no tasks")
	checkLeft(t, limited, "the time limit is near")
	if task, err := head.Task(long); err != nil || task.Status != "PENDING" {
		t.Errorf("after the time limit, got %+v and %v, want the task back in the queue", task, err)
	}
	if strings.Contains(idle.Log()+limited.Log(), "level=ERROR") {
		t.Error("a node that left as planned has logged an error")
	}
}

// TestExitWithoutCluster: the cluster is lost for good. One node has a result that it cannot report, and
// the other a task that it cannot give back.
func TestExitWithoutCluster(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	head := harness.StartCluster(t, 1)[0]
	short := head.Submit(harness.SleepTask(3*time.Second, `"where":{"job":"idle"}`))
	long := head.Submit(harness.SleepTask(30*time.Minute, `"where":{"job":"limited"}`))
	idle := startBorrowed(t, "idle", head.GossipAddr, "--idle-exit", "3s")
	limited := startBorrowed(t, "limited", head.GossipAddr, "--time-limit", "24s")
	head.WaitStarted(short)
	head.WaitStarted(long)
	head.Kill()
	checkLeft(t, limited, "could not leave the cluster within the time limit")
	checkLeft(t, idle, "this node has no tasks")
}

package tasks

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// sharedPack has tasks that share processes. Those of hold run until a file exists.
const sharedPack = `
import asyncio, os
from pytasks import cluster, current, task
from pytasks._base import runtime as _runtime

@task(concurrency=20)
async def hold(gate: str) -> str:
    _runtime.runtime.progress(0.5, "held", {"id": current().id})
    while not os.path.exists(gate):
        await asyncio.sleep(0.1)
    return "%s %d" % (current().node, os.getpid())

@task(concurrency=20)
async def nap(seconds: float) -> None:
    await asyncio.sleep(seconds)

@task(concurrency=2)
def fib(n: int) -> int:
    if n < 2:
        return n
    return sum(f.result() for f in [cluster.shared.main.fib.submit(n - i) for i in (1, 2)])
`

// TestConcurrency runs calls of two users in shared processes, on three nodes with one CPU each.
func TestConcurrency(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	gates := t.TempDir()
	if err := os.Chmod(gates, 0o755); err != nil { // tasks may run as other users
		t.Fatal(err)
	}
	ps := harness.StartCluster(t, 3, "--cpus", "1", "--task-read", gates)
	ps[0].CLI("pack", "install", harness.WriteFolder(t, "shared", "main.py", sharedPack))
	ps.WaitPackReady("shared", 3)
	ps.WaitAllRunTasks()
	leader := ps.Leader()
	p := ps.Without(leader)[0]
	admin := harness.Bearer(p.Login("admin", ps.AdminPassword()))
	user := func(name string) []string {
		p.Request(200, "POST", "/users", `{"name":"`+name+`","password":"long enough","allowed_tasks":["*"]}`, admin...)
		return harness.Bearer(p.Login(name, "long enough"))
	}
	ann, bob := user("ann"), user("bob")
	submit := func(as []string, bodies ...string) []string {
		var answer struct{ IDs []string }
		a := p.Request(200, "POST", "/tasks/batch", `{"tasks":[`+strings.Join(bodies, ",")+`]}`, as...)
		if err := json.Unmarshal(a.Body, &answer); err != nil {
			t.Fatal(err)
		}
		return answer.IDs
	}

	t.Run("calls wait for calls", func(t *testing.T) {
		ps.ReportTo(t)
		id := submit(ann, `{"type":"shared.main.fib","args":{"n":4}}`)[0]
		if task := p.WaitSucceeded(id, 2*time.Minute); string(task.Result) != "3" {
			t.Errorf("fib(4) = %s, want 3", task.Result)
		}
	})

	t.Run("a long queue of calls lets a task pass", func(t *testing.T) {
		ps.ReportTo(t)
		var naps []string
		for i := range 3000 { // they end at different times, so no process runs empty
			naps = append(naps, fmt.Sprintf(`{"type":"shared.main.nap","args":{"seconds":%g}}`, 0.3+float64(i%17)/30))
		}
		ids := submit(ann, naps...)
		p.WaitStarted(ids[60])
		p.WaitSucceeded(submit(bob, `{"type":"test.main.add","args":{"x":1,"y":2}}`)[0], time.Minute)
		if last, err := p.Task(ids[len(ids)-1]); err != nil || last.Status != "PENDING" {
			t.Errorf("the task started only after all calls: %+v, %v", last, err)
		}
		p.CLI("task", "cancel", "--type", "shared.main.nap", "--yes")
	})

	t.Run("the leader dies", func(t *testing.T) {
		ps.ReportTo(t)
		gate := filepath.Join(gates, "open")
		holds := harness.Repeat(fmt.Sprintf(`{"type":"shared.main.hold","args":{"gate":%q}}`, gate), 30)
		ids := append(submit(ann, holds...), submit(bob, holds...)...)
		for _, id := range ids {
			waitForOwnProgress(t, p, id)
		}
		late := make(chan harness.Response, 1)
		go func() {
			a, _ := p.Send("POST", "/tasks/wait?missing=wait", `{"ids":["late"]}`, bob...)
			late <- a
		}()
		submit(bob, `{"type":"shared.main.nap","args":{"seconds":0},"id":"late"}`)
		if task, err := p.Task("late"); err != nil || task.Status != "PENDING" {
			t.Errorf("all processes are full, but another call is %+v, %v", task, err)
		}

		leader.Kill()
		if err := os.WriteFile(gate, nil, 0o644); err != nil {
			t.Fatal(err)
		}
		checkProcesses(t, ps.Without(leader).WaitAllSucceeded(ids), leader.Name)
		p.WaitSucceeded("late", time.Minute)
		if a := <-late; strings.Contains(string(a.Body), "not_found") || a.Status != 200 {
			t.Errorf("the wait for a task that did not exist yet returned %v", a)
		}
	})
}

// waitForOwnProgress waits until a call of hold has reported its id as its progress.
func waitForOwnProgress(t *testing.T, p *harness.Process, id string) {
	t.Helper()
	harness.Eventually(t, time.Minute, "the call reports progress", func() error {
		var task struct {
			Progress struct{ Data struct{ ID string } }
		}
		if err := p.GetJSON("/task/"+id, &task); err != nil || task.Progress.Data.ID != id {
			return fmt.Errorf("task %s has the progress %v, %v", id, task.Progress, err)
		}
		return nil
	})
}

// checkProcesses checks that the first attempts of each node shared one process, and that the calls of a lost
// node ran again.
func checkProcesses(t *testing.T, calls []*client.Task, lost string) {
	t.Helper()
	processes, again := map[string]int{}, 0
	for _, call := range calls {
		if strings.Contains(string(call.Result), lost+" ") {
			t.Errorf("call %s ended on the lost node: %s", call.ID, call.Result)
		}
		if len(call.Attempts) > 0 {
			again++
		} else {
			processes[string(call.Result)]++
		}
	}
	if len(processes) != 2 || again != 20 {
		t.Errorf("%d calls ran again, and the others in %v; want 20, and two processes", again, processes)
	}
}

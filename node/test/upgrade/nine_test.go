package upgrade

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/event"
	"pytasks/node/client"
	"pytasks/node/test/harness"
)

const gatedPack = `
import os, time
from pytasks import task

@task
def wait(path: str) -> None:
    print("one", flush=True)
    while not os.path.exists(path):
        time.sleep(0.1)
    print("two")
`

// TestNineNodes upgrades, under load, a cluster of release 2257499, in which all nodes held the log. When the
// level rises, two nodes become light while they run tasks and answer requests.
func TestNineNodes(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel()
	gate := filepath.Join(t.TempDir(), "gate")
	before, flags := releases[1].program(t), []string{"--cpus", "2", "--task-read", filepath.Dir(gate)}
	ps := startProgram(t, before, flags...)
	for len(ps) < 9 {
		p := harness.NewProcess(t, fmt.Sprint("n", len(ps)+1), append(ps[:3].JoinFlags(), flags...)...)
		p.Program, ps = before, append(ps, p)
		p.Start()
	}
	ps.WaitReady()
	ps.WaitVoters(5)
	ps[0].CLI("pack", "install", "--addr", ps[0].URL,
		harness.WriteFolder(t, "gated", "package.json", `{"name":"gated","version":"1"}`, "main.py", gatedPack))
	refuseTemporary(ps, "early1")

	// The first node goes last. It votes, so the two that become light are among those that are watched by then.
	for _, p := range ps {
		p.Env = append(p.Env, "PYTASKS_UPGRADE_DELAY=0s", "PYTASKS_LABEL=at="+p.Name)
	}
	last, others := ps[0], ps[1:]
	for _, p := range slices.Backward(others) {
		replace(ps, p, harness.Program(t), !testing.Short()) // TestUpgrade replaces this release under load
	}
	refuseTemporary(ps, "early2")
	last.Stop()
	refuseTemporary(others, "early3") // now the leader has the new program for sure
	watchers := map[*harness.Process]*watcher{}
	for _, p := range others {
		watchers[p] = watch(p, gate)
	}
	load := ps.StartLoad(len(ps)) // a client for each node
	load.WaitMore(10)
	last.Program = harness.Program(t)
	last.Start()
	last.WaitReady()
	light := waitLight(ps)
	load.WaitMore(50)
	load.Stop()
	must(t, os.WriteFile(gate, nil, 0o644))
	for _, w := range watchers {
		w.check()
	}
	for _, p := range light {
		if task := p.RunTask("test.main.add", `{"x":1,"y":2}`, `"where":{"at":"`+p.Name+`"}`); string(task.Result) != "3" {
			t.Errorf("%s: got %s, want the result 3", p.Name, task.Raw)
		}
	}
	ps.StartTemporary("late").WaitReady()
}

// refuseTemporary checks that a temporary node cannot join yet.
func refuseTemporary(ps harness.Cluster, name string) {
	t := ps[0].T
	t.Helper()
	p := ps.StartTemporary(name)
	if code := p.WaitExit(time.Minute); code == 0 {
		t.Errorf("%s: got the exit status 0, want an error", name)
	}
	harness.CheckContains(t, p.Log(), "--temporary works only once the upgrade of the cluster is complete")
	// Until gossip finds it gone, it may be listed as light, which it has called itself.
	registered := strings.Contains(p.Log(), "node registered")
	if role := ps.Leader().Member(name).Role; role == "voter" || role == "nonvoter" || registered {
		t.Errorf("%s was added with the role %s", name, role)
	}
}

// waitLight waits until the upgrade is complete, and returns the nodes that have given up the log.
func waitLight(ps harness.Cluster) (light harness.Cluster) {
	harness.Eventually(ps[0].T, time.Minute, "seven nodes hold the log", func() error {
		var view client.Cluster
		if err := ps[0].GetJSON("/cluster", &view); err != nil {
			return err
		}
		roles := map[string]int{}
		light = nil
		for _, m := range view.Nodes {
			roles[m.Role]++
		}
		for _, p := range ps {
			if m := view.Member(p.Name); m != nil && m.Role == "light" && strings.Contains(p.Log(), "role changed") {
				light = append(light, p)
			}
		}
		if view.Level != fsm.MaxLevel || roles["voter"] != 5 || roles["nonvoter"] != 2 || roles["light"] != 2 ||
			len(light) != 2 || !view.Health.OK {
			return fmt.Errorf("got level %d, the roles %v, and %+v", view.Level, roles, view.Health)
		}
		return nil
	})
	return light
}

// watcher is a task on a node, and clients that follow it there.
type watcher struct {
	p     *harness.Process
	id    string
	log   *bufio.Reader
	ended chan error // of each client except the log's
}

func watch(p *harness.Process, gate string) *watcher {
	t := p.T
	id := p.Submit(fmt.Sprintf(`{"type":"gated.main.wait","args":{"path":%q},"where":{"at":%q}}`, gate, p.Name))
	api, err := client.New(client.Options{Addrs: []string{p.URL}})
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	from, to := io.Pipe()
	t.Cleanup(func() { cancel(); from.Close() })
	w := &watcher{p: p, id: id, log: bufio.NewReader(from), ended: make(chan error, 3)}
	go func() { to.CloseWithError(api.Log(ctx, id, true, to)) }()
	go func() {
		_, err := api.Await(ctx, id)
		w.ended <- err
	}()
	go func() {
		var err, refused error
		for done := false; !done && err == nil; {
			err = api.AwaitSome(ctx, []string{id}, func(_ string, _ *client.Task, err error) { done, refused = true, err })
		}
		w.ended <- errors.Join(err, refused)
	}()
	go func() { w.ended <- w.followEvents(ctx) }()
	if line, err := w.log.ReadString('\n'); line != "one\n" {
		t.Fatalf("%s: got the log %q, %v; want one", p.Name, line, err)
	}
	return w
}

// followEvents reads the stream of events until the task succeeds. Like a browser, it resumes when the stream ends.
func (w *watcher) followEvents(ctx context.Context) (err error) {
	last := ""
	for range 5 {
		err = w.p.ReadEvents(ctx, last, func(e *event.Event) bool {
			last = e.ID
			text, _ := json.Marshal(e)
			return !strings.Contains(string(text), w.id) || !strings.Contains(string(text), "SUCCESS")
		})
		if err == nil {
			break
		}
	}
	return err
}

func (w *watcher) check() {
	t := w.p.T
	if rest, err := io.ReadAll(w.log); string(rest) != "two\n" || err != nil {
		t.Errorf("%s: got the log %q, %v; want two", w.p.Name, rest, err)
	}
	for range cap(w.ended) {
		if err := <-w.ended; err != nil {
			t.Errorf("a client of %s: %v", w.p.Name, err)
		}
	}
	if task := w.p.WaitSucceeded(w.id, time.Minute); task.Attempt != 1 || task.Node != w.p.Name {
		t.Errorf("got %s, want attempt 1 on %s", task.Raw, w.p.Name)
	}
}

package light

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// crowdMap gets new inputs until a file exists, so that it outlasts the nodes on a machine of any speed. Its task
// is written in Go, because preparing Python on 50 nodes would take a small machine minutes.
const crowdMap = `
import os, sys
from pytasks import cluster

sent = []

def inputs():
    while not os.path.exists(sys.argv[1]):
        sent.append(0.5 + len(sent) / 2**20)
        yield sent[-1]

results = list(cluster.test.main.sleep.map(inputs(), window=int(sys.argv[2])))
assert results == sent, "the results are wrong"
print(len(sent))
`

// TestCrowdIsKilled lets many temporary nodes join during a map, and kills them at once while they run its tasks.
func TestCrowdIsKilled(t *testing.T) {
	size := 50
	if testing.Short() {
		size = 8
	}
	testCrowdIsKilled(t, thisMachine{}, size)
}

func testCrowdIsKilled(t *testing.T, at place, size int) {
	harness.NeedPython(t)
	gate := filepath.Join(t.TempDir(), "gate")
	ps := at.startVoters(t, "--cpus", "6")
	ps.WaitVoters(3)
	api, err := client.New(client.Options{Addrs: []string{ps[0].URL}})
	must(t, err)
	out, waitMap := startPython(ps[0], crowdMap, gate, fmt.Sprint(60+3*size))
	waitBusy(t, api, ps)

	var crowd harness.Cluster
	for i := range size {
		crowd = append(crowd, at.startLight(ps, fmt.Sprint("borrowed", i), "--cpus", "1"))
		if i >= 10 { // all share this machine with the voters
			crowd[i-10].WaitReady()
		}
	}
	waitBusy(t, api, crowd)
	checkRoles(t, ps)
	waitBusy(t, api, crowd[:1])
	for _, p := range crowd {
		p.Signal(syscall.SIGKILL)
	}
	for _, p := range crowd {
		<-p.Ended
	}
	must(t, os.WriteFile(gate, nil, 0o644))
	calls, err := strconv.Atoi(strings.TrimSpace(out.rest()))
	waitMap()
	must(t, err)

	harness.Eventually(t, 2*time.Minute, "the cluster is healthy, and has forgotten the nodes", func() error {
		for _, p := range ps {
			for _, command := range [][]string{{"node", "ls", "--json"}, {"cluster", "status"}} {
				if out, err := p.TryCLI(append(command, "--addr", p.URL)...); err != nil || strings.Contains(out, "borrowed") {
					time.Sleep(crowdPoll)
					return errors.New(out)
				}
			}
		}
		return nil
	})
	checkRoles(t, ps)
	view, err := api.Cluster(t.Context())
	must(t, err)
	check(t, "voters that can fail", view.Health.CanFail, 1)
	tasks, err := listAll(t, api, url.Values{})
	must(t, err)
	check(t, "tasks", len(tasks), calls)
	checkOneResultEach(t, api, calls)
	repeated := slices.DeleteFunc(tasks, func(task *client.Task) bool { return task.Attempt == 1 })
	if t.Logf("%d tasks, %d of them ran again", calls, len(repeated)); len(repeated) == 0 {
		t.Error("the killed nodes had no tasks")
	}
}

// crowdPoll keeps the test's own requests from taking the CPUs that the nodes need.
const crowdPoll = 250 * time.Millisecond

func listAll(t *testing.T, api *client.Client, filter url.Values) (all []*client.Task, err error) {
	for filter.Set("limit", "1000"); ; {
		page, next, err := api.List(t.Context(), filter)
		if all = append(all, page...); err != nil || next == "" {
			return all, err
		}
		filter.Set("cursor", next)
	}
}

// waitBusy waits until each of the nodes was seen with a task.
func waitBusy(t *testing.T, api *client.Client, ps harness.Cluster) {
	t.Helper()
	idle := slices.Clone(ps)
	harness.Eventually(t, 2*time.Minute, "every node has a task", func() error {
		tasks, err := listAll(t, api, url.Values{"status": {"started"}})
		for _, task := range tasks {
			idle = slices.DeleteFunc(idle, func(p *harness.Process) bool { return p.Name == task.Node })
		}
		if len(idle) > 0 {
			time.Sleep(crowdPoll)
			return errors.Join(err, fmt.Errorf("%d nodes have none, such as %s", len(idle), idle[0].Name))
		}
		return nil
	})
}

func checkRoles(t *testing.T, ps harness.Cluster) {
	t.Helper()
	for name, m := range (harness.Cluster{ps.Leader()}).Members() {
		want := "voter"
		if strings.HasPrefix(name, "borrowed") {
			want = "light"
		}
		check(t, "the role of "+name, m.Role, want)
	}
}

func checkOneResultEach(t *testing.T, api *client.Client, calls int) {
	t.Helper()
	reader, results := api.Events(url.Values{"since": {"1h"}}), 0
	for reader.Wait = time.Millisecond; ; {
		events, err := reader.Next(t.Context())
		if must(t, err); len(events) == 0 {
			break
		}
		for _, e := range events {
			results += strings.Count(string(e), `"SUCCESS"`)
		}
	}
	check(t, "committed results", results, calls)
}

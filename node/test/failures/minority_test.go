package failures

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestLeaderKilledUnderLoad submits 10,000 tasks over 64 connections, or 2,000 with -short, and kills and restarts the
// leader before half of them are done. Every acknowledged task succeeds once, and all nodes have the same record of it.
func TestLeaderKilledUnderLoad(t *testing.T) {
	ps := harness.StartCluster(t, 3)
	tasks := 10_000
	if testing.Short() {
		tasks = 2000
	}
	all := ps.SubmitSums(tasks, 64, map[int]func(){
		tasks * 2 / 5: func() {
			leader := ps.Leader()
			leader.Kill()
			leader.Start()
		},
	})
	ps.WaitReady()
	ps.CheckSums(all, 0)
}

// TestReadsKeepNodesReady: each linearizable read adds an entry to the log, which no node has to apply.
func TestReadsKeepNodesReady(t *testing.T) {
	t.Parallel()
	ps := harness.StartCluster(t, 3)
	id := ps[0].RunTask("test.main.add", `{"x":1,"y":2}`).ID
	for range 150 {
		ps[0].Request(http.StatusOK, http.MethodGet, "/task/"+id+"?consistency=linearizable", "")
	}
	ps.WaitReady()
}

// TestMajority checks that the cluster keeps working with one of three nodes down. With two down,
// the last node must reject writes in time and still serve reads, whether it was the leader or a
// follower. When the others are back everything works again, and nothing is lost.
func TestMajority(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3)
	leader := ps.Leader()
	followers := ps.Without(leader)

	followers[0].Kill()
	known := addAtEach(ps.Running())
	// A node that lacks its own last write would refuse to list tasks.
	followers[1].Request(http.StatusOK, http.MethodGet, "/task?limit=1&consistency=linearizable", "")
	leader.Kill() // the other follower is left
	checkMinority(t, followers[1], known[0])
	harness.StartAll(leader, followers[0])
	ps.WaitReady()
	known = append(known, addAtEach(ps)...)

	leader = ps.Leader()
	ps.Without(leader)[0].Kill()
	ps.Without(leader)[1].Kill()
	checkMinority(t, leader, known[0])
	harness.StartAll(ps.Without(leader)...)
	ps.WaitReady()
	known = append(known, addAtEach(ps)...)
	for _, id := range known {
		for _, p := range ps {
			p.WaitSucceeded(id, 30*time.Second)
		}
	}
}

// addAtEach runs 30 tasks, spread over the nodes, and returns their ids.
func addAtEach(ps harness.Cluster) []string {
	var ids []string
	for i := range 30 {
		p := ps[i%len(ps)]
		p.T.Helper()
		var id string
		harness.Eventually(p.T, time.Minute, p.Name+" runs a task", func() error {
			s := &harness.Sum{Number: i}
			a, err := p.Send(http.MethodPost, "/task?wait=10s", s.Body())
			if err == nil && a.Status != http.StatusOK {
				err = fmt.Errorf("%v", a)
			}
			id = harness.StringField(a.Body, "id")
			return err
		})
		ids = append(ids, id)
	}
	return ids
}

// checkMinority checks what the last of three nodes answers. known is the id of a finished task.
func checkMinority(t *testing.T, p *harness.Process, known string) {
	t.Helper()
	const limit = 10 * time.Second // a node gives up after 2.5 s
	refusals := []string{"no_leader", "unknown", "timeout"}
	check := func(what, method, path, body string) {
		start := time.Now()
		a, err := p.Send(method, path, body)
		harness.CheckDuration(t, start, limit, what)
		if err != nil || a.Status != http.StatusServiceUnavailable || a.Header.Get("Retry-After") == "" ||
			!slices.Contains(refusals, a.Code()) {
			t.Errorf("%s: got %v %v (%v), want 503 with Retry-After and a code of %v", what, a, a.Header, err, refusals)
		}
	}
	missing := "0190a0a0-0000-7000-8000-000000000000"
	body := `{"type":"test.main.add","args":{"x":1,"y":2}}`
	checks := []func(){
		func() { check("a write", http.MethodPost, "/task", body) },
		func() { check("a batch", http.MethodPost, "/tasks/batch", `{"tasks":[`+body+`]}`) },
		func() { check("a cancel", http.MethodPost, "/task/"+known+"/cancel", "") },
		func() {
			check("a linearizable read", http.MethodGet, "/task/"+known+"?consistency=linearizable", "")
		},
		func() { p.Request(http.StatusOK, http.MethodGet, "/task/"+known, "") },
		func() { p.Request(http.StatusOK, http.MethodGet, "/task/"+known+"?consistency=stale", "") },
		func() { p.Request(http.StatusNotFound, http.MethodGet, "/task/"+missing+"?consistency=stale", "") },
		func() { p.Request(http.StatusOK, http.MethodGet, "/task?limit=5", "") },
		func() { p.Request(http.StatusOK, http.MethodGet, "/livez", "") },
	}
	harness.InParallel(len(checks), func(i int) { checks[i]() })
	harness.Eventually(t, 30*time.Second, "the last node is not ready", func() error {
		a, err := p.Send(http.MethodGet, "/readyz", "")
		if err == nil && a.Status != http.StatusServiceUnavailable {
			err = fmt.Errorf("%v", a)
		}
		return err
	})
	p.Request(http.StatusOK, http.MethodGet, "/task/"+known, "")
	start := time.Now()
	if a := p.Request(http.StatusOK, http.MethodGet, "/nodes", ""); a.Header.Get("Pytasks-Stale") != "true" {
		t.Errorf("the list of nodes does not say that it may be outdated: %v", a.Header)
	}
	harness.CheckDuration(t, start, limit, "a list of nodes")
	if out := p.CLI("node", "ls"); !strings.Contains(out,
		"cannot reach a majority of the cluster; this output may be out of date") {
		t.Errorf("node ls printed %s", out)
	}
	// This must come last. As long as the leader's lease lasts there can be no other leader, so a 404 from it
	// would be correct.
	check("a read of an unknown task", http.MethodGet, "/task/"+missing, "")
}

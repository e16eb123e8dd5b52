// Package smoke tries each main way to use pytasks once, on three real nodes. It is the only test of whole clusters in
// make test, so it needs nothing but Go and Python, and no root.
package smoke

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// TestMainWays shares one cluster. Each subtest can also run alone.
func TestMainWays(t *testing.T) {
	nodes := harness.StartCluster(t, 3, "--cpus", "2", "--anonymous", "none")
	for _, p := range nodes {
		p.Token = p.Login(config.FirstUser, nodes.AdminPassword())
	}
	nodes.WaitVoters(3)
	nodes.WaitAllRunTasks()
	for _, way := range []struct {
		name string
		try  func(*testing.T, harness.Cluster)
	}{
		{"REST with a token", restWithToken},
		{"pack", pack},
		{"metrics", metrics},
		{"pool with a folder", poolWithFolder},
		{"submit", submit},
		{"killed leader", killedLeader},
	} {
		t.Run(way.name, func(t *testing.T) {
			nodes.ReportTo(t)
			way.try(t, nodes)
		})
	}
}

func restWithToken(t *testing.T, nodes harness.Cluster) {
	const addition = `{"type":"test.main.add","args":{"x":2,"y":40}}`
	nodes[0].Request(http.StatusOK, http.MethodPost, "/users",
		`{"name":"reader","password":"a long password","scopes":["tasks:read"]}`)
	for i, p := range nodes {
		reader := harness.Bearer(p.Login("reader", "a long password"))
		forged := harness.Bearer(p.Token[:len(p.Token)-12] + "AAAAAAAAAAAA")
		p.Request(http.StatusUnauthorized, http.MethodPost, "/task", addition, "Authorization", "")
		p.Request(http.StatusUnauthorized, http.MethodPost, "/task", addition, forged...)
		p.Request(http.StatusForbidden, http.MethodPost, "/task", addition, reader...)

		id := nodes[(i+1)%len(nodes)].Submit(addition)
		answer := p.Request(http.StatusOK, http.MethodGet, "/task/"+id+"?wait=30s", "", reader...)
		harness.CheckContains(t, string(answer.Body), `"status":"SUCCESS"`, `"result":42,`)
	}
}

func pack(t *testing.T, nodes harness.Cluster) {
	nodes[0].CLI("pack", "install", harness.CopyPack(t, "modern"))
	nodes.WaitPackReady("modern", len(nodes))
	for _, p := range nodes {
		nodes.CheckResultAt(p, "modern.main.scale", `{"point":{"x":1.5},"by":3}`,
			`{"x":4.5,"y":0.0,"unit":"m","note":null}`)
	}
	nodes[1].Request(http.StatusUnprocessableEntity, http.MethodPost, "/task",
		`{"type":"modern.main.scale","args":{"point":{"x":1},"unit":"miles"}}`)
	failed := nodes[2].RunTask("modern.main.fail", `{"how":"raise"}`)
	harness.CheckContains(t, string(failed.Raw), `"status":"FAILURE"`, "KeyError")
}

// metrics adds up the series of all nodes, as Prometheus would. Each task must count once.
func metrics(t *testing.T, nodes harness.Cluster) {
	nodes.RunAll(harness.Repeat(`{"type":"test.main.hypot","args":{"x":3,"y":4}}`, 7), len(nodes))
	for _, series := range []string{
		`pytasks_tasks_enqueued_total{type="test.main.hypot"}`,
		`pytasks_tasks_finished_total{status="SUCCESS",type="test.main.hypot"}`,
	} {
		line := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(series) + ` (\d+)$`)
		harness.Eventually(t, 10*time.Second, series, func() error {
			sum := 0
			for _, p := range nodes {
				if m := line.FindSubmatch(p.Request(http.StatusOK, http.MethodGet, "/metrics", "").Body); m != nil {
					count, _ := strconv.Atoi(string(m[1]))
					sum += count
				}
			}
			if sum != 7 {
				return fmt.Errorf("got %d, want 7", sum)
			}
			return nil
		})
	}
}

func killedLeader(t *testing.T, nodes harness.Cluster) {
	leader := nodes.Leader()
	others := nodes.Without(leader)
	// Each of these fills a node, so the leader dies with one of them.
	ids := nodes.SubmitAll(harness.Repeat(harness.SleepTask(3*time.Second, `"cpu":2`), len(nodes)), len(nodes))
	own := slices.IndexFunc(ids, func(id string) bool { return leader.WaitStarted(id).Node == leader.Name })
	if own < 0 {
		t.Fatalf("none of %d tasks runs on %s, want one on each node", len(ids), leader.Name)
	}
	leader.Kill()

	if got := others.WaitAllSucceeded(ids)[own].Node; got == leader.Name {
		t.Errorf("the leader's task ended on %s, want another node", got)
	}
	later := others[0].RunTask("test.main.add", `{"x":1,"y":2}`)
	leader.Start()
	leader.WaitReady()
	if got := leader.WaitSucceeded(later.ID, time.Minute); string(got.Result) != "3" {
		t.Errorf("the old leader shows %s, want the result 3", got.Raw)
	}
}

package tasks

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestRetryMany retries thousands of failed tasks while the leader is killed. Each must be retried
// exactly once, although the retries fail, too, while the test still sends requests.
func TestRetryMany(t *testing.T) {
	harness.SkipIfShort(t)
	const tasks, page = 3000, 250
	ps := harness.StartCluster(t, 3, "--cpus", "8")
	ps.WaitAllRunTasks()
	task := `{"type":"test.main.fail","args":{"message":"no luck"},"retry":{"max_attempts":1},"tags":["bulk"]}`
	ps[0].Request(http.StatusOK, http.MethodPost, "/tasks/batch",
		`{"tasks":[`+strings.Join(harness.Repeat(task, tasks), ",")+`]}`)
	waitFailed(t, ps[0], tasks)

	leader := ps.Leader()
	others := ps.Without(leader)
	killed := make(chan struct{})
	queued := retryAll(t, others, page, func(request int) {
		if request == 3 {
			go func() { defer close(killed); leader.Kill() }()
		}
	})
	<-killed
	if len(queued) > tasks {
		t.Errorf("queued %d retries of %d tasks", len(queued), tasks)
	}
	waitFailed(t, others[0], 2*tasks) // each task and its retry

	leader.Start()
	ps.WaitReady()
	if queued = retryAll(t, ps, page, func(int) {}); len(queued) != tasks {
		t.Errorf("the second time, %d tasks were retried, want only the %d retries", len(queued), tasks)
	}
	waitFailed(t, ps[1], 3*tasks)
}

// retryAll retries all failed tasks page by page, each page at another node, and returns the ids of the
// new tasks. It calls before with the number of each request.
func retryAll(t *testing.T, ps harness.Cluster, page int, before func(request int)) map[string]bool {
	t.Helper()
	queued := map[string]bool{}
	query := url.Values{"status": {"FAILURE"}, "tag": {"bulk"}, "limit": {fmt.Sprint(page)}}
	for request := 0; ; request++ {
		before(request)
		var answer struct {
			IDs     []string `json:"ids"`
			Skipped []any    `json:"skipped"`
			Next    string   `json:"next_cursor"`
		}
		a := ps[request%len(ps)].Request(http.StatusOK, http.MethodPost, "/tasks/retry?"+query.Encode(), "")
		if err := json.Unmarshal(a.Body, &answer); err != nil || len(answer.Skipped) > 0 {
			t.Fatalf("got %v, %v; want no skipped tasks", a, err)
		}
		for _, id := range answer.IDs {
			if queued[id] {
				t.Errorf("task %s was queued twice", id)
			}
			queued[id] = true
		}
		if answer.Next == "" {
			return queued
		}
		query.Set("cursor", answer.Next)
	}
}

// waitFailed waits until all tasks have failed, and checks how many there are.
func waitFailed(t *testing.T, p *harness.Process, want int) {
	t.Helper()
	harness.Eventually(t, 3*time.Minute, "all tasks have failed", func() error {
		var counts struct {
			Total int
			Tasks map[string]int
		}
		if err := p.GetJSON("/tasks/count?tag=bulk", &counts); err != nil {
			return err
		}
		if counts.Total > want {
			t.Fatalf("there are %d tasks, want %d", counts.Total, want)
		}
		if counts.Tasks["FAILURE"] != want {
			return fmt.Errorf("got %v, want %d failures", counts, want)
		}
		return nil
	})
}

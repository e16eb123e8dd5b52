package security

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"syscall"
	"testing"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

const sum = `{"type":"test.main.add","args":{"x":1,"y":2}}`

// key creates an API key for a user.
func (s *target) key(user, name string, flags ...string) string {
	return strings.TrimSpace(s.ps[0].CLI(append([]string{"apikey", "add", name, "--for", user}, flags...)...))
}

// testLimitedKeys checks what keys with few rights can do to the tasks and workflows of their user.
func testLimitedKeys(t *testing.T, s *target) {
	p, login := s.ps[1], s.user(t, "dora", []string{"tasks:write"}, nil)
	start := func(path, body string) (id string) {
		var answer struct{ ID string }
		if err := json.Unmarshal(p.Request(200, "POST", path, body, harness.Bearer(login)...).Body, &answer); err != nil {
			t.Fatal(err)
		}
		return answer.ID
	}
	task := "/task/" + start("/task?wait=1m", sum)
	workflow := "/workflows/" + start("/workflows?wait=1m", `{"steps":[{"name":"a",`+sum[1:]+`]}`)
	waiting := "/task/" + start("/task", `{"delay":"1h",`+sum[1:])
	viewer := harness.Bearer(s.key("dora", "viewer", "--read-only"))
	other := harness.Bearer(s.key("dora", "other", "--allow", "test.main.echo"))
	adder := harness.Bearer(s.key("dora", "adder", "--allow", "test.main.add"))

	p.Request(200, "GET", "/task", "", viewer...)
	p.Request(403, "POST", waiting+"/cancel", "", viewer...)
	p.Request(200, "POST", waiting+"/cancel", "", other...)
	p.Request(200, "POST", "/tasks/delete?all=true", "", other...) // it skips them all
	p.Request(403, "POST", workflow+"/rerun", "", other...)
	for _, path := range []string{task, workflow} {
		p.Request(403, "DELETE", path, "", viewer...)
		p.Request(403, "DELETE", path, "", other...)
		p.Request(200, "GET", path, "", viewer...)
		p.Request(200, "DELETE", path, "", adder...)
	}
	p.Request(422, "POST", "/apikeys", `{"name":"a","read_only":true,"scopes":["admin"]}`, harness.Bearer(s.admin)...)
}

// testRevokedSchedules checks that the schedules and webhooks of a key stop with it, and can be resumed.
func testRevokedSchedules(t *testing.T, s *target) {
	p, login := s.ps[1], harness.Bearer(s.user(t, "ops", []string{"admin"}, nil))
	key := harness.Bearer(s.key("ops", "leaked"))
	p.Request(200, "POST", "/schedules", `{"name":"of-key","cron":"@yearly","task":`+sum+`}`, key...)
	p.Request(200, "POST", "/schedules", `{"name":"of-login","cron":"@yearly","task":`+sum+`}`, login...)
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer receiver.Close()
	hook := `{"url":"` + receiver.URL + `"}`
	p.Request(200, "PUT", "/webhooks/hook", hook, key...)

	said := s.ps[2].CLI("apikey", "rm", "leaked")
	harness.CheckContains(t, said, "of-key", "pytasks schedule resume", "hook", "pytasks webhook set")
	if strings.Contains(said, "of-login") {
		t.Errorf("the command names a schedule of a login: %s", said)
	}
	check := func(stopped bool) {
		t.Helper()
		for path, want := range map[string]bool{"/schedules/of-key": stopped, "/schedules/of-login": false, "/webhooks/hook": stopped} {
			var got struct {
				Paused bool
				State  string
			}
			if err := s.ps[0].GetJSON(path, &got, login...); err != nil || (got.Paused || got.State == "disabled") != want {
				t.Errorf("%s: got %+v, %v; want it stopped: %t", path, got, err, want)
			}
		}
	}
	check(true)
	s.ps[2].CLI("schedule", "resume", "of-key")
	p.Request(200, "PUT", "/webhooks/hook", hook, login...)
	check(false)
	p.Request(200, "DELETE", "/webhooks/hook", "", login...)
}

// testStalledNode sends requests to a stopped node after their keys and tokens were revoked. When the node
// continues, it reads them before it learns of that.
func testStalledNode(t *testing.T, s *target) {
	for _, p := range s.ps {
		p.Token = s.admin // the harness needs it to find the leader
		defer func() { p.Token = "" }()
	}
	leader := s.ps.Leader()
	stalled, write := s.ps.Without(leader)[0], []string{"tasks:write"}
	s.user(t, "stall-key", write, nil)
	s.user(t, "stall-rights", write, nil)
	cases := []struct {
		token, method, path, body string // the request that revokes the token
		want                      int
	}{
		{s.key("stall-key", "k"), "DELETE", "/apikeys/stall-key/k", "", 401},
		{s.key("stall-rights", "k"), "POST", "/users", `{"name":"stall-rights","scopes":[]}`, 403},
		{s.user(t, "stall-password", write, nil), "POST", "/users/stall-password/password", `{"new":"another one"}`, 401},
		{s.user(t, "stall-removed", write, nil), "DELETE", "/users/stall-removed", "", 401},
	}
	var waiting struct{ ID string }
	queued := leader.Request(200, "POST", "/task", `{"delay":"1h",`+sum[1:], harness.Bearer(s.admin)...)
	if err := json.Unmarshal(queued.Body, &waiting); err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		stalled.Request(200, "GET", "/whoami", "", harness.Bearer(c.token)...) // the first use of a key waits for a commit
	}

	stalled.Signal(syscall.SIGSTOP)
	defer stalled.Signal(syscall.SIGCONT)
	addr := strings.TrimPrefix(stalled.URL, "http://")
	var revoking sync.WaitGroup // each request waits a while for the stopped node
	conns := make([]net.Conn, len(cases))
	for i, c := range cases {
		revoking.Go(func() {
			if a, err := leader.Send(c.method, c.path, c.body, harness.Bearer(s.admin)...); err != nil || a.Status != 200 {
				t.Errorf("%s %s: %v, %v", c.method, c.path, a, err)
			}
		})
		var err error
		if conns[i], err = net.Dial("tcp", addr); err != nil {
			t.Fatal(err)
		}
		defer conns[i].Close()
	}
	revoking.Wait()
	for i, c := range cases {
		fmt.Fprintf(conns[i], "POST /task/%s/cancel HTTP/1.1\r\nHost: %s\r\nAuthorization: Bearer %s\r\n\r\n",
			waiting.ID, addr, c.token)
	}
	stalled.Signal(syscall.SIGCONT)
	for i, c := range cases {
		answer, err := http.ReadResponse(bufio.NewReader(conns[i]), nil)
		if err != nil || answer.StatusCode != c.want && answer.StatusCode != 503 { // it may have lost the leader
			t.Errorf("after %s %s: got %v, %v; want %d", c.method, c.path, answer, err, c.want)
		}
	}
	var task wire.Revoked
	if err := leader.GetJSON("/task/"+waiting.ID, &task, harness.Bearer(s.admin)...); err != nil || task.Status != "SCHEDULED" {
		t.Errorf("the task is %s, %v; want SCHEDULED", task.Status, err)
	}
	leader.CLI("task", "cancel", waiting.ID)
	s.ps.WaitReady()
}

package commands

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/client/clienttest"
)

// script answers GET requests for one path with one body after the other. It repeats the last one
// and calls then each time.
type script struct {
	path   string
	bodies []string
	then   func()

	mu sync.Mutex
	at int // guarded by mu
}

func (s *script) answer(w http.ResponseWriter, r *http.Request) bool {
	if r.Method != http.MethodGet || r.URL.Path != s.path {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.at >= len(s.bodies) && s.then != nil {
		s.then()
	}
	body := s.bodies[min(s.at, len(s.bodies)-1)]
	s.at++
	if strings.HasPrefix(body, "5") {
		w.WriteHeader(http.StatusInternalServerError)
	}
	fmt.Fprint(w, body)
	return true
}

// watched runs a command line until a script has ended, and returns the output.
func watched(t *testing.T, s *script, args ...string) (code int, out, errs string) {
	t.Helper()
	api, url := clienttest.New(t)
	ctx, stop := context.WithCancelCause(t.Context())
	s.then = func() { stop(errors.New("stopped by a signal")) }
	api.Override = s.answer
	var stdout, stderr strings.Builder
	c := &CLI{Console: console.Console{In: strings.NewReader(""), Out: &stdout, Err: &stderr, Refresh: time.Millisecond, Getenv: func(string) string { return "" }}}
	code = c.Execute(ctx, append(args, "--addr", url))
	return code, stdout.String(), stderr.String()
}

func taskPage(status ...string) string {
	var items []string
	for i, s := range status {
		items = append(items, fmt.Sprintf(`{"id": "t%d", "status": %q, "type": "p.m.f"}`, i, s))
	}
	return `{"items": [` + strings.Join(items, ",\n") + `]}`
}

// TestWatch: --watch prints the output when it has changed, and continues after a failed request.
func TestWatch(t *testing.T) {
	pages := &script{path: "/task", bodies: []string{taskPage("PENDING"), taskPage("PENDING"), "5 {}", taskPage("STARTED"), taskPage("STARTED", "SUCCESS")}}
	code, out, errs := watched(t, pages, "task", "ls", "-w")
	if code != 0 || errs != "" {
		t.Errorf("got exit code %d, %q", code, errs)
	}
	want := []string{"ID", "t0 PENDING", "", "! http", "", "ID", "t0 STARTED", "", "ID", "t0 STARTED", "t1 SUCCESS"}
	lines := strings.Split(strings.TrimSpace(out), "\n")
	for i, line := range lines {
		words := strings.Fields(line)
		switch {
		case len(words) > 2 && words[0] != "!":
			line = words[0] + " " + words[2]
		}
		if i >= len(want) || !strings.HasPrefix(line, want[i]) {
			t.Errorf("line %d: got %q", i, line)
		}
	}
	if len(lines) != len(want) {
		t.Errorf("got %d lines, want %d:\n%s", len(lines), len(want), out)
	}

	pages = &script{path: "/task", bodies: pages.bodies}
	code, out, errs = watched(t, pages, "task", "ls", "--json", "--watch")
	lines = strings.Split(strings.TrimSpace(out), "\n")
	if code != 0 || len(lines) != 3 || strings.Count(errs, "returned 500") != 1 {
		t.Fatalf("got exit code %d, %q, %q; want three lines and one error", code, out, errs)
	}
	for i, line := range lines {
		var tasks []client.Task
		if err := json.Unmarshal([]byte(line), &tasks); err != nil || tasks[0].Status != []string{"PENDING", "STARTED", "STARTED"}[i] {
			t.Errorf("line %d is %s, %v", i, line, err)
		}
	}
}

// TestWatchErrors: --watch ends if the first request fails, but not if the command reports problems
// of the cluster.
func TestWatchErrors(t *testing.T) {
	for _, args := range []string{"task ls", "node ls", "pack ls", "cluster status"} {
		words := append(strings.Fields(args), "--watch", "--addr", clienttest.DeadAddr(t))
		if code, out, errs := runCLI(t, nil, words...); code != console.ExitUnreachable || out != "" || !strings.Contains(errs, "cannot reach") {
			t.Errorf("%s: got %d, %q, %q", args, code, out, errs)
		}
	}
	if code, _, errs := watched(t, &script{path: "/task", bodies: []string{`5 {}`}}, "task", "ls", "--watch"); code != console.ExitFailed || !strings.Contains(errs, "500") {
		t.Errorf("refused: got %d, %q", code, errs)
	}
	if code, _, errs := runCLI(t, nil, "task", "ls", "--watch", "--limit", "0"); code != console.ExitUsage || !strings.Contains(errs, "--limit 0") {
		t.Errorf("usage: got %d, %q", code, errs)
	}
	sick := &script{path: "/cluster", bodies: []string{
		`{"leader": "a", "health": {"problems": [{"message": "Node b is down."}, {"message": "No more nodes can fail."}]}}`,
		`{"leader": "a", "health": {"notes": ["Any one node can fail."]}}`,
	}}
	code, out, errs := watched(t, sick, "cluster", "status", "--watch")
	bad, good, changed := strings.Cut(out, "\n\n")
	if code != 0 || errs != "" || !changed || !strings.Contains(bad, "the cluster has 2 problems") || strings.Contains(good, "problem") || !strings.Contains(good, "Any one node can fail") {
		t.Errorf("got %d, %q, %q", code, out, errs)
	}
}

// taskBodies returns the states of a task, one after the other.
func taskBodies(end string) []string {
	return []string{
		`{"id": "i", "status": "PENDING"}`, `{"id": "i", "status": "PENDING"}`,
		`{"id": "i", "status": "PENDING", "pending_reason": "12 tasks wait before it"}`,
		`{"id": "i", "status": "PENDING", "pending_reason": "9 tasks wait before it"}`,
		`{"id": "i", "status": "STARTED", "attempt": 1, "node": "n1"}`,
		`{"id": "i", "status": "STARTED", "attempt": 1, "node": "n1", "progress": {"fraction": 0.4, "text": "halfway"}}`,
		`{"id": "i", "status": "STARTED", "attempt": 1, "node": "n1", "progress": {"fraction": 0.401, "text": "halfway"}}`,
		end,
	}
}

const (
	succeeded = `{"id": "i", "status": "SUCCESS", "result": 3, "started_at": "2030-01-01T00:00:00Z", "finished_at": "2030-01-01T00:00:02Z"}`
	failed    = `{"id": "i", "status": "FAILURE", "reason": "error", "error": {"type": "E", "message": "no"}}`
)

func TestTaskWatch(t *testing.T) {
	states := func(out string) string { // without the times
		var lines []string
		for line := range strings.Lines(out) {
			if _, rest, ok := strings.Cut(line, " "); ok && !strings.HasPrefix(line, "result") {
				line = rest
			}
			lines = append(lines, strings.TrimSpace(line))
		}
		return strings.Join(lines, "; ")
	}
	const upTo = "PENDING; PENDING: 12 tasks wait before it; STARTED, attempt 1 on n1; STARTED, attempt 1 on n1, 40% halfway; "
	code, out, errs := watched(t, &script{path: "/task/i", bodies: taskBodies(succeeded)}, "task", "watch", "i")
	if want := upTo + "SUCCESS after 2s; result 3"; code != 0 || states(out) != want || errs != "" {
		t.Errorf("got %d, %q, %q, want %q", code, states(out), errs, want)
	}
	code, out, errs = watched(t, &script{path: "/task/i", bodies: taskBodies(failed)}, "task", "watch", "i")
	if code != console.ExitFailed || states(out) != upTo+"FAILURE" || !strings.Contains(errs, "FAILURE (error): E: no") {
		t.Errorf("got %d, %q, %q", code, states(out), errs)
	}
	code, out, errs = watched(t, &script{path: "/task/i", bodies: taskBodies(failed)}, "task", "watch", "i", "--json")
	if lines := strings.Split(strings.TrimSpace(out), "\n"); code != console.ExitFailed || strings.Contains(errs, "See ") || len(lines) != 5 || lines[4] != string(compact(json.RawMessage(failed))) {
		t.Errorf("got %d, %q", code, out)
	}
	if code, out, errs := watched(t, &script{path: "/none", bodies: []string{"{}"}}, "task", "watch", "none"); code != console.ExitFailed || out != "" || errs != "pytasks: There is no task with the id none.\n" {
		t.Errorf("got %d, %q, %q", code, out, errs)
	}
	if code, _, _ := runCLI(t, nil, "task", "watch", "i", "--addr", clienttest.DeadAddr(t)); code != console.ExitUnreachable {
		t.Errorf("got exit code %d, want %d", code, console.ExitUnreachable)
	}
	if code, _, _ := runCLI(t, nil, "task", "watch"); code != console.ExitUsage {
		t.Errorf("got exit code %d, want %d", code, console.ExitUsage)
	}
}

// TestLogsSeparate: the log of the task and the states go to different outputs, and the log is
// complete.
func TestLogsSeparate(t *testing.T) {
	for _, c := range []struct{ line, out, err string }{
		{"task watch i --logs", "printed\nby the task\n", "SUCCESS after 2s\nresult 3\n"},
		{"task watch i --logs --json", `"result":3`, "printed\nby the task\n"},
		{"run test.main.add x=1 --wait --logs", "3\n", "warning: no live node has gpu=yes\nprinted\nby the task\n"},
	} {
		states := &script{path: "/task/i", bodies: taskBodies(succeeded)}
		api, url := clienttest.New(t)
		api.Override = func(w http.ResponseWriter, r *http.Request) bool {
			switch {
			case r.URL.Path == "/task" && r.Method == http.MethodPost:
				fmt.Fprint(w, `{"id": "i", "status": "PENDING", "warnings": ["no live node has gpu=yes"]}`)
			case r.URL.String() == "/task/i/logs?follow=1":
				fmt.Fprint(w, "printed\nby the task\n")
			default:
				return states.answer(w, r)
			}
			return true
		}
		code, out, errs := runCLI(t, nil, append(strings.Fields(c.line), "--addr", url)...)
		if code != 0 || !strings.Contains(out, c.out) || !strings.HasSuffix(errs, c.err) {
			t.Errorf("%s: got %d, %q, %q", c.line, code, out, errs)
		}
	}
	if code, _, errs := runCLI(t, nil, "run", "test.main.add", "--logs"); code != console.ExitUsage || !strings.Contains(errs, "needs --wait") {
		t.Errorf("--logs alone: got %d, %q", code, errs)
	}
}

package commands

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/client/clienttest"
)

// runCLI executes one command line and returns its exit code and what it printed.
func runCLI(t *testing.T, env map[string]string, args ...string) (code int, out, errs string) {
	t.Helper()
	return runCLIUntil(t.Context(), env, args...)
}

// runCLIUntil is runCLI for a command that runs until ctx ends.
func runCLIUntil(ctx context.Context, env map[string]string, args ...string) (code int, out, errs string) {
	var stdout, stderr strings.Builder
	c := &CLI{Console: console.Console{In: strings.NewReader("41\n"), Out: &stdout, Err: &stderr, Getenv: func(name string) string { return env[name] }}}
	code = c.Execute(ctx, args)
	return code, stdout.String(), stderr.String()
}

func TestExitCodes(t *testing.T) {
	_, url := clienttest.New(t)
	dead := clienttest.DeadAddr(t)
	for _, tt := range []struct {
		line string
		code int
		out  string // part of stdout
		err  string // part of stderr
	}{
		{"", 0, "Usage:", ""},
		{"version", 0, "pytasks ", ""},
		{"version --json", 0, `"version":`, ""},
		{"task", 0, "Available Commands:", ""},
		{"sart", 2, "", `did you mean "start"`},
		{"status", 2, "", "did you mean `pytasks cluster status`?"},
		{"workflow status nightly", 2, "", "did you mean `pytasks workflow get`?"},
		{"task gte 1", 2, "", `did you mean "get"`},
		{"task gte 1 --addr 127.0.0.1:1", 2, "", `did you mean "get"`},
		{"task get", 2, "", "needs ID"},
		{"task get a b", 2, "", `got "b" as well`},
		{"run test.main.add --countdown 5", 2, "", `did you mean "--delay"`},
		{"run test.main.add --priorty 5", 2, "", `did you mean "--priority"?`},
		{"run", 2, "", "needs a task type"},
		{"run --addr " + dead + " --memory 16 test.main.add", 2, "", "16GB or 16MB"},
		{"exec --addr " + dead + " --memory 16 true", 255, "", "16GB or 16MB"},
		{"submit --addr " + dead + " --memory 16 true", 255, "", "16GB or 16MB"},
		{"spread --addr " + dead + " --memory 16 true", 255, "", "16GB or 16MB"},
		{"run test.main.add x=1 --addr " + dead, 3, "", dead},
		{"run test.main.add x=1 y=two --addr " + url, 2, "", "y of test.main.add must be an int"},
		{"run test.main.sub x=1 --addr " + url, 2, "", `did you mean "test.main.add"`},
		{"run add.delay x=1 --addr " + url, 2, "", "add.delay is how Celery calls a task; write `pytasks call test.main.add`, and --delay"},
		{"run add x=1 --addr " + url, 2, "", `did you mean "test.main.add"`},
		{"run test.main.fail --addr " + url, 2, "", "test.main.fail needs message; add message=..."},
		{"run test.main.add x=1 y=2 --addr " + url, 0, "0192f0c1-", ""},
		{"run test.main.add x=1 y=2 --wait --addr " + url, 0, "3\n", ""},
		{"run test.main.add x=1 y=2 --wait --json --addr " + dead + "," + url, 0, `"status":"SUCCESS"`, ""},
		{"run test.main.add x=- y=1 --wait --addr " + url, 0, "42\n", ""},
		{"run test.main.fail message=boom --wait --addr " + url, 1, "", "FAILURE (error): Error: boom\nline 1"},
		{"run test.main.fail message=boom --wait --addr " + url, 1, "", "\nSee " + url + "/#task/0192f0c1-"},
		{"run test.main.fail message=boom --addr " + url, 0, "0192f0c1-", ""},
		{"task get 0192f0c1-0000-7000-8000-000000000001 --addr " + url, 0, "result    3", ""},
		{"task get 0192f0c1-0000-7000-8000-000000000001 --json --addr " + url, 0, `"result":3`, ""},
		{"task get 0192f0c1-0000-7000-8000-00000000000 --addr " + url, 2, "", "more than one task"},
		{"task get 0192f0c2 --addr " + url, 1, "", "There is no task"},
		{"task cancel 0192f0c10000 --addr " + url, 2, "", "more than one task"},
		{"task get nope --addr " + url, 1, "", "There is no task with the id nope"},
		{"task cancel nope --addr " + url, 1, "", "already finished"},
		{"task ls --limit 0 --addr " + url, 2, "", "--limit 0"},
		{"task ls --addr " + url, 0, "ID ", ""},
		{"task ls --addr " + dead, 3, "", "cannot reach " + dead},
		{"task ls --addr " + dead, 3, "", "--addr or PYTASKS_ADDR"},
		{"node ls --addr " + url, 0, "a     leader  alive", ""},
		{"node ls --addr " + url, 0, "alive           1      1.5 of 4  1.5 GB of 8 GB  1 of 2", ""},
		{"node ls --addr " + url, 0, "b     voter   alive, drained  0      0 of 2    0 bytes         0 of 0", ""},
		{"task explain 0192f0c1-0000-7000-8000-000000000001 --addr " + url, 0, "PENDING: needs 64 GB of memory; the largest node, b, has 32 GB\nAsk for less.\n\nNODE", ""},
		{"node drain b --addr " + url, 0, "b is drained", ""},
		{"node drain a --addr " + url, 1, "", "a is the last node that takes tasks"},
		{"node drain a --force --no-wait --timeout 1s --addr " + url, 0, "a is draining", ""},
		{"node drain c --addr " + url, 1, "", "c is not in the cluster"},
		{"node drain b --timeout -1s --addr " + url, 2, "", "must not be negative"},
		{"node resume b --json --addr " + url, 0, `"status":"resumed"`, ""},
		{"node label a zone=eu gpu- --addr " + url, 0, "labels of a changed", ""},
		{"node label a zone --addr " + url, 2, "", `"zone" is not a label`},
		{"node label a zone= --addr " + url, 2, "", `"zone=" is not a valid label`},
		{"node label a --addr " + url, 2, "", "labels such as zone=eu"},
		{"node ls --addr " + url, 0, "gpu=yes,zone=eu", ""},
		{"run test.main.add x=1 y=2 --where zone --addr " + url, 2, "", "--where zone is not a label"},
		{"cluster stepdown --addr " + url, 0, "b is the leader now", ""},
		{"node ls --json --addr " + url, 0, `{"leader": "a"`, ""},
		{"node rm b --addr " + url, 0, "removed b", ""},
		{"token --password-file /no/such/file --addr " + url, 1, "", `logged "created the first user of this cluster"`},
		{"token --user bob --password-file /no/such/file --addr " + url, 1, "", "no such file or directory\n"},
		{"node ls --addr ftp://x", 2, "", "not the address of a node"},
		{"bench --tasks 0", 2, "", "--tasks 0"},
	} {
		t.Run(tt.line, func(t *testing.T) {
			code, out, errs := runCLI(t, nil, strings.Fields(tt.line)...)
			if code != tt.code {
				t.Errorf("got exit code %d, want %d", code, tt.code)
			}
			if !strings.Contains(out, tt.out) || tt.out == "" && out != "" {
				t.Errorf("got %q on stdout, want %q", out, tt.out)
			}
			if !strings.Contains(errs, tt.err) || tt.err == "" && errs != "" {
				t.Errorf("got %q on stderr, want %q", errs, tt.err)
			}
			if code != 0 && !strings.HasPrefix(errs, "pytasks: ") {
				t.Errorf("got %q on stderr, want it to begin with the program's name", errs)
			}
		})
	}
}

// TestStack: `task stack` keeps the lines of the stack, but replaces characters that could control the
// terminal.
func TestStack(t *testing.T) {
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path == "/task/i/stack" {
			io.WriteString(w, "Thread MainThread\n  here\x1b]0;title\a\n")
		}
		return r.URL.Path == "/task/i/stack"
	}
	if code, out, errs := runCLI(t, nil, "task", "stack", "i", "--addr", url); code != 0 || out != "Thread MainThread\n  here\uFFFD]0;title\uFFFD\n" {
		t.Errorf("got %d, %q, %q", code, out, errs)
	}
}

// TestErrorOfTask: an error message from the API cannot control the terminal.
func TestErrorOfTask(t *testing.T) {
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		w.WriteHeader(http.StatusBadRequest)
		io.WriteString(w, `{"message": "no\u001b[2J", "code": "bad_request"}`)
		return true
	}
	if _, _, errs := runCLI(t, nil, "task", "stack", "i", "--addr", url); !strings.Contains(errs, "no\uFFFD[2J") {
		t.Errorf("got %q, want the error without its escape sequence", errs)
	}
}

// TestLogsThatWereNotKept: `task logs` says why the log of a cancelled or lost task is missing.
func TestLogsThatWereNotKept(t *testing.T) {
	for _, tt := range []struct{ task, log, out, err string }{
		{`{"id": "i", "status": "REVOKED", "attempt": 1}`, "", "", "task i was cancelled, so its log was not kept\n"},
		{`{"id": "i", "status": "REVOKED", "attempt": 1}`, "of an earlier attempt\n", "of an earlier attempt\n", ""},
		{`{"id": "i", "status": "REVOKED", "attempt": 0}`, "", "", ""},
		{`{"id": "i", "status": "SUCCESS", "attempt": 1}`, "", "", ""},
		{`{"id": "i", "status": "STARTED", "attempt": 1}`, "", "", "task i has printed nothing yet\nSee URL/#task/i\n"},
		{`{"id": "i", "status": "FAILURE", "reason": "worker_lost"}`, "", "", "the node that ran task i was lost, and the log with it\n"},
	} {
		api, url := clienttest.New(t)
		api.Override = func(w http.ResponseWriter, r *http.Request) bool {
			if r.URL.Path == "/task/i/logs" {
				io.WriteString(w, tt.log)
			} else {
				io.WriteString(w, tt.task)
			}
			return true
		}
		code, out, errs := runCLI(t, nil, "task", "logs", "i", "--addr", url)
		errs = strings.ReplaceAll(errs, url, "URL")
		if code != 0 || out != tt.out || errs != tt.err {
			t.Errorf("%s: got %d, %q, %q, want 0, %q, %q", tt.task, code, out, errs, tt.out, tt.err)
		}
	}
}

// TestFailedAttempts: commands that follow a task say once why an attempt failed, and when the next one
// starts.
func TestFailedAttempts(t *testing.T) {
	due := time.Now().Add(time.Hour + 10*time.Second).Format(time.RFC3339)
	for _, args := range [][]string{{"task", "watch", "i"}, {"run", "test.main.add", "x=1", "y=2", "--wait", "--logs"}} {
		api, url := clienttest.New(t)
		polls := 0
		api.Override = func(w http.ResponseWriter, r *http.Request) bool {
			if r.URL.Path == "/task/i" {
				polls++
			}
			switch {
			case r.Method == http.MethodPost:
				io.WriteString(w, `{"id": "i", "status": "PENDING"}`)
			case r.URL.Path != "/task/i":
				return r.URL.Path == "/task/i/logs"
			case polls < 5:
				fmt.Fprintf(w, `{"id": "i", "status": "RETRY", "attempt": 1, "due_at": %q,
					"attempts": [{"attempt": 1, "node": "n2", "reason": "error", "message": "disk\n full"}]}`, due)
			default:
				io.WriteString(w, `{"id": "i", "status": "SUCCESS", "attempt": 2, "result": 1}`)
			}
			return true
		}
		code, out, errs := runCLI(t, nil, append(args, "--addr", url)...)
		const want = "attempt 1 on n2 failed: disk"
		if code != 0 || strings.Count(out+errs, want) != 1 || !strings.Contains(out+errs, "; the next one starts in 1h0m") {
			t.Errorf("%q: got %d, %q, %q, want %q once", args, code, out, errs, want)
		}
	}
}

// TestTokenIsNew: `pytasks token` prints the token of the running node, not an old one from
// PYTASKS_TOKEN.
func TestTokenIsNew(t *testing.T) {
	_, url := clienttest.New(t)
	env := map[string]string{"PYTASKS_TOKEN": "old", "XDG_RUNTIME_DIR": t.TempDir()}
	dir := client.LocalTokenDir(func(name string) string { return env[name] })
	token, _, err := client.WriteLocalToken(dir, strings.TrimPrefix(url, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	if code, out, errs := runCLI(t, env, "token", "--addr", url); code != console.ExitOK || out != token+"\n" {
		t.Errorf("got exit code %d, %q, %q; want the token %s", code, out, errs, token)
	}
}

// TestNeedsToken: if a node asks for a token, the error says where to find the first password.
func TestNeedsToken(t *testing.T) {
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, _ *http.Request) bool {
		clienttest.AnswerError(w, http.StatusUnauthorized, "token_missing", "This endpoint requires a token.")
		return true
	}
	code, _, errs := runCLI(t, nil, "task", "ls", "--addr", url)
	if code != console.ExitFailed || !strings.Contains(errs, "The first user of a cluster is admin. The password is in the file admin-password") {
		t.Errorf("got exit code %d, %q", code, errs)
	}
}

// TestTaskPrefix: the beginning of an id is enough if only one task matches it.
func TestTaskPrefix(t *testing.T) {
	api, url := clienttest.New(t)
	id := api.Add(&clienttest.Task{Type: "test.main.add", Args: json.RawMessage(`{"x":1,"y":2}`)}, "")
	for _, command := range []string{"get", "watch"} {
		if code, out, errs := runCLI(t, nil, "task", command, id[:8], "--addr", url); code != 0 || !strings.Contains(out, "3") {
			t.Errorf("task %s %s: exit code %d, %q, %q; want the task", command, id[:8], code, out, errs)
		}
	}
}

// TestHTTPS: commands reach a node with HTTPS if --ca is given. Otherwise the error says what to
// do.
func TestHTTPS(t *testing.T) {
	api := &clienttest.API{Hosts: map[string]int{}}
	server := httptest.NewTLSServer(api)
	defer server.Close()
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		addr, ca string
		code     int
		err      string
	}{
		{server.URL, ca, 0, ""},
		{server.URL, "", 3, "pass the CA certificate of the cluster with --ca"},
		{server.URL, server.URL, 2, "--ca: open"},
		{strings.Replace(server.URL, "https", "http", 1), ca, 1, "uses HTTPS: write --addr " + server.URL},
	} {
		code, _, errs := runCLI(t, map[string]string{"PYTASKS_CA": tt.ca}, "node", "ls", "--addr", tt.addr)
		if code != tt.code || !strings.Contains(errs, tt.err) {
			t.Errorf("%s with CA %q: exit code %d, %q; want %d, %q", tt.addr, tt.ca, code, errs, tt.code, tt.err)
		}
	}
}

func TestAddrFromEnvironment(t *testing.T) {
	_, url := clienttest.New(t)
	env := map[string]string{"PYTASKS_ADDR": clienttest.DeadAddr(t) + ", " + url}
	if code, _, errs := runCLI(t, env, "node", "ls"); code != 0 {
		t.Errorf("got exit code %d, %s, want PYTASKS_ADDR to be used", code, errs)
	}
	if code, _, _ := runCLI(t, env, "node", "ls", "--addr", clienttest.DeadAddr(t)); code != 3 {
		t.Errorf("got exit code %d, want 3: the flag wins over the environment", code)
	}
}

// TestRunNamesItsTaskWhenStopped: if the user stops waiting, the error contains the id of the task.
func TestRunNamesItsTaskWhenStopped(t *testing.T) {
	api, url := clienttest.New(t)
	ctx, stop := context.WithCancelCause(t.Context())
	api.Override = func(_ http.ResponseWriter, r *http.Request) bool {
		if strings.HasPrefix(r.URL.Path, "/task/") {
			stop(errors.New("stopped by a signal"))
			<-r.Context().Done()
			return true
		}
		return false
	}
	var stderr strings.Builder
	c := &CLI{Console: console.Console{Out: io.Discard, Err: &stderr, Getenv: func(string) string { return "" }}}
	code := c.Execute(ctx, []string{"run", "test.main.add", "x=1", "y=2", "--wait", "--addr", url})
	const id = "0192f0c1-0000-7000-8000-000000000000"
	want := "stopped waiting for task " + id + ", which continues: stopped by a signal\nSee " + url + "/#task/" + id
	if code != 1 || !strings.Contains(stderr.String(), want) {
		t.Errorf("got exit code %d, %q, want 1 and %q", code, stderr.String(), want)
	}
}

// TestRunWithoutCluster: a node that has not joined a cluster yet knows no packs. The error
// explains this, instead of claiming that the task type does not exist.
func TestRunWithoutCluster(t *testing.T) {
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		switch r.URL.Path {
		case "/packs/test":
			clienttest.AnswerError(w, http.StatusNotFound, "not_found", "there is no pack test")
		case "/cluster":
			fmt.Fprintln(w, `{"node": "n", "health": {"problems": [{"message": "Node n has not joined a cluster yet."}]}}`)
		default:
			return false
		}
		return true
	}
	wantIn(t, execute(t, console.ExitFailed, "run", "test.main.add", "x=1", "y=2", "--addr", url), "Node n has not joined a cluster yet.")
}

// TestRunSendsOptions checks the body of POST /task, and that it contains only the options that the
// user set.
func TestRunSendsOptions(t *testing.T) {
	api, url := clienttest.New(t)
	var body map[string]any
	var key string
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodPost {
			key = r.Header.Get("Idempotency-Key")
			body = nil
			json.NewDecoder(r.Body).Decode(&body)
			w.Write([]byte(`{"id": "i", "status": "PENDING"}`))
			return true
		}
		return false
	}
	line := "run test.main.add x=1 y=2 --priority 0 --delay 1m30s --timeout 5s --expires 2m --deadline 2030-01-31T12:00:00Z --id my-id --tag a --tag b,c --max-attempts 4 --retry-on OSError,crash --where zone=eu,gpu=yes --cpu 0.5 --memory 4GB --gpu 0 --limit customer-42=3,10/m --release 1.0+5e40 --addr " + url
	if code, out, errs := runCLI(t, nil, strings.Fields(line)...); code != 0 || out != "i\n" {
		t.Fatalf("got exit code %d, %q, %q, want the id", code, out, errs)
	}
	got, _ := json.Marshal(body)
	want := `{"args":{"x":1,"y":2},"cpu":0.5,"deadline":"2030-01-31T12:00:00Z","delay":"1m30s","expires":"2m","gpu":0,"id":"my-id","limit":{"key":"customer-42","rate":"10/m","running":3},"memory":"4GB","priority":0,"release":"1.0+5e40","retry":{"max_attempts":4,"on":["OSError","crash"]},"tags":["a","b,c"],"timeout":"5s","type":"test.main.add","where":{"gpu":"yes","zone":"eu"}}`
	if string(got) != want {
		t.Errorf("got body %s, want %s", got, want)
	}
	if len(key) < 20 {
		t.Errorf("got Idempotency-Key %q, want a random one", key)
	}
	if code, _, errs := runCLI(t, nil, "run", "test.main.add", "x=1", "--addr", url, "--eta", "2030-01-01T00:00:00Z"); code != 0 {
		t.Fatalf("got exit code %d, %s, want 0", code, errs)
	}
	got, _ = json.Marshal(body)
	if want = `{"args":{"x":1},"eta":"2030-01-01T00:00:00Z","type":"test.main.add"}`; string(got) != want {
		t.Errorf("got body %s, want %s", got, want)
	}
}

// TestTaskListPages: task ls reads as many pages as --limit or --all need.
func TestTaskListPages(t *testing.T) {
	api, url := clienttest.New(t)
	const total = 2500
	for range total {
		api.Add(&clienttest.Task{Type: "test.main.add"}, "")
	}
	for _, tt := range []struct {
		flag  string
		want  int
		calls int
	}{{"--all", total, 3}, {"--limit=1200", 1200, 2}, {"--limit=1", 1, 1}, {"--all=false", 50, 1}} {
		before := len(api.Requests())
		code, out, errs := runCLI(t, nil, "task", "ls", "--json", tt.flag, "--addr", url)
		var tasks []client.Task
		if err := json.Unmarshal([]byte(out), &tasks); err != nil || code != 0 {
			t.Fatalf("%s: got exit code %d, %s, %v, want a JSON list", tt.flag, code, errs, err)
		}
		if calls := len(api.Requests()) - before; len(tasks) != tt.want || calls != tt.calls {
			t.Errorf("%s: got %d tasks in %d requests, want %d in %d", tt.flag, len(tasks), calls, tt.want, tt.calls)
		}
		if got, want := strings.Contains(errs, "the newest 50 tasks. Add --all"), tt.want == 50; got != want {
			t.Errorf("%s: got %q, want a note that the list stops: %v", tt.flag, errs, want)
		}
		if first := api.Order[total-1]; tasks[0].ID != first {
			t.Errorf("%s: got %s first, want the newest, %s", tt.flag, tasks[0].ID, first)
		}
	}
	empty, url := clienttest.New(t)
	if _, out, _ := runCLI(t, nil, "task", "ls", "--json", "--addr", url, "--status", "pending", "--tag", "t"); out != "[]\n" {
		t.Errorf("got %q of no tasks, want an empty list", out)
	}
	if got := empty.Requests()[0]; !strings.Contains(got, "status=PENDING") || !strings.Contains(got, "tag=t") {
		t.Errorf("got request %q, want the filters in it", got)
	}
}

// TestTaskListWide: `task ls --output wide` shows arguments and results, and needs only one request per
// page.
func TestTaskListWide(t *testing.T) {
	api, url := clienttest.New(t)
	api.FailedTasks(1)
	api.Add(&clienttest.Task{Type: "test.main.add", Args: json.RawMessage(`{"x":1,"y":2}`)}, "")
	long := api.Add(&clienttest.Task{Type: "test.main.echo", Args: json.RawMessage(`{"value":"` + strings.Repeat("ü", 100) + `"}`)}, "")
	api.Tasks[long].Status, api.Tasks[long].Result = "SUCCESS", json.RawMessage(`[1.0,2]`)
	code, out, errs := runCLI(t, nil, "task", "ls", "--output", "wide", "--addr", url)
	if seen := api.Requests(); code != 0 || len(seen) != 1 || !strings.Contains(seen[0], "fields=args%2Cresult") {
		t.Errorf("got %d, %q, requests %q", code, errs, seen)
	}
	for i, want := range []string{"ARGS  ", `{"value":"` + strings.Repeat("ü", 50) + "...  [1.0,2]", `{"x":1,"y":2}`, `{"message":"a"}`} {
		if line := strings.Split(out, "\n")[i]; !strings.Contains(line, want) {
			t.Errorf("line %d is %q, want %q in it", i, line, want)
		}
	}
	if !strings.Contains(out, "Error: a\n") {
		t.Errorf("the error of the failed task is missing:\n%s", out)
	}
	if code, _, errs := runCLI(t, nil, "task", "ls", "--output", "json", "--addr", url); code != console.ExitUsage || !strings.Contains(errs, "--json") {
		t.Errorf("another output: got %d, %q", code, errs)
	}
}

// TestAuditIsWhole: audit reads all pages of the audit log, or stops at --limit.
func TestAuditIsWhole(t *testing.T) {
	api, url := clienttest.New(t)
	const total = 25_000
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		after, _ := strconv.Atoi(r.URL.Query().Get("after"))
		limit, _ := strconv.Atoi(r.URL.Query().Get("limit"))
		for i := after + 1; i <= min(after+limit, total); i++ {
			fmt.Fprintf(w, "{\"index\":%d}\n", i)
		}
		return true
	}
	for flag, want := range map[string]int{"--limit=0": total, "--limit=12000": 12_000, "--after=24990": 10} {
		code, out, errs := runCLI(t, nil, "audit", flag, "--addr", url)
		if got := strings.Count(out, "\n"); code != 0 || got != want {
			t.Errorf("audit %s: exit code %d, %s, %d lines, want %d", flag, code, errs, got, want)
		}
	}
}

// TestShowTask: a running task is shown with its release and its progress.
func TestShowTask(t *testing.T) {
	var out strings.Builder
	c := &CLI{Console: console.Console{Out: &out}}
	err := c.showTask(&client.Task{ID: "1", Status: "STARTED", Release: "1.0+ab", Attempt: 1, Node: "n1", Progress: &client.Progress{Fraction: 0.254, Text: "step 2"}}, "http://n1/#task/1")
	if err != nil {
		t.Fatal(err)
	}
	wantIn(t, out.String(), "release   1.0+ab\n", "progress  25% step 2\n", "page      http://n1/#task/1\n")
}

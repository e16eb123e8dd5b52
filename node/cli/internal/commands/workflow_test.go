package commands

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

const workflowID = "0192f0c1-0000-7000-8000-000000000000"

// flowAPI fakes the API for one workflow with two steps. The workflow has finished when it is read for
// the third time.
type flowAPI struct {
	body  string // of the last POST
	reads int
	fails bool
}

func (f *flowAPI) serve(w http.ResponseWriter, r *http.Request) bool {
	if !strings.HasPrefix(r.URL.Path, "/workflows") {
		return false
	}
	if r.Method == http.MethodPost {
		body, _ := io.ReadAll(r.Body)
		f.body = string(body)
	}
	switch query := r.URL.Query(); {
	case strings.HasSuffix(r.URL.Path, "/cancel"):
		fmt.Fprintf(w, `{"id":%q,"status":"REVOKED"}`, workflowID)
	case strings.HasSuffix(r.URL.Path, "/rerun"):
		steps := `["charge"]`
		if strings.Contains(f.body, "changed") {
			steps = `[]`
		}
		fmt.Fprintf(w, `{"id":%q,"status":"STARTED","steps":%s}`, workflowID, steps)
	case r.Method == http.MethodPost:
		fmt.Fprintf(w, `{"id":%q,"status":"STARTED"}`, workflowID)
	case r.URL.Path == "/workflows":
		if name := query.Get("name"); name != "" && name != "nightly" || query.Get("id") != "" && !strings.HasPrefix(workflowID, query.Get("id")) {
			fmt.Fprint(w, `{"workflows":[]}`)
			return true
		}
		fmt.Fprintf(w, `{"workflows":[{"id":%q,"name":"nightly","status":"STARTED","step_count":2,"created_at":"2026-01-02T03:04:05Z"}]}`, workflowID)
	default:
		f.answer(w)
	}
	return true
}

func (f *flowAPI) answer(w io.Writer) {
	f.reads++
	status, charge := "STARTED", `"status":"STARTED","started_at":"2026-01-02T03:04:05Z","parts":{"total":4,"finished":1,"failed":0}`
	switch {
	case f.reads > 2 && f.fails:
		status, charge = "FAILURE", `"status":"FAILURE","error":{"type":"PartsFailed","message":"1 of 4 parts failed"}`
	case f.reads > 2:
		status, charge = "SUCCESS", `"status":"SUCCESS","started_at":"2026-01-02T03:04:05Z","finished_at":"2026-01-02T03:04:07Z","result":[1,2]`
	}
	fmt.Fprintf(w, `{"id":%q,"name":"nightly","status":%q,"steps":[{"name":"orders","task":"t1","status":"SUCCESS","result":5},
		{"name":"charge","task":"t2","after":["orders"],%s}]}`, workflowID, status, charge)
}

// TestTasksOfWorkflow: `task ls` accepts the name of a workflow.
func TestTasksOfWorkflow(t *testing.T) {
	api, url := clienttest.New(t)
	flow, query := &flowAPI{}, ""
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path == "/task" {
			query = r.URL.Query().Get("workflow")
		}
		return flow.serve(w, r)
	}
	if execute(t, console.ExitOK, "task", "ls", "--workflow", "nightly", "--addr", url); query != workflowID {
		t.Errorf("asked for the tasks of the workflow %q, want %s", query, workflowID)
	}
}

func TestWorkflowCommands(t *testing.T) {
	file := filepath.Join(t.TempDir(), "nightly.yaml")
	const definition = "name: nightly\nsteps:\n- {name: a, type: test.main.add, args: {day: 2026-12-24, x: 1, ratio: 1.5}}\n"
	if err := os.WriteFile(file, []byte(definition), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		line  string
		fails bool
		code  int
		out   string // part of stdout
		err   string // part of stderr
		body  string // that was sent
	}{
		{line: "run " + file, out: workflowID + "\n",
			body: `{"name":"nightly","steps":[{"name":"a","type":"test.main.add","args":{"day":"2026-12-24","x":1,"ratio":1.5}}]}`},
		{line: "run " + file + " --json", out: `"status":"STARTED"`},
		{line: "run " + file + " --wait", out: "charge  SUCCESS  -      2s    [1,2]", err: "charge SUCCESS after 2s\n"},
		{line: "run " + file + " --wait --json", out: `"status":"SUCCESS"`},
		{line: "run " + file + " --wait", fails: true, code: 1, out: "PartsFailed: 1 of 4 parts failed",
			err: "use `pytasks workflow rerun " + workflowID + "`"},
		{line: "run -", body: "41\n"},
		{line: "run nightly.py", code: 2, err: "there is no file nightly.py"},
		{line: "rerun nightly --script nightly.py", code: 1, err: "no such file"},
		{line: "run no.yaml", code: 2, err: "there is no file no.yaml"},
		{line: "ls --status started", out: "nightly  STARTED  2"},
		{line: "ls --json", out: `[{"id":"` + workflowID},
		{line: "get nightly", out: "charge  STARTED  1 of 4"},
		{line: "get 0192f0c1", out: "status  STARTED, 1 of 2 steps finished"},
		{line: "get " + workflowID + " --json", out: `"name":"nightly"`},
		{line: "get other", code: 2, err: "there is no workflow with the id or the name other"},
		{line: "watch nightly", out: "[1,2]", err: "charge STARTED\n"},
		{line: "cancel nightly", out: workflowID + " REVOKED\n"},
		{line: "rerun nightly", out: "runs again: charge", body: `{}`},
		{line: "rerun nightly --from charge", out: "runs again: charge", body: `{"from":"charge"}`},
		{line: "rerun nightly --changed", out: "no step of " + workflowID + " has changed", body: `{"only":"changed"}`},
		{line: "rerun nightly --changed --failed", code: 2, err: "use only one of"},
		{line: "rerun nightly --wait", out: "[1,2]", err: "charge SUCCESS"},
	} {
		t.Run(test.line, func(t *testing.T) {
			api, url := clienttest.New(t)
			flow := &flowAPI{fails: test.fails}
			api.Override = flow.serve
			code, out, errs := runCLI(t, map[string]string{"PYTASKS_ADDR": url}, append([]string{"workflow"}, strings.Fields(test.line)...)...)
			if code != test.code || !strings.Contains(out, test.out) || !strings.Contains(errs, test.err) || test.err == "" && errs != "" {
				t.Errorf("got %d\n%s\n%s\nwant %d, %q, %q", code, out, errs, test.code, test.out, test.err)
			}
			if test.body != "" && flow.body != test.body {
				t.Errorf("sent %s, want %s", flow.body, test.body)
			}
		})
	}
}

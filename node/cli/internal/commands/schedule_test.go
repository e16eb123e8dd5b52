package commands

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestScheduleCommands checks what the commands send, and what they print.
func TestScheduleCommands(t *testing.T) {
	api, url := clienttest.New(t)
	const nightly = `{"name":"nightly","cron":"0 3 * * *","timezone":"Europe/Berlin","task":{"type":"test.main.add","args":{"x":1}},` +
		`"missed":"one","overlap":"allow","next_runs":["2026-12-25T03:00:00+01:00","2026-12-26T03:00:00+01:00"],` +
		`"last_runs":[{"at":"2026-12-24T03:00:00+01:00","since":"2026-12-23T03:00:00+01:00","reason":"error","error":"no such type"}]}`
	sent := ""
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasPrefix(r.URL.Path, "/schedules") {
			return false
		}
		body, _ := io.ReadAll(r.Body)
		sent = r.Method + " " + r.URL.Path + " " + string(body)
		answer := nightly
		switch {
		case r.Method == http.MethodGet && r.URL.Path == "/schedules":
			answer = `{"schedules":[` + nightly + `]}`
		case strings.HasSuffix(r.URL.Path, "/pause"):
			answer = strings.Replace(nightly, "{", `{"paused":true,`, 1)
		case strings.HasSuffix(r.URL.Path, "/run"):
			answer = `{"id":"7","status":"PENDING"}`
		}
		_, _ = io.WriteString(w, answer)
		return true
	}
	workflow := filepath.Join(t.TempDir(), "billing.yaml")
	if err := os.WriteFile(workflow, []byte("name: bills\nsteps: []\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const next = "nightly runs next at 2026-12-25 03:00:00 Europe/Berlin, and then at 2026-12-26 03:00:00\n"
	for _, tt := range []struct {
		args []string
		sent string
		out  string // part of the output
	}{
		{[]string{"set", "nightly", "0 3 * * *", "test.main.add", "x=1", "--timezone", "Europe/Berlin", "--missed", "all", "--overlap", "forbid", "--tag", "t"},
			`POST /schedules {"name":"nightly","cron":"0 3 * * *","timezone":"Europe/Berlin","missed":"all","overlap":"forbid",` +
				`"task":{"type":"test.main.add","args":{"x":1},"tags":["t"]}}`, next},
		{[]string{"set", "once", "2030-01-31T12:00:00Z", "test.main.add", "x=1"},
			`POST /schedules {"name":"once","at":"2030-01-31T12:00:00Z","task":{"type":"test.main.add","args":{"x":1}}}`, next},
		{[]string{"set", "billing", "@monthly", "--workflow", workflow},
			`POST /schedules {"name":"billing","cron":"@monthly","workflow":{"name":"bills","steps":[]}}`, next},
		{[]string{"ls"}, "GET /schedules ",
			"nightly  0 3 * * *  2026-12-25 03:00:00 Europe/Berlin  2026-12-24 03:00:00  failed: no such type  test.main.add\n"},
		{[]string{"get", "nightly"}, "GET /schedules/nightly ",
			"next      2026-12-25 03:00:00\nnext      2026-12-26 03:00:00\nlast      2026-12-24 03:00:00 failed: no such type since 2026-12-23 03:00:00\n"},
		{[]string{"pause", "nightly"}, "POST /schedules/nightly/pause ", "nightly is paused\n"},
		{[]string{"resume", "nightly"}, "POST /schedules/nightly/resume ", next},
		{[]string{"run", "nightly"}, "POST /schedules/nightly/run ", "7\n"},
		{[]string{"rm", "nightly"}, "DELETE /schedules/nightly ", ""},
	} {
		args := append([]string{"schedule"}, append(tt.args, "--addr", url)...)
		if code, out, errs := runCLI(t, nil, args...); code != 0 || !strings.HasSuffix(out, tt.out) || sent != tt.sent {
			t.Errorf("%q: exit code %d, sent %s, printed\n%s%s\nwant %s and\n%s", tt.args, code, sent, out, errs, tt.sent, tt.out)
		}
	}
	sent = ""
	if code, _, errs := runCLI(t, nil, "schedule", "set", "s", "@daily", "sim.py::simulate", "--addr", url); code != console.ExitUsage || sent != "" {
		t.Errorf("a script: exit code %d, %s; want %d", code, errs, console.ExitUsage)
	}
}

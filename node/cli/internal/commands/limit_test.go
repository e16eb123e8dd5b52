package commands

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestLimitCommands checks what the commands send, and what they print.
func TestLimitCommands(t *testing.T) {
	api, url := clienttest.New(t)
	sent := ""
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if !strings.HasPrefix(r.URL.Path, "/limits") {
			return false
		}
		body, _ := io.ReadAll(r.Body)
		sent = r.Method + " " + r.URL.Path + " " + string(body)
		_, _ = io.WriteString(w, `{"limits":[{"type":"test.*","running":5,"rate":"100/m","paused":true,"started":4,"pending":1200,`+
			`"changed_at":"2026-12-24T03:00:00Z","changed_by":"ann"}]}`)
		return true
	}
	const typo = "warning: there is no task type tset.*; if this is a typo, run `pytasks limit rm tset.*`\n"
	for _, tt := range []struct {
		args string
		sent string
		out  string // part of the output
	}{
		{"set test.main.add --running 5 --rate 100/m", `PUT /limits/test.main.add {"rate":"100/m","running":5}`, ""},
		{"set test.* --running none", `PUT /limits/test.* {"running":null}`, ""},
		{"set * --rate none", `PUT /limits/* {"rate":null}`, ""},
		{"set tset.* --running 5", `PUT /limits/tset.* {"running":5}`, typo},
		{"pause test.main.add", `PUT /limits/test.main.add {"paused":true}`, ""},
		{"resume test.main.add", `PUT /limits/test.main.add {"paused":false}`, ""},
		{"rm test.main.add", `DELETE /limits/test.main.add `, ""},
		{"ls", "GET /limits ", "test.*  5 at once, 100/m, paused  4        1200     "},
	} {
		args := append([]string{"limit"}, append(strings.Fields(tt.args), "--addr", url)...)
		code, out, errs := runCLI(t, nil, args...)
		if code != console.ExitOK || sent != tt.sent || !strings.Contains(out+errs, tt.out) || tt.out == "" && out+errs != "" {
			t.Errorf("%s: exit code %d, sent %s, printed\n%s%s\nwant %s and\n%s", tt.args, code, sent, out, errs, tt.sent, tt.out)
		}
	}
	wantIn(t, execute(t, console.ExitUsage, "limit", "set", "a.b", "--running", "0", "--addr", url), "run `pytasks limit pause a.b`")
	wantIn(t, execute(t, console.ExitUsage, "limit", "set", "a.b", "3", "--addr", url), "write --running 3")
	wantIn(t, execute(t, console.ExitUsage, "limit", "set", "a.b", "--addr", url), "needs --running or --rate")
}

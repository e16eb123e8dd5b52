package dashboard

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/config"
)

// TestRights shows the same pages to an administrator and to somebody who may only read. Only the
// administrator sees the controls that change something.
func TestRights(t *testing.T) {
	u := newUser(t)
	ps := startCluster(t, nil, nil, nil)
	failed := ps[0].RunTask("test.main.fail", `{"message":"out of paper"}`).ID
	workflow := startWorkflow(ps[0], `{"steps":[{"name":"print","type":"test.main.fail","args":{"message":"out of paper"}}]}`)
	ps[0].Request(http.StatusOK, http.MethodPost, "/schedules", `{"name":"hourly","cron":"@hourly","task":{"type":"test.main.add","args":{"x":1,"y":2}}}`)
	file := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(file, []byte("correct horse battery"), 0o600); err != nil {
		t.Fatal(err)
	}
	ps[0].CLI("user", "add", "rita", "--scopes", "tasks:read", "--password-file", file)

	// A page has loaded when it shows the text.
	pages := []struct{ address, text, controls string }{
		{"overview", "Throughput", "Submit,Run a task,Access"},
		{"tasks?status=FAILURE", "out of paper", "Retry all"},
		{"task/" + failed, "Timeline", "Retry,Edit and run"},
		{"workflow/" + workflow, "1 of 1 finished", "Run failed steps again,Run again from here"},
		{"schedules", "Next firing", "Add a schedule"},
		{"schedules/hourly", "Last firings", "Run now,Pause,Edit,Remove"},
		{"packs", "Built in", "Install a pack"},
		{"nodes", "Free disk", "Drain,Edit labels,Add a node,Transfer leadership,Limit a task type"},
	}
	for name, password := range map[string]string{config.FirstUser: ps.AdminPassword(), "rita": "correct horse battery"} {
		u.Goto(ps[0].URL + "/#overview")
		u.signIn(name, password)
		for _, page := range pages {
			u.Goto(ps[0].URL + "/#" + page.address)
			u.sees(page.text)
			controls := strings.Split(u.Eval(`[...document.querySelectorAll("a, button")].map((e) => e.innerText).join("\n")`), "\n")
			for _, control := range strings.Split(page.controls, ",") {
				if got, want := slices.Contains(controls, control), name == config.FirstUser; got != want {
					t.Errorf("%s sees %q on the page %s: %v, want %v", name, control, page.address, got, want)
				}
			}
		}
		u.ClickNamed("link", name)
		u.ClickNamed("button", "Sign out")
	}
}

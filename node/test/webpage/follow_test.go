package webpage

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/browser"
	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const pack = `
import os, time
from pytasks import File, progress, task

@task(where={"at": "worker"})
def gated(gates: str):
    for n in (1, 2):
        progress(n / 4, "step\n\ndata: <b>%d" % n)
        while not os.path.exists(os.path.join(gates, str(n))):
            time.sleep(0.02)
    return "two\nlines"

@task
def large():
    with open("out.txt", "w") as out:
        out.write("in a file")
    return ["x" * 200_000, File("out.txt")]

@task
def fails():
    raise ValueError("out of\npaper")
`

// application is a web application with the guide's page, and a proxy that has the cluster under a subpath.
type application struct {
	url, api string
	report   atomic.Pointer[string]          // the answer to POST /report
	node     atomic.Pointer[harness.Process] // where the proxy sends new requests
	resumed  atomic.Pointer[string]          // the last Last-Event-ID that the proxy has seen
}

func startApplication(t *testing.T) *application {
	a := &application{}
	proxy := httptest.NewServer(http.StripPrefix("/tasks", &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			node, _ := url.Parse(a.node.Load().URL)
			r.SetURL(node)
			if id := r.In.Header.Get("Last-Event-ID"); id != "" {
				a.resumed.Store(&id)
			}
		},
	}))
	t.Cleanup(proxy.Close)
	a.api = proxy.URL + "/tasks"

	guide, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/guide/web.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, page, _ := strings.Cut(string(guide), "```html\n")
	page, _, _ = strings.Cut(page, "```")
	harness.CheckContains(t, page, "https://tasks.example.com")
	page = strings.Replace(page, "https://tasks.example.com", a.api, 1)
	mux := http.NewServeMux()
	mux.HandleFunc("GET /", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, page) })
	mux.HandleFunc("POST /report", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, *a.report.Load()) })
	site := httptest.NewServer(mux)
	t.Cleanup(site.Close)
	a.url = site.URL
	return a
}

// prepare makes the next page follow a task, with a ticket from a node.
func (a *application) prepare(from *harness.Process, id string) (ticket string) {
	ticket = harness.StringField(from.Request(200, "POST", "/task/"+id+"/ticket", "").Body, "ticket")
	a.report.Store(new(fmt.Sprintf(`{"task":%q,"ticket":%q}`, id, ticket)))
	return ticket
}

func TestPageFollowsTask(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	app, gates := startApplication(t), t.TempDir()
	flags := []string{"--anonymous", "none", "--cors-origin", app.url, "--log-level", "debug"}
	voters := harness.StartCluster(t, 3, flags...)
	light := voters.StartTemporary("worker", append(flags, "--label", "at=worker", "--task-read", gates)...)
	all := append(harness.Cluster{light}, voters...)
	all.WaitReady()
	token := voters[0].Login(config.FirstUser, voters.AdminPassword())
	for _, p := range all {
		p.Token = token
	}
	all.WaitVoters(3)
	light.CLI("pack", "install", harness.WriteFolder(t, "demo", "main.py", pack), "--addr", light.URL)

	page := browser.Open(t)
	sees := func(element, text string) {
		t.Helper()
		page.Until(fmt.Sprintf("document.getElementById(%q).textContent.includes(%q)", element, text))
	}
	open := func(gate string) {
		if err := os.WriteFile(filepath.Join(gates, gate), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}

	// The page starts at a follower, which dies. It continues at the light node.
	follower := voters.Without(voters.Leader())[0]
	id := light.Submit(fmt.Sprintf(`{"type":"demo.main.gated","args":{"gates":%q}}`, gates))
	tickets := []string{app.prepare(light, id)}
	app.node.Store(follower)
	page.Goto(app.url)
	sees("status", "STARTED")
	sees("step", "step\n\ndata: <b>1")
	app.node.Store(light)
	follower.Kill()
	open("1")
	sees("step", "step\n\ndata: <b>2")
	if got := page.Eval(`document.getElementById("bar").value`); got != "0.5" {
		t.Errorf("the bar is at %s, want 0.5", got)
	}
	if got := app.resumed.Load(); got == nil || *got != "1-STARTED" {
		t.Errorf("the browser did not reconnect with the id 1-STARTED")
	}
	open("2")
	sees("status", "SUCCESS")
	sees("result", `"two\nlines"`)

	// A page that only has onmessage and never closes gets each status once, and then stops.
	got := page.Eval(fmt.Sprintf(`new Promise((done) => {
		const seen = [], events = new EventSource(%q);
		events.onmessage = ({data}) => seen.push(JSON.parse(data).status);
		events.onerror = () => events.readyState === EventSource.CLOSED && done(seen.join());
	})`, app.api+"/task/"+id+"/events?ticket="+tickets[0]))
	if strings.TrimPrefix(got, "PENDING,") != "STARTED,SUCCESS" {
		t.Errorf("a finished task has the events %s", got)
	}

	leader := voters.Running().Leader()
	tickets = append(tickets, app.prepare(leader, light.Submit(`{"type":"demo.main.fails","args":{}}`)))
	page.Goto(app.url)
	sees("result", "out of\npaper")

	id = light.Submit(`{"type":"demo.main.large","args":{}}`)
	tickets = append(tickets, app.prepare(leader, id))
	page.Goto(app.url)
	sees("result", "out.txt")
	page.Until(`document.getElementById("result").textContent.length > 200000`)
	file := app.api + "/task/" + id + "/files/out.txt?ticket=" + tickets[2]
	if got := page.Eval(fmt.Sprintf(`fetch(%q).then((answer) => answer.text())`, file)); got != "in a file" {
		t.Errorf("the file has %q", got)
	}

	logs := leader.Request(200, "GET", "/audit", "").String()
	for _, p := range all {
		logs += p.Log()
	}
	for _, ticket := range tickets {
		if _, signature, _ := strings.Cut(ticket, "."); strings.Contains(logs, signature) {
			t.Error("a log has a ticket")
		}
	}
}

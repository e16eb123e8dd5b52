package deploy

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/time/rate"

	"pytasks/node/test/browser"
	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// TestBehindProxy uses three real nodes through each proxy, under a path.
func TestBehindProxy(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--anonymous", "none", "--trusted-proxies", "127.0.0.1")
	token := ps[0].Login("admin", ps.AdminPassword())
	var nodes []string
	for _, p := range ps {
		p.Token = token
		nodes = append(nodes, strings.TrimPrefix(p.URL, "http://"))
	}
	proxies := map[string]*proxy{}
	for _, program := range []string{"nginx", "caddy"} {
		p := startProxy(t, program, "/pytasks/", nodes...)
		proxies[program] = p
		t.Run(program+" links", func(t *testing.T) { checkLinks(t, p, token) })
		t.Run(program+" clients", func(t *testing.T) { checkClients(t, p, ps[0], token) })
	}
	t.Run("pages", func(t *testing.T) { checkPages(t, proxies["nginx"].plain, ps.AdminPassword()) })
	t.Run("rollout", func(t *testing.T) {
		ps.ReportTo(t)
		checkRollout(t, proxies, ps, token)
	})
}

const addition = `{"type":"test.main.add","args":{"x":1,"y":2}}`

// checkLinks checks that Location and OpenAPI's server lead to the proxy's path.
func checkLinks(t *testing.T, p *proxy, token string) {
	resolve := func(path, link string) string {
		base, _ := url.Parse(p.url + path)
		target, err := base.Parse(link)
		if err != nil {
			t.Fatal(err)
		}
		return target.String()
	}
	for path, body := range map[string]string{"/task": addition, "/run/test.main.add?wait=0s": `{"x":1,"y":2}`} {
		a := p.send("POST", path, body, harness.Bearer(token)...)
		got, want := resolve(path, a.Header.Get("Location")), p.url+"/task/"+harness.StringField(a.Body, "id")
		if got != want {
			t.Errorf("the Location of POST %s leads to %s, want %s: %v", path, got, want, a)
		}
	}
	var document struct{ Servers []struct{ URL string } }
	if err := json.Unmarshal(p.send("GET", "/openapi.json", "").Body, &document); err != nil || len(document.Servers) == 0 {
		t.Fatalf("OpenAPI has the servers %v: %v", document.Servers, err)
	}
	if got := resolve("/openapi.json", document.Servers[0].URL); strings.TrimSuffix(got, "/") != p.url {
		t.Errorf("OpenAPI's server leads to %s, want %s", got, p.url)
	}
}

const proxiedProgram = `from pytasks import task

@task
def double(text: str) -> str:
    return 2 * text

if __name__ == "__main__":
    assert double.submit("x" * 2_000_000).result() == "x" * 4_000_000
`

// checkClients runs commands and a Python program, which uploads a script and a large argument.
func checkClients(t *testing.T, p *proxy, node *harness.Process, token string) {
	program := filepath.Join(harness.WriteFolder(t, "program", "proxied.py", proxiedProgram), "proxied.py")
	harness.RunScript(t, node.Program, `
pytasks cluster status
pytasks pack init hello
pytasks pack install hello
id=$(pytasks call hello.main.average values='[1, 2, 6]')
pytasks task logs -f "$id"
pytasks task get "$id" | grep SUCCESS
python3 `+program, "PYTASKS_ADDR="+p.url, "PYTASKS_CA="+p.cert, "SSL_CERT_FILE="+p.cert,
		"PYTASKS_TOKEN="+token, "PYTHONPATH="+node.InstallClient())
}

// checkPages opens the dashboard and /docs in a browser. All their requests must stay under the path.
func checkPages(t *testing.T, base, password string) {
	page := browser.Open(t)
	page.Goto(base + "#tasks") // without the last slash, as people type it
	page.FillNamed("textbox", "Name", "admin")
	page.FillNamed("textbox", "Password", password)
	page.ClickNamed("button", "Sign in")
	page.Until(`document.body.innerText.includes("hello.main.average")`)
	page.Goto(base + "/docs")
	page.Until(`document.body.innerText.includes("/task/{id}")`)
	for _, r := range page.Requests() {
		if strings.HasPrefix(r.URL, "http") && (!strings.HasPrefix(r.URL, base) || r.Status == http.StatusNotFound) {
			t.Errorf("got the request %+v, want only files under %s", r, base)
		}
	}
}

// checkRollout restarts each node while clients submit tasks. The first address that a node joins is silent.
// No task may be lost or queued twice. A node that is just stopping may fail a request that its proxy cannot repeat.
func checkRollout(t *testing.T, proxies map[string]*proxy, ps harness.Cluster, token string) {
	silent := ports.Free(t, 1)[0]
	silence(t, silent)
	var mu sync.Mutex
	answers := map[string]int{} // the status of each request, by its tag; guarded by mu
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	for _, name := range []string{"nginx", "nginx-key", "caddy", "caddy-key"} {
		program, keyed := strings.CutSuffix(name, "-key")
		clients.Go(func() {
			pace := rate.NewLimiter(10, 1)
			for i := 0; pace.Wait(ctx) == nil; i++ {
				headers, tag := harness.Bearer(token), fmt.Sprint(name, "-", i)
				if keyed {
					headers = append(headers, "Idempotency-Key", tag)
				}
				a := proxies[program].send("POST", "/task", harness.SleepTask(0, `"tags":["rollout","`+tag+`"]`), headers...)
				if a.Status != http.StatusOK && a.Status != http.StatusBadGateway && a.Status != http.StatusServiceUnavailable {
					t.Errorf("%s: got %v", tag, a)
				}
				mu.Lock()
				answers[tag] = a.Status
				mu.Unlock()
			}
		})
	}
	for _, p := range ps {
		p.Stop()
		p.Flags = append(p.Flags[2:], "--join", silent+","+ps.JoinFlags()[1]) // in place of the first two
		p.Start()
		p.WaitReady()
		ps.WaitVoters(len(ps))
	}
	stop()
	clients.Wait()

	var tasks []struct{ Tags []string }
	if err := json.Unmarshal([]byte(ps.Leader().CLI("task", "ls", "--all", "--json", "--tag", "rollout")), &tasks); err != nil {
		t.Fatal(err)
	}
	queued, failed := map[string]int{}, 0
	for _, task := range tasks {
		for _, tag := range task.Tags {
			queued[tag]++
		}
	}
	for tag, status := range answers {
		if status != http.StatusOK {
			failed++
		}
		if queued[tag] > 1 || status == http.StatusOK && queued[tag] == 0 {
			t.Errorf("%s got %d, and was queued %d times", tag, status, queued[tag])
		}
	}
	// Each of the four clients has one request at a time, which each of the three nodes may break off.
	if t.Logf("%d of %d requests failed", failed, len(answers)); failed > 12 || failed == len(answers) {
		t.Error("want at most 12 failures")
	}
}

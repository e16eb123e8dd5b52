package security

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// relayScript has a task that submits another one with its own token.
const relayScript = `
import os, urllib.error, urllib.request
from pytasks import task

@task
def relay(body: str) -> int:
    headers = {"Authorization": "Bearer " + os.environ["PYTASKS_TOKEN"], "Content-Type": "application/json"}
    request = urllib.request.Request(os.environ["PYTASKS_ADDR"] + "/task", body.encode(), headers)
    try:
        return urllib.request.urlopen(request).status
    except urllib.error.HTTPError as err:
        return err.code

@task
def idle():
    pass
`

// codeCluster has a script and a release of it for calls. The user ann may send code, and bob may do everything
// else with tasks.
type codeCluster struct {
	t               *testing.T
	ps              harness.Cluster
	admin, ann, bob []string
	script, calls   string // releases
}

// TestRunsCode checks that every way to start a task whose arguments are code needs the scope packs:write. The
// calls have no valid pickle, so they fail at once.
func TestRunsCode(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	c := &codeCluster{t: t, ps: harness.StartCluster(t, 3)}
	c.admin = harness.Bearer(c.ps[0].Login(config.FirstUser, c.ps.AdminPassword()))
	c.ann = c.addUser("ann", `"tasks:read","tasks:write","packs:write"`)
	c.bob = c.addUser("bob", `"tasks:read","tasks:write"`)
	c.script, c.calls = c.send(""), c.send(`,"calls":true`)
	if got := harness.StringField(c.ps[0].Request(200, "GET", "/packs/job", "").Body, "release"); got != c.script {
		t.Errorf("callers by name get the release %s, want %s", got, c.script)
	}
	c.checkSubmissions()
	c.checkRepeats()
	c.checkTasksOfTasks()
	c.checkLostScope()
}

func (c *codeCluster) addUser(name, scopes string) []string {
	const password = "correct horse battery staple"
	c.ps[0].Request(200, "POST", "/users", fmt.Sprintf(`{"name":%q,"password":%q,"scopes":[%s]}`, name, password, scopes), c.admin...)
	return harness.Bearer(c.ps[0].Login(name, password))
}

func (c *codeCluster) send(more string) (release string) {
	body := harness.ArchiveOf(c.t, "package.json", `{"name":"job","script":"job.py"`+more+`}`, "job.py", relayScript)
	answer := c.ps[0].Request(200, "POST", "/packs", body, append([]string{"Content-Type", "application/gzip"}, c.ann...)...)
	return harness.StringField(answer.Body, "release")
}

const callArgs = `{"workers":"w","call":"f()","data":{}}`

// call returns the members of a task that runs code.
func call(release string) string {
	return fmt.Sprintf(`"type":"job.call.f","release":%q,"args":%s`, release, callArgs)
}

// refused checks that every node refuses a request, and names the scope.
func (c *codeCluster) refused(path, body string, who []string) {
	c.t.Helper()
	for _, p := range c.ps {
		a, err := p.SendPatiently(http.MethodPost, path, body, who...)
		if err != nil || a.Status < 400 || !strings.Contains(string(a.Body), "packs:write") {
			c.t.Errorf("%s: POST %s %s: got %v, %v; want a refusal that names the scope", p.Name, path, body, a, err)
		}
	}
}

// onlyAnn checks that bob and anonymous callers cannot make a request, and returns the id in ann's answer.
func (c *codeCluster) onlyAnn(path, body string) string {
	c.t.Helper()
	c.refused(path, body, c.bob)
	c.refused(path, body, nil)
	return harness.StringField(c.ps[1].Request(200, "POST", path, body, c.ann...).Body, "id")
}

func (c *codeCluster) checkSubmissions() {
	for _, release := range []string{c.calls, c.script} {
		c.onlyAnn("/task", `{`+call(release)+`}`)
	}
	c.onlyAnn("/run/job.call.f?release="+strings.ReplaceAll(c.calls, "+", "%2B"), callArgs)
	c.onlyAnn("/tasks/batch", `{"tasks":[{"type":"job.main.idle","args":{}},{`+call(c.calls)+`}]}`)
	c.onlyAnn("/workflows", `{"steps":[{"name":"a","each":[1,2],`+call(c.calls)+`}]}`)
	c.onlyAnn("/schedules", `{"name":"flow","cron":"@yearly","workflow":{"steps":[{"name":"a",`+call(c.calls)+`}]}}`)
	c.onlyAnn("/schedules", `{"name":"one","cron":"@yearly","task":{`+call(c.calls)+`}}`)
	c.onlyAnn("/task", `{"type":"job.main.idle","args":{"$settings":{}}}`)

	// Nor can the variables of a script come from an item.
	const items = `{"steps":[{"name":"a","type":"job.main.idle","each":[{"$settings":{}}],"args":{"$item":""}}]}`
	flow := c.ps[1].Request(200, "POST", "/workflows?wait=30s", items, c.bob...)
	harness.CheckContains(c.t, string(flow.Body), "FAILURE", "cannot get")
}

func (c *codeCluster) checkRepeats() {
	p := c.ps[1]
	id := c.onlyAnn("/task", `{"tags":["code"],`+call(c.calls)+`}`)
	if task := p.WaitFinished(id, time.Minute); task.Type != "job.call.f" || task.Status != "FAILURE" || task.Attempt == 0 {
		c.t.Fatalf("got %s, want a call that has run and failed", task.Raw)
	}
	p.Request(200, "GET", "/task/"+id+"?consistency=linearizable", "")
	bulk := p.Request(200, "POST", "/tasks/retry?status=FAILURE&tag=code", "", c.bob...)
	harness.CheckContains(c.t, string(bulk.Body), `"retried":0`, "packs:write")
	c.onlyAnn("/task/"+id+"/retry", "")

	flow := c.onlyAnn("/workflows?wait=30s", `{"steps":[{"name":"a",`+call(c.calls)+`}]}`)
	c.refused("/workflows/"+flow+"/rerun", "", c.bob)
	p.Request(200, "POST", "/workflows/"+flow+"/rerun", "", c.ann...)

	for _, schedule := range []string{"/schedules/one", "/schedules/flow"} {
		p.Request(200, "POST", schedule+"/pause", "", c.bob...)
		for _, action := range []string{"/resume", "/run"} {
			c.refused(schedule+action, "", c.bob)
			p.Request(200, "POST", schedule+action, "", c.ann...)
		}
	}
}

// relay returns the status that a task of a user gets when it submits a call.
func (c *codeCluster) relay(who []string, release string) string {
	c.t.Helper()
	body := fmt.Sprintf(`{"type":"job.main.relay","args":{"body":%q}}`, `{`+call(release)+`}`)
	id := harness.StringField(c.ps[2].Request(200, "POST", "/task", body, who...).Body, "id")
	return string(c.ps[2].WaitSucceeded(id, time.Minute).Result)
}

func (c *codeCluster) checkTasksOfTasks() {
	own, other, ofBob := c.relay(c.ann, c.script), c.relay(c.ann, c.calls), c.relay(c.bob, c.script)
	if own != "200" || other != "403" || ofBob != "403" {
		c.t.Errorf("ann's task got %s for its own release and %s for another, and bob's %s; want 200, 403, 403", own, other, ofBob)
	}
}

func (c *codeCluster) checkLostScope() {
	p := c.ps[0]
	p.Request(200, "POST", "/schedules", `{"name":"often","cron":"@every 1s","task":{`+call(c.calls)+`}}`, c.ann...)
	p.CLI("user", "allow", "ann", "--scopes", "tasks:read,tasks:write", "--addr", p.URL)
	for _, p := range c.ps { // this also shows that the node knows the change
		harness.Eventually(c.t, 30*time.Second, "the schedule says why it stopped", func() error {
			var s struct{ Problem string }
			if err := p.GetJSON("/schedules/often", &s); err != nil || !strings.Contains(s.Problem, "ann does not have the scope packs:write") {
				return fmt.Errorf("the problem is %q: %v", s.Problem, err)
			}
			return nil
		})
	}
	c.refused("/task", `{`+call(c.calls)+`}`, c.ann)
	c.refused("/schedules/flow/run", "", c.admin)
	if got := c.relay(c.ann, c.script); got != "403" {
		c.t.Errorf("ann's task got %s, want 403", got)
	}
}

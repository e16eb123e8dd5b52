package upgrade

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// features is what useFeatures has left in a cluster. It is saved with the data directories of each
// release, so its fields can only be added to.
type features struct {
	Name          string            `json:"name"` // part of all names, tags and labels
	Views         views             `json:"views"`
	Waiting       map[string]string `json:"waiting"` // results of the unfinished tasks, by id
	Files         map[string]string `json:"files"`   // contents, by path; some are there only later
	Cached        []string          `json:"cached"`  // ids of two equal tasks that wait
	Events        string            `json:"events"`  // the path in Views that lists events
	Finished      string            `json:"finished_workflow"`
	Unfinished    string            `json:"unfinished_workflow"`
	WebhookSecret string            `json:"webhook_secret"`
}

// useFeatures uses each feature of cluster level 2 through one node. Some tasks and a workflow stay
// unfinished until finish is called: they wait for a label that no node has, or their type is paused.
func useFeatures(s session, name string) *features {
	s.T.Helper()
	f := &features{Name: name, Views: views{}, Waiting: map[string]string{}, Files: map[string]string{}}
	f.useCode(s)
	f.useFiles(s)
	f.useCache(s)
	f.useWorkflows(s)
	f.useSchedules(s)
	f.useLimits(s)
	f.useEvents(s)
	s.do(http.MethodPost, "/users", f.user())
	s.do(http.MethodDelete, "/users/gone-"+name, "")
	return f
}

// gate is the option that makes a task wait for finish.
func (f *features) gate() string { return `"where":{"gate":"` + f.Name + `"}` }

func (f *features) user() string {
	return `{"name":"gone-` + f.Name + `","password":"correct horse battery staple","scopes":["tasks:read"]}`
}

// useCode installs a pack, gives it an environment variable, and sends a script.
func (f *features) useCode(s session) {
	s.CLI("pack", "install", filepath.Join("testdata", "ledger"))
	s.do(http.MethodPost, "/env", `{"name":"BANK_KEY","pack":"ledger","value":"key of `+f.Name+`"}`)
	f.Views.keep(s, "/env")
	f.Waiting[s.create("/task", `{"type":"ledger.main.bank_key","args":{},%s}`, f.gate())] = `"key of ` + f.Name + `"`
	// The unfinished task also keeps the cluster from deleting the script after 30 days.
	out := s.CLI("run", filepath.Join("testdata", "triple.py"), "x=14", "--where", "gate="+f.Name)
	f.Waiting[harness.LastLines(out, 1)] = "42" // the id follows a warning about the label
}

func (f *features) useFiles(s session) {
	text := "a letter from " + f.Name
	file := s.do(http.MethodPost, "/files?name=letter.txt", text)
	const result = `{"name":"loud.txt"}`
	done := s.run(result, `{"type":"ledger.main.shout","args":{"text":%s}}`, file)
	later := s.create("/task", `{"type":"ledger.main.shout","args":{"text":%s},%s}`, file, f.gate())
	f.Views.keep(s, "/task/"+done)
	f.Views.keep(s, "/task/"+done+"/files")
	f.Waiting[later] = result
	for _, id := range []string{done, later} {
		f.Files["/task/"+id+"/files/letter.txt"] = text
		f.Files["/task/"+id+"/files/loud.txt"] = strings.ToUpper(text)
	}
}

func (f *features) useCache(s session) {
	s.run("49", `{"type":"ledger.main.square","args":{"x":7}}`)
	hit := s.run("49", `{"type":"ledger.main.square","args":{"x":7}}`)
	s.await("/task/"+hit, `{"cached":true}`)
	f.Views.keep(s, "/task/"+hit)
	for range 2 {
		id := s.create("/task", `{"type":"test.main.echo","args":{"value":%q},"cache":true,%s}`, f.Name, f.gate())
		f.Waiting[id], f.Cached = `"`+f.Name+`"`, append(f.Cached, id)
	}
}

// doubling is a workflow. The %s stands for options of its second step.
const doubling = `{"name":"doubling","steps":[
	{"name":"numbers","type":"test.main.echo","args":{"value":[1,2,3]}},
	{"name":"double","type":"test.main.add","each":{"$from":"numbers"},"args":{"x":{"$item":""},"y":{"$item":""}},%s},
	{"name":"report","type":"test.main.echo","args":{"value":{"$from":"double"}}}]}`

// doubled is how that workflow ends.
const doubled = `{"status":"SUCCESS","steps":[{"result":[1,2,3]},{"result":[2,4,6]},{"result":[2,4,6]}]}`

func (f *features) useWorkflows(s session) {
	f.Finished = s.create("/workflows", doubling, `"priority":7`)
	s.await("/workflows/"+f.Finished, doubled)
	f.Views.keep(s, "/workflows/"+f.Finished)

	failed := s.create("/workflows", `{"steps":[{"name":"try","type":"test.main.fail","args":{"message":"no luck"}},
		{"name":"next","type":"test.main.echo","args":{"value":{"$from":"try"}}}]}`)
	s.await("/workflows/"+failed, `{"status":"FAILURE","steps":[{"status":"FAILURE"},{"status":"SKIPPED"}]}`)
	f.Views.keep(s, "/workflows/"+failed)

	f.Unfinished = s.create("/workflows", doubling, f.gate())
	s.await("/workflows/"+f.Unfinished, `{"steps":[{"status":"SUCCESS"},{"status":"STARTED"},{}]}`)
}

func (f *features) useSchedules(s session) {
	s.do(http.MethodPost, "/schedules", `{"name":"sum-`+f.Name+`","at":"2999-01-01T00:00:00Z",
		"task":{"type":"test.main.add","args":{"x":20,"y":22}}}`)
	s.do(http.MethodPost, "/schedules", `{"name":"flow-`+f.Name+`","cron":"0 3 29 2 *","timezone":"Europe/Berlin",
		"overlap":"forbid","workflow":`+fmt.Sprintf(doubling, `"priority":7`)+`}`)
	s.do(http.MethodPost, "/schedules/flow-"+f.Name+"/pause", "")
	s.awaitResult(s.create("/schedules/sum-"+f.Name+"/run", ""), "42")
	f.Views.keep(s, "/schedules/sum-"+f.Name)
	f.Views.keep(s, "/schedules/flow-"+f.Name, "next_runs")
	f.Views.keep(s, "/schedules/ledger.main.close_books", "next_runs", "last_runs")
}

func (f *features) useLimits(s session) {
	s.do(http.MethodPut, "/limits/ledger.main.close_books", `{"running":2,"rate":"100/m","paused":true}`)
	f.Waiting[s.create("/task", `{"type":"ledger.main.close_books","args":{}}`)] = `"closed"`
	f.Views.keep(s, "/limits")
	f.Waiting[s.create("/task", `{"type":"test.main.add","args":{"x":1,"y":1},"limit":{"key":"k","running":1},"cpu":0.5,
		"expires":"2200-01-01T00:00:00Z","deadline":"2200-01-02T00:00:00Z","retry":{"on":["timeout"]},%s}`, f.gate())] = "2"
}

// useEvents sets a webhook for a tag that no task has yet. So a cluster that starts on saved data
// sends nothing to an address that belongs to somebody else by then.
func (f *features) useEvents(s session) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	f.WebhookSecret = harness.StringField(f.setWebhook(s, server.URL), "secret")
	f.Views.keep(s, "/webhooks/"+f.Name)
	s.run("3", `{"type":"test.main.add","args":{"x":1,"y":2},"tags":["seen-%s"]}`, f.Name)
	f.Events = "/events?wait=0s&since=2020-01-01T00:00:00Z&status=SUCCESS&tag=seen-" + f.Name
	s.await(f.Events, `{"events":[{"result":3}]}`)
	f.Views.keep(s, f.Events, "after")
}

func (f *features) setWebhook(s session, url string) []byte {
	return s.do(http.MethodPut, "/webhooks/"+f.Name, fmt.Sprintf(`{"url":%q,"tag":"hook-%s"}`, url, f.Name))
}

// restored says that the cluster was restored from a snapshot, which deletes the events.
func (f *features) restored() { f.Views[f.Events] = json.RawMessage(`{"events":[]}`) }

// checkUnchanged checks that a node shows everything as useFeatures has left it.
func (f *features) checkUnchanged(s session) {
	s.T.Helper()
	f.Views.check(s)
	for id := range f.Waiting {
		if id == f.Cached[1] { // it waits for the equal task, not for a node
			s.await("/task/"+id, `{"status":"SCHEDULED"}`)
		} else {
			s.await("/task/"+id, `{"status":"PENDING"}`)
		}
	}
}

// finish lets the unfinished work run, checks its results, and uses each thing once more.
func (f *features) finish(s session) {
	t := s.T
	t.Helper()
	s.do(http.MethodPost, "/nodes/"+s.Name+"/labels", `{"gate":"`+f.Name+`"}`)
	s.do(http.MethodDelete, "/limits/ledger.main.close_books", "")
	for id, result := range f.Waiting {
		s.awaitResult(id, result)
	}
	for path, want := range f.Files {
		if got := string(s.do(http.MethodGet, path, "")); got != want {
			t.Errorf("GET %s: got %q, want %q", path, got, want)
		}
	}
	s.await("/task/"+f.Cached[1], `{"cached":true,"cached_from":"`+f.Cached[0]+`"}`)
	s.run("49", `{"type":"ledger.main.square","args":{"x":7}}`) // a later release may compute other keys

	s.await("/workflows/"+f.Unfinished, doubled)
	s.do(http.MethodPost, "/workflows/"+f.Finished+"/rerun", `{"from":"report"}`)
	s.await("/workflows/"+f.Finished, doubled)
	s.awaitResult(s.create("/schedules/sum-"+f.Name+"/run", ""), "42")
	s.await("/workflows/"+s.create("/schedules/flow-"+f.Name+"/run", ""), doubled)

	s.Request(http.StatusConflict, http.MethodPost, "/users", f.user(), s.admin...) // the name stays reserved
	f.checkWebhook(s)
}

// checkWebhook checks that the webhook gets events, signed with the secret that it had before.
func (f *features) checkWebhook(s session) {
	t := s.T
	t.Helper()
	key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(f.WebhookSecret, "whsec_"))
	must(t, err)
	bodies := make(chan []byte, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		checkSignature(t, key, r.Header, body)
		select {
		case bodies <- body:
		default: // an event can come twice
		}
	}))
	defer server.Close()
	f.setWebhook(s, server.URL)
	id := s.run("3", `{"type":"test.main.add","args":{"x":1,"y":2},"tags":["hook-%s"]}`, f.Name)
	select {
	case body := <-bodies:
		if why := difference(body, []byte(`{"type":"task.success","data":{"task":"`+id+`","result":3}}`)); why != "" {
			t.Errorf("the webhook got %s: %s", body, why)
		}
	case <-time.After(time.Minute):
		t.Error("the webhook got no event")
	}
	s.do(http.MethodDelete, "/webhooks/"+f.Name, "")
}

func checkSignature(t *testing.T, key []byte, header http.Header, body []byte) {
	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%s.%s.%s", header.Get("Webhook-Id"), header.Get("Webhook-Timestamp"), body)
	if got, want := header.Get("Webhook-Signature"), "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)); got != want {
		t.Errorf("the webhook got the signature %s, want %s", got, want)
	}
}

// Package apitest runs the whole API with fake dependencies, for the tests of its packages. It compares
// every request and answer with the OpenAPI document.
package apitest

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/flows"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

func DecodeAs[T any](t *testing.T, w *httptest.ResponseRecorder) (v T) {
	t.Helper()
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
		t.Fatalf("%s: %v", w.Body, err)
	}
	return v
}

// Setup is an API with fake dependencies.
type Setup struct {
	http.Handler
	Raw       http.Handler // without the checks that tests add, for benchmarks
	Tasks     *fakeTasks
	Workflows struct{ flows.Workflows } // set by WithState
	Cluster   *FakeCluster
	Accounts  *FakeAccounts
	reg       *prometheus.Registry
	Lent      []string // "lend" for each call of LendCPUs, and "resume" when it ends
}

func New(change ...func(*httpapi.Options)) *Setup {
	s := &Setup{Tasks: &fakeTasks{Tasks: map[string]*fsm.Task{}}, Cluster: &FakeCluster{}, Accounts: NewAccounts(), reg: prometheus.NewRegistry()}
	s.Cluster.OnCatchUp = s.Accounts.CatchUp
	o := httpapi.Options{
		Tasks: s.Tasks, Workflows: &s.Workflows, Limits: &FakeLimits{}, Catalog: NewCatalog(), Cluster: s.Cluster, Registry: s.reg, Version: "1.2.3", Anonymous: access.AnonymousRead,
		Users: s.Accounts, Keys: fakeKeys{s.Accounts}, Secrets: s.Accounts, Audit: s.Accounts, LocalToken: LocalToken,
		TaskOf: s.taskOf, LendCPUs: func(context.Context, *fsm.Task) func() {
			s.Lent = append(s.Lent, "lend")
			return func() { s.Lent = append(s.Lent, "resume") }
		},
	}
	o.Schedules, o.Webhooks, o.Authority = NewFakeSchedules(), &FakeWebhooks{}, fakeAuthority{}
	o.Runs, o.Ledgers = noRuns{}, noLedgers{}
	for _, f := range change {
		f(&o)
	}
	o.Planner = admit.NewPlanner(admit.PlannerOptions{
		Catalog: o.Catalog, User: s.Accounts.User, Anonymous: o.Anonymous,
		Pack: func(string) *fsm.Pack { return nil },
	})
	s.Raw = newAPI(o)
	next := Checked(s.Raw)
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host == "example.com" { // the default of httptest, which no node accepts as its own name
			r.Host = "192.0.2.1:8080"
		}
		next.ServeHTTP(w, r)
	})
	return s
}

type fakeAuthority struct{}

func (fakeAuthority) PEM() ([]byte, error)                   { return []byte("-----BEGIN CERTIFICATE-----\n"), nil }
func (fakeAuthority) ReplaceAuthority(context.Context) error { return nil }

// noRuns has no runs. With it, the tests that cover all routes also get those for runs.
type noRuns struct{}

func (noRuns) Nodes() []*fsm.Node { return nil }

func (noRuns) Scan(context.Context, fsm.Filter, rest.Consistency, func(*fsm.Task) bool) (string, error) {
	return "", nil
}

func (noRuns) Run(context.Context, string, string, rest.Consistency) (*fsm.RunState, error) {
	return nil, fsm.ErrNotFound
}

func (noRuns) Runs(context.Context, func(owner, name string) bool, rest.Consistency) ([]*fsm.RunState, error) {
	return nil, nil
}

// taskOf accepts the token "task-ID" of each task in s.tasks that is running.
func (s *Setup) taskOf(token string) (*fsm.Task, bool) {
	id, ok := strings.CutPrefix(token, "task-")
	if t := s.Tasks.Tasks[id]; t != nil && t.Status == fsm.Status_STARTED {
		return t, true
	}
	return nil, ok
}

// Do sends a request with a JSON body; headers come in pairs.
func (s *Setup) Do(method, target, body string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	if body != "" {
		r.Header.Set("Content-Type", "application/json")
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w
}

// answer has the fields that tests look at in JSON answers.
type answer struct {
	ID, Type, Status, Message, Code, Detail string

	Result, Args json.RawMessage
	IDs          []string        `json:"ids"`
	Errors       json.RawMessage `json:"errors"`
	Warnings     []string        `json:"warnings"`
}

type fault struct {
	Task                            *int
	Param, Code, Message, Got, Want string
}

func Decode(t *testing.T, w *httptest.ResponseRecorder) (a answer) {
	t.Helper()
	if got := w.Header().Get("Content-Type"); got != "application/json" {
		t.Errorf("content type: got %q, want application/json", got)
	}
	if !strings.HasSuffix(w.Body.String(), "}\n") {
		t.Errorf("body %q does not end in a newline", w.Body)
	}
	if err := json.Unmarshal(w.Body.Bytes(), &a); err != nil {
		t.Fatalf("body %q: %v", w.Body, err)
	}
	return a
}

// Faults returns the errors of an answer as a list.
func (a *answer) Faults(t *testing.T) (list []fault) {
	t.Helper()
	if err := json.Unmarshal(a.Errors, &list); err != nil {
		t.Fatalf("errors %s: %v", a.Errors, err)
	}
	return list
}

// Fields returns the errors of an answer as an object.
func (a *answer) Fields(t *testing.T) (m map[string]string) {
	t.Helper()
	if err := json.Unmarshal(a.Errors, &m); err != nil {
		t.Fatalf("errors %s: %v", a.Errors, err)
	}
	return m
}

func WantStatus(t *testing.T, w *httptest.ResponseRecorder, want int) {
	t.Helper()
	if w.Code != want {
		t.Fatalf("status: got %d, want %d; body %s", w.Code, want, w.Body)
	}
}

const LocalToken = "local-token-of-the-tests"

// Routes returns the routes of the API.
func (s *Setup) Routes() []rest.Route { return s.Raw.(*rest.Server).Routes }

// Document returns an OpenAPI document, with the task types.
func (s *Setup) Document(path string) []byte {
	w := httptest.NewRecorder()
	s.Raw.ServeHTTP(w, httptest.NewRequest("GET", "http://localhost"+path, nil))
	return w.Body.Bytes()
}

// Send uploads a file and returns the JSON object that refers to it in args.
func (s *Setup) Send(t *testing.T, name, text string, headers ...string) string {
	t.Helper()
	w := s.Do("POST", "/files?name="+name, text, append([]string{"Content-Type", "application/octet-stream"}, headers...)...)
	if w.Code != 200 {
		t.Fatalf("upload of %s: %d %s", name, w.Code, w.Body)
	}
	return strings.TrimSpace(w.Body.String())
}

// TaskWithFiles adds a finished task whose result refers to files.
func (s *Setup) TaskWithFiles(files *FakeFiles, named map[string]string) {
	key := fsm.Key{1}
	t := &fsm.Task{Key: key[:], Type: "test.main.echo", Status: fsm.Status_SUCCESS, Result: []byte("1"), Args: []byte("{}")}
	for _, name := range []string{"page.html", "plot.png", "same.txt"} {
		digest := sha256.Sum256([]byte(named[name]))
		files.Content[digest] = named[name]
		t.ResultFiles = append(t.ResultFiles, &fsm.File{
			Name: name, Type: taskpacks.MediaType(name), Blob: &fsm.Blob{Digest: digest[:], Size: int64(len(named[name]))},
		})
	}
	other := sha256.Sum256([]byte("other"))
	files.Content[other] = "other"
	t.Files = []*fsm.File{{Name: "same.txt", Type: "text/plain", Blob: &fsm.Blob{Digest: other[:], Size: 5}}}
	s.Tasks.Tasks["t"] = t
}

func Serve(h http.Handler, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// Scrape sends a request with HTTP Basic, like Prometheus.
func (s *Setup) Scrape(method, path, user, password string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, nil)
	r.SetBasicAuth(user, password)
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w
}

// WithPassword adds a user with a password.
func (s *Setup) WithPassword(t *testing.T, name, password string, epoch uint64, scopes ...string) *fsm.User {
	t.Helper()
	hash, err := auth.NewHasher().Hash(t.Context(), password)
	if err != nil {
		t.Fatal(err)
	}
	s.Accounts.ByName[name] = &fsm.User{Name: name, PasswordHash: hash, Epoch: epoch, Scopes: scopes}
	return s.Accounts.ByName[name]
}

// Series returns the values of all counters by name and labels, and the number of all series.
func (s *Setup) Series(t *testing.T) (counters map[string]float64, series int) {
	t.Helper()
	all, err := s.reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	counters = map[string]float64{}
	for _, f := range all {
		series += len(f.Metric)
		for _, m := range f.Metric {
			name := f.GetName()
			for _, l := range m.Label {
				name += " " + l.GetValue()
			}
			counters[name] = m.GetCounter().GetValue()
		}
	}
	return counters, series
}

// Logins returns the number of login attempts with an outcome.
func (s *Setup) Logins(t *testing.T, outcome string) float64 {
	t.Helper()
	counters, _ := s.Series(t)
	return counters["pytasks_http_logins_total "+outcome]
}

// Local sends a request with the local token, like the command line on the node's machine.
func (s *Setup) Local(method, target, contentType, body string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	r.RemoteAddr, r.Host = "127.0.0.1:5000", "127.0.0.1:8080"
	r.Header.Set("Authorization", "Bearer "+LocalToken)
	if contentType != "" {
		r.Header.Set("Content-Type", contentType)
	}
	for i := 0; i < len(headers); i += 2 {
		switch headers[i] {
		case "Authorization":
			r.Header.Del("Authorization")
			if headers[i+1] != "" {
				r.Header.Set("Authorization", headers[i+1])
			}
		case "Host":
			r.Host = headers[i+1]
		case "Remote":
			r.RemoteAddr = headers[i+1]
		default:
			r.Header.Set(headers[i], headers[i+1])
		}
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w
}

// Rerun runs a workflow again, and returns the names of the steps that run again.
func (s *Setup) Rerun(t *testing.T, id, body string) []string {
	t.Helper()
	w := s.Do("POST", "/workflows/"+id+"/rerun", body)
	WantStatus(t, w, 200)
	var a wire.Rerun
	if err := json.Unmarshal(w.Body.Bytes(), &a); err != nil {
		t.Fatal(err)
	}
	if want := map[bool]string{true: "STARTED", false: "SUCCESS"}[len(a.Steps) > 0]; string(a.Status) != want {
		t.Errorf("got %s, want the status %s", w.Body, want)
	}
	return a.Steps
}

// Renew exchanges a token or a login code for a new token.
func (s *Setup) Renew(authorization string) *httptest.ResponseRecorder {
	return s.Do("POST", "/token", "", "Authorization", authorization)
}

// Blobs makes the fake return texts by the first byte of their digest. open returns how many
// readers are not closed yet.
func (s *Setup) Blobs(texts map[byte]string) (open func() int) {
	n := 0
	s.Tasks.OnBlob = func(b *fsm.Blob) (io.ReadCloser, error) {
		text, ok := texts[b.Digest[0]]
		if !ok {
			return nil, fmt.Errorf("%w: not on this node", fsm.ErrNoBlob)
		}
		n++
		return &closing{strings.NewReader(text), &n}, nil
	}
	return func() int { return n }
}

// Whoami returns the answer to GET /whoami with an Authorization header.
func (s *Setup) Whoami(t *testing.T, authorization string) (v wire.Whoami) {
	t.Helper()
	w := s.Do("GET", "/whoami", "", "Authorization", authorization)
	WantStatus(t, w, 200)
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
		t.Fatal(err)
	}
	return v
}

// Start starts a workflow and returns its id.
func (s *Setup) Start(t *testing.T, body string, headers ...string) string {
	t.Helper()
	w := s.Do("POST", "/workflows", body, headers...)
	WantStatus(t, w, 200)
	a := Decode(t, w)
	if a.Status != "STARTED" || w.Header().Get("Location") != "/workflows/"+a.ID {
		t.Errorf("got %s, Location %s", w.Body, w.Header().Get("Location"))
	}
	return a.ID
}

func (s *Setup) Workflow(t *testing.T, path string) (a workflowAnswer) {
	t.Helper()
	w := s.Do("GET", "/workflows/"+path, "")
	WantStatus(t, w, 200)
	if err := json.Unmarshal(w.Body.Bytes(), &a); err != nil {
		t.Fatal(err)
	}
	return a
}

// noLedgers is a cluster from before ledgers. node/test/sweeps tests their routes on real nodes.
type noLedgers struct{ httpapi.Ledgers }

func (noLedgers) Level() uint32             { return fsm.Level4 }
func (noLedgers) AllLedgers() []*fsm.Ledger { return nil }

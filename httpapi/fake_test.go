package httpapi

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// fakeTasks is a queue in memory. Submitted tasks stay pending. Tests can replace each method with
// a func.
type fakeTasks struct {
	mu          sync.Mutex
	submits     []*fsm.Submit
	tasks       map[string]*fsm.Task
	filter      fsm.Filter
	consistency Consistency
	failures    fsm.Failures

	submit func(context.Context, *fsm.Submit) (*fsm.Outcome, error)
	again  func(*fsm.Submit) (*fsm.Outcome, error)
	cancel func(context.Context, string) (*fsm.Outcome, error)
	delete func(context.Context, string) error
	task   func(context.Context, string) (*fsm.Task, error)
	wait   func(context.Context, string) (*fsm.Task, error)
	each   func(ctx context.Context, ids []string, out TaskReceiver) error
	list   func(fsm.Filter) (fsm.Page, error)
	count  func(fsm.Filter) (fsm.StatusCounts, error)
	blob   func(*fsm.Blob) (io.ReadCloser, error)
	result func(*fsm.Task) (io.ReadCloser, error)
	log    func(id string, follow bool, out func([]byte) error) error
	items  func(id string, follow bool, out func(uint32, []byte) error) (*fsm.Task, error)
	stack  func(id string) ([]byte, *fsm.Task, error)
}

func (f *fakeTasks) Submit(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
	if f.submit != nil {
		return f.submit(ctx, s)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.submits = append(f.submits, s)
	return &fsm.Outcome{Ids: idsOf(s.Tasks), Status: fsm.Status_PENDING}, nil
}

func (f *fakeTasks) Repeated(_ context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
	if f.again == nil {
		return nil, nil
	}
	return f.again(s)
}

func (f *fakeTasks) Cancel(ctx context.Context, id string) (*fsm.Outcome, error) {
	return f.cancel(ctx, id)
}

func (f *fakeTasks) Delete(ctx context.Context, id string) error { return f.delete(ctx, id) }

func (f *fakeTasks) Task(ctx context.Context, id string, c Consistency) (*fsm.Task, error) {
	f.consistency = c
	if f.task != nil {
		return f.task(ctx, id)
	}
	if t := f.tasks[id]; t != nil {
		return t, nil
	}
	return nil, fsm.ErrNotFound
}

func (f *fakeTasks) Wait(ctx context.Context, id string) (*fsm.Task, error) { return f.wait(ctx, id) }

func (f *fakeTasks) WaitEach(ctx context.Context, ids []string, out TaskReceiver) error {
	return f.each(ctx, ids, out)
}

func (f *fakeTasks) List(_ context.Context, filter fsm.Filter, c Consistency) (fsm.Page, error) {
	f.filter, f.consistency = filter, c
	return f.list(filter)
}

func (f *fakeTasks) Count(_ context.Context, filter fsm.Filter, c Consistency) (fsm.StatusCounts, error) {
	f.filter, f.consistency = filter, c
	return f.count(filter)
}

func (f *fakeTasks) Failures(_ context.Context, filter fsm.Filter, c Consistency) (fsm.Failures, error) {
	f.filter, f.consistency = filter, c
	return f.failures, nil
}

func (f *fakeTasks) Log(_ context.Context, id string, follow bool, out func([]byte) error) error {
	return f.log(id, follow, out)
}

func (f *fakeTasks) Items(
	_ context.Context, id string, follow bool, out func(uint32, []byte) error,
) (*fsm.Task, error) {
	return f.items(id, follow, out)
}

func (f *fakeTasks) Stack(_ context.Context, id string) ([]byte, *fsm.Task, error) {
	return f.stack(id)
}

func (f *fakeTasks) Blob(_ context.Context, b *fsm.Blob) (io.ReadCloser, error) { return f.blob(b) }

func (f *fakeTasks) Result(_ context.Context, t *fsm.Task) (io.ReadCloser, error) { return f.result(t) }

func (f *fakeTasks) NodeName(number uint32) string {
	return map[uint32]string{1: "ada", 2: "bob"}[number]
}

func (f *fakeTasks) Counts() fsm.Counts {
	var c fsm.Counts
	c.Tasks[fsm.Status_SUCCESS] = 7
	return c
}

// last returns the newest submitted task.
func (f *fakeTasks) last(t *testing.T) *fsm.NewTask {
	t.Helper()
	if len(f.submits) == 0 {
		t.Fatal("nothing was submitted")
	}
	return f.submits[len(f.submits)-1].Tasks[0]
}

type fakeCatalog struct {
	specs []*taskpacks.Spec
	byKey map[string]*taskpacks.Spec

	release string                                // of all task types
	others  map[string]map[string]*taskpacks.Spec // other releases, with their task types
	newer   map[string]string                     // newest scripts by user
	version uint64
}

func (f *fakeCatalog) NewerScript(_, release, user string) string {
	if f.newer[user] == release {
		return ""
	}
	return f.newer[user]
}

func (f *fakeCatalog) Specs() []*taskpacks.Spec { return f.specs }
func (f *fakeCatalog) Version() uint64          { return f.version }
func (f *fakeCatalog) Installed() uint64        { return 10 * f.version }

func (f *fakeCatalog) Spec(name string) (*taskpacks.Spec, string, bool) {
	s, ok := f.byKey[name]
	return s, f.release, ok
}

func (f *fakeCatalog) SpecIn(name, release string) (*taskpacks.Spec, bool) {
	return f.others[release][name], f.others[release] != nil
}

func newCatalog() *fakeCatalog {
	params := func(kind taskpacks.Kind, names ...string) (list []taskpacks.Param) {
		for _, name := range names {
			list = append(list, taskpacks.Param{Name: name, Type: taskpacks.Type{Kind: kind}, Required: true})
		}
		return list
	}
	number := &taskpacks.Type{Kind: taskpacks.KindFloat}
	c := &fakeCatalog{byKey: map[string]*taskpacks.Spec{}, specs: []*taskpacks.Spec{
		{Name: "test.main.add", Params: params(taskpacks.KindInt, "x", "y")},
		{Name: "test.main.echo", Params: params(taskpacks.KindAny, "value")},
		{Name: "test.main.hypot", Params: params(taskpacks.KindFloat, "x", "y"), Returns: number, Timeout: 90 * time.Second, MaxAttempts: 5},
		{Name: "test.main.none"},
		{Name: "test.main.secret", Params: params(taskpacks.KindInt, "x"), Protected: true},
	}}
	for _, s := range c.specs {
		c.byKey[s.Name] = s
	}
	return c
}

type fakeCluster struct {
	status   wire.ClusterStatus
	catchUp  func(context.Context) error
	checks   []wire.Check
	remove   func(name string, force bool) error
	drain    func(name string, timeout time.Duration, force bool) error
	resume   func(name string) error
	stepDown func() (string, error)
	label    func(name string, labels map[string]*string, forget bool) error
	missing  func(where string, needs fsm.Amounts) string // nil means that some node can run every task
}

func (f *fakeCluster) Status() wire.ClusterStatus                           { return f.status }
func (f *fakeCluster) StatusWithReports(context.Context) wire.ClusterStatus { return f.status }
func (f *fakeCluster) WhyNoNode(where string, needs fsm.Amounts) string {
	if f.missing != nil {
		return f.missing(where, needs)
	}
	return ""
}
func (f *fakeCluster) Ready() []wire.Check               { return f.checks }
func (f *fakeCluster) CatchUp(ctx context.Context) error { return f.catchUp(ctx) }
func (f *fakeCluster) Remove(_ context.Context, nameOrID string, force bool) error {
	return f.remove(nameOrID, force)
}
func (f *fakeCluster) Drain(_ context.Context, name string, timeout time.Duration, force bool) error {
	return f.drain(name, timeout, force)
}
func (f *fakeCluster) Label(_ context.Context, name string, labels map[string]*string, forget bool) error {
	return f.label(name, labels, forget)
}
func (f *fakeCluster) Resume(_ context.Context, name string) error { return f.resume(name) }
func (f *fakeCluster) StepDown(context.Context) (string, error)    { return f.stepDown() }

// setup is an API with fake dependencies.
type setup struct {
	http.Handler
	raw       http.Handler // without the checks that tests add, for benchmarks
	tasks     *fakeTasks
	workflows struct{ Workflows } // set by withState
	cluster   *fakeCluster
	accounts  *fakeAccounts
	reg       *prometheus.Registry
	lent      []string // "lend" for each call of LendCPUs, and "resume" when it ends
}

func newSetup(change ...func(*Options)) *setup {
	s := &setup{tasks: &fakeTasks{tasks: map[string]*fsm.Task{}}, cluster: &fakeCluster{}, accounts: newAccounts(), reg: prometheus.NewRegistry()}
	s.cluster.catchUp = s.accounts.CatchUp
	o := Options{
		Tasks: s.tasks, Workflows: &s.workflows, Limits: &fakeLimits{}, Catalog: newCatalog(), Cluster: s.cluster, Registry: s.reg, Version: "1.2.3", Anonymous: AnonymousRead,
		Users: s.accounts, Keys: fakeKeys{s.accounts}, Secrets: s.accounts, Audit: s.accounts, LocalToken: localToken,
		TaskOf: s.taskOf, LendCPUs: func(context.Context, *fsm.Task) func() {
			s.lent = append(s.lent, "lend")
			return func() { s.lent = append(s.lent, "resume") }
		},
	}
	o.Schedules, o.Webhooks = newFakeSchedules(), &fakeWebhooks{}
	for _, f := range change {
		f(&o)
	}
	o.Planner = NewPlanner(PlannerOptions{Catalog: o.Catalog, User: s.accounts.User, Anonymous: o.Anonymous})
	s.raw = New(o)
	next := checked(s.raw)
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host == "example.com" { // the default of httptest, which no node accepts as its own name
			r.Host = "192.0.2.1:8080"
		}
		next.ServeHTTP(w, r)
	})
	return s
}

// taskOf accepts the token "task-ID" of each task in s.tasks that is running.
func (s *setup) taskOf(token string) (*fsm.Task, bool) {
	id, ok := strings.CutPrefix(token, "task-")
	if t := s.tasks.tasks[id]; t != nil && t.Status == fsm.Status_STARTED {
		return t, true
	}
	return nil, ok
}

// do sends a request with a JSON body; headers come in pairs.
func (s *setup) do(method, target, body string, headers ...string) *httptest.ResponseRecorder {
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

func decode(t *testing.T, w *httptest.ResponseRecorder) (a answer) {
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

// faults returns the errors of an answer as a list.
func (a *answer) faults(t *testing.T) (list []fault) {
	t.Helper()
	if err := json.Unmarshal(a.Errors, &list); err != nil {
		t.Fatalf("errors %s: %v", a.Errors, err)
	}
	return list
}

// fields returns the errors of an answer as an object.
func (a *answer) fields(t *testing.T) (m map[string]string) {
	t.Helper()
	if err := json.Unmarshal(a.Errors, &m); err != nil {
		t.Fatalf("errors %s: %v", a.Errors, err)
	}
	return m
}

func wantStatus(t *testing.T, w *httptest.ResponseRecorder, want int) {
	t.Helper()
	if w.Code != want {
		t.Fatalf("status: got %d, want %d; body %s", w.Code, want, w.Body)
	}
}

const localToken = "local-token-of-the-tests"

// testKey is shared by all tests, because generating a key is slow.
var testKey = sync.OnceValue(func() *auth.Key {
	key, err := auth.NewKey()
	if err != nil {
		panic(err)
	}
	return key
})

// fakeAccounts implements Users, Keys, Secrets and Audit in memory.
type fakeAccounts struct {
	users   map[string]*fsm.User
	puts    []*fsm.UserPut
	keys    *auth.KeySet
	newer   *auth.KeySet // replaces keys when the node catches up
	rotated int
	secret  string
	records []fsm.AuditRecord
	err     error
}

func newAccounts() *fakeAccounts {
	return &fakeAccounts{users: map[string]*fsm.User{}, keys: auth.NewKeySet(auth.Rules{Issuer: "test"}, testKey())}
}

func (f *fakeAccounts) User(name string) *fsm.User { return f.users[name] }

func (f *fakeAccounts) Find(_ context.Context, name string) (*fsm.User, error) {
	return f.users[name], nil
}

func (f *fakeAccounts) Users() (all []*fsm.User) {
	for _, name := range []string{"admin", "ann", "bob", "eve"} {
		if u := f.users[name]; u != nil {
			all = append(all, u)
		}
	}
	return all
}

func (f *fakeAccounts) UserPut(ctx context.Context, u *fsm.UserPut) error {
	f.puts = append(f.puts, u)
	if f.err != nil {
		return f.err
	}
	old := f.users[u.Name]
	next := &fsm.User{Name: u.Name, PasswordHash: u.PasswordHash, Scopes: u.Scopes, AllowedTasks: u.AllowedTasks, Epoch: old.GetEpoch()}
	if u.PasswordHash == "" {
		next.PasswordHash = old.GetPasswordHash()
	} else {
		next.Epoch++
	}
	f.users[u.Name] = next
	return nil
}

func (f *fakeAccounts) UserRemove(_ context.Context, name string) error {
	if f.err == nil {
		delete(f.users, name)
	}
	return f.err
}

func (f *fakeAccounts) CatchUp(context.Context) error {
	if f.newer != nil {
		f.keys, f.newer = f.newer, nil
	}
	return nil
}

func (f *fakeAccounts) Set() *auth.KeySet { return f.keys }
func (f *fakeAccounts) List() []wire.Key {
	return []wire.Key{{ID: "k", Algorithm: "RS256", Signs: true}}
}

func (f *fakeAccounts) Rotate(_ context.Context, text string) error { f.secret = text; return f.err }

func (f *fakeAccounts) Rotation(context.Context) wire.Rotation { return wire.Rotation{} }

func (f *fakeAccounts) EachChange(after uint64, out func(fsm.AuditRecord) error) error {
	return f.EachAudit(after, func(r fsm.AuditRecord) error {
		if r.ActionName() == "submit" {
			return nil
		}
		return out(r)
	})
}

func (f *fakeAccounts) EachAudit(after uint64, out func(fsm.AuditRecord) error) error {
	for _, r := range f.records {
		if r.Index > after {
			if err := out(r); err != nil {
				return err
			}
		}
	}
	return nil
}

// add adds a user and returns a token for them.
func (f *fakeAccounts) add(t *testing.T, name string, scopes, allowed []string) string {
	t.Helper()
	f.users[name] = &fsm.User{Name: name, Scopes: scopes, AllowedTasks: allowed, Epoch: 5}
	return f.sign(t, &auth.Claims{Sub: name, Scopes: scopes, Allowed: allowed, Epoch: 5})
}

func (f *fakeAccounts) sign(t *testing.T, c *auth.Claims) string {
	t.Helper()
	token, err := f.keys.Sign(c, time.Now(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return "Bearer " + token
}

// fakeKeys makes fakeAccounts implement Keys. It is a separate type because Secrets also has a Rotate
// method, with other parameters.
type fakeKeys struct{ *fakeAccounts }

func (f fakeKeys) Rotate(context.Context) error { f.rotated++; return f.err }

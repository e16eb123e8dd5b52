package rest_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// finder is a FakeAccounts whose Find can fail.
type finder struct {
	*apitest.FakeAccounts
	err error
}

func (f *finder) Find(ctx context.Context, name string) (*fsm.User, error) {
	if f.err != nil {
		return nil, f.err
	}
	return f.FakeAccounts.Find(ctx, name)
}

// TestUserLookupFails: if the node cannot look up the user of a token, the answer is a 503. The
// token is neither invalid nor ignored.
func TestUserLookupFails(t *testing.T) {
	var accounts *finder
	s := apitest.New(func(o *httpapi.Options) {
		accounts = &finder{FakeAccounts: o.Users.(*apitest.FakeAccounts)}
		o.Users = accounts
	})
	token := s.Accounts.Add(t, "ann", nil, nil)
	delete(s.Accounts.ByName, "ann")
	accounts.err = errors.New("no leader at 10.0.0.1")
	for _, c := range [][3]string{{"GET", "/protected", ""}, {"POST", "/task", `{"type":"test.main.none","args":{}}`}} {
		w := s.Do(c[0], c[1], c[2], "Authorization", token)
		apitest.WantStatus(t, w, http.StatusServiceUnavailable)
		if w.Header().Get("Retry-After") == "" || strings.Contains(w.Body.String(), "10.0.0.1") {
			t.Errorf("got %v %s", w.Header(), w.Body)
		}
	}
	if s.Tasks.Submits != nil {
		t.Error("a task was queued without an owner")
	}
	accounts.err = nil
	apitest.WantStatus(t, s.Do("GET", "/protected", "", "Authorization", token), http.StatusUnauthorized)
}

// TestBadTokenOfReader: users with an expired token get that error, and not "there is no task".
func TestBadTokenOfReader(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousSubmit })
	s.Tasks.Tasks["anns"] = &fsm.Task{Key: make([]byte, 16), Type: "t", Owner: "ann", CustomId: "anns"}
	s.Tasks.Tasks["unowned"] = &fsm.Task{Key: make([]byte, 16), Type: "t", Status: fsm.Status_PENDING, Args: []byte("{}")}
	s.Accounts.Add(t, "ann", nil, nil)
	text, err := s.Accounts.Keys.Sign(&auth.Claims{Sub: "ann", Epoch: 5}, time.Now().Add(-time.Hour), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	for target, want := range map[string]int{
		"GET /task/anns": 401, "GET /task/unknown": 401, "GET /task/unowned": 200, "GET /tasks": 200,
		"GET /task/unowned/logs": 401, "POST /task/unowned/cancel": 401, "POST /task/anns/cancel": 401, "GET /task": 401,
	} {
		method, path, _ := strings.Cut(target, " ")
		w := s.Do(method, path, "", "Authorization", "Bearer "+text)
		if w.Code != want {
			t.Errorf("%s: got %d %s, want %d", target, w.Code, w.Body, want)
		}
		if want == 200 {
			continue
		}
		if a := apitest.Decode(t, w); a.Code != "token_expired" || !strings.Contains(a.Detail, "POST /token") || !strings.Contains(w.Header().Get("Www-Authenticate"), "invalid_token") {
			t.Errorf("%s: got %s %v", target, w.Body, w.Header())
		}
	}
}

// TestProtectedAsSent: GET /protected returns the exact text of the claims.
func TestProtectedAsSent(t *testing.T) {
	s := apitest.New()
	s.Accounts.Keys = auth.NewKeySet(apitest.ExternalRules, apitest.TestKey())
	const claims = `{"exp": "4000000000", "allowed_tasks": {"test.main.secret": 1}, "other": [1.0]}`
	w := s.Do("GET", "/protected", "", "Authorization", apitest.ExternalToken(t, claims))
	apitest.WantStatus(t, w, 200)
	if w.Body.String() != claims+"\n" {
		t.Errorf("got %s, want %s", w.Body, claims)
	}
}

// TestExternalToken: if a token of another program names a user of the cluster, it allows no more
// than that user may do now.
func TestExternalToken(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	s.Accounts.Keys = auth.NewKeySet(apitest.ExternalRules, apitest.TestKey())
	s.Accounts.ByName["ann"] = &fsm.User{Name: "ann", Epoch: 5, AllowedTasks: []string{"test.main.none"}}
	const rights = `"scopes":["admin"],"allowed_tasks":{"test.main.secret":true,"test.main.none":true}}`
	for claims, want := range map[string][3]int{ // statuses for a protected task, an unprotected task, and GET /users
		`{` + rights:                                 {200, 200, 200},
		`{"sub":"of others",` + rights:               {200, 200, 200},
		`{"sub":"ann",` + rights:                     {403, 200, 403},
		`{"sub":"ann","epoch":5,` + rights:           {403, 200, 403},
		`{"sub":"ann","epoch":4,` + rights:           {401, 401, 401},
		`{"sub":"ann","iss":"test",` + rights:        {401, 401, 401},
		`{"sub":"gone","iss":"test",` + rights:       {401, 401, 401},
		`{"sub":"ann","allowed_tasks":{"test.*":1}}`: {403, 200, 403},
	} {
		token := apitest.ExternalToken(t, claims)
		got := [3]int{
			s.Do("POST", "/task", `{"type":"test.main.secret","args":{"x":1}}`, "Authorization", token).Code,
			s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`, "Authorization", token).Code,
			s.Do("GET", "/users", "", "Authorization", token).Code,
		}
		if got != want {
			t.Errorf("%s: got %v, want %v", claims, got, want)
		}
	}
}

// TestTaskToken: with its own token, a running task may submit tasks, see those of its owner, and cancel
// these if they are of its pack, but nothing else, whatever the owner may do. The audit log names the owner and the task.
func TestTaskToken(t *testing.T) {
	const none, secret = `{"type":"test.main.none","args":{}}`, `{"type":"test.main.secret","args":{"x":1}}`
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.Packs = access.AnonymousNone, &apitest.FakePacks{} })
	s.Accounts.Add(t, "ann", []string{auth.Admin}, nil)
	task := func(owner, id string, status fsm.Status) {
		s.Tasks.Tasks[id] = &fsm.Task{Key: make([]byte, 16), CustomId: id, Type: "t.main.f", Args: []byte("{}"), Owner: owner, OwnerEpoch: 5, Status: status}
	}
	task("ann", "caller", fsm.Status_STARTED)
	task("ann", "anns", fsm.Status_PENDING)
	task("bob", "bobs", fsm.Status_PENDING)
	task("ann", "other-pack", fsm.Status_PENDING)
	s.Tasks.Tasks["other-pack"].Type = "u.main.f"
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{}, nil }
	s.Tasks.OnCancel = func(context.Context, string) (*fsm.Outcome, error) { return &fsm.Outcome{}, nil }
	var actor *fsm.Actor
	s.Tasks.OnSubmit = func(ctx context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		actor = fsm.ActorFrom(ctx)
		if got, want := sub.Tasks[0].Priority, s.Tasks.Tasks["caller"].Priority+1; got != want {
			t.Errorf("the priority is %d, want %d: more than that of the task", got, want)
		}
		return &fsm.Outcome{Ids: tasks.IDsOf(sub.Tasks), Status: fsm.Status_PENDING}, nil
	}
	send := func(method, path, body string) *httptest.ResponseRecorder {
		return s.Do(method, path, body, "Authorization", "Bearer task-caller")
	}
	for _, c := range []struct {
		method, path, body string
		want               int
	}{
		{"POST", "/task", none, 200}, {"POST", "/task", secret, 200}, {"GET", "/task", "", 200}, {"GET", "/tasks", "", 200},
		{"GET", "/task/anns", "", 200}, {"POST", "/task/anns/cancel", "", 200}, {"GET", "/protected", "", 200},
		{"POST", "/task/other-pack/cancel", "", 403}, {"POST", "/tasks/cancel?type=t.*", "", 200},
		{"POST", "/tasks/cancel?type=t*", "", 403}, {"POST", "/tasks/delete?all=true", "", 403},
		{"POST", "/schedules", `{"name":"new","cron":"@daily","task":` + none + `}`, 403}, {"DELETE", "/schedules/anns", "", 403},
		{"GET", "/task/bobs", "", 404}, {"POST", "/task/bobs/cancel", "", 404}, {"GET", "/task/bobs/logs", "", 404},
		{"POST", "/packs", `{"name":"hello"}`, 403}, {"DELETE", "/packs/hello", "", 403}, {"GET", "/cluster", "", 403},
		{"GET", "/nodes", "", 403}, {"POST", "/nodes/n1/drain", "", 403}, {"GET", "/users", "", 403}, {"GET", "/keys", "", 403},
		{"POST", "/users", `{"name":"eve"}`, 403}, {"GET", "/audit", "", 403}, {"GET", "/metrics", "", 403}, {"GET", "/snapshot", "", 403},
	} {
		if w := send(c.method, c.path, c.body); w.Code != c.want {
			t.Errorf("%s %s: got %d %s, want %d", c.method, c.path, w.Code, w.Body, c.want)
		}
	}
	if send("GET", "/task/anns?wait=1ms", ""); strings.Join(s.Lent, " ") != "lend resume" {
		t.Errorf("a task that waits for another one: got %q, want that it lends its CPUs", s.Lent)
	}
	if !s.Tasks.Filter.Owned || s.Tasks.Filter.Owner != "ann" {
		t.Errorf("the task listed the tasks %+v, want those of ann", s.Tasks.Filter)
	}
	if actor.GetUser() != "ann" || actor.GetAddr() != "task caller" {
		t.Errorf("the actor is %v, want ann and the task", actor)
	}

	ann := s.Accounts.ByName["ann"]
	ann.Scopes = []string{auth.TasksWrite}
	apitest.WantStatus(t, send("POST", "/task", none), 200)
	apitest.WantStatus(t, send("POST", "/task", secret), 403)
	ann.Scopes = []string{auth.TasksRead}
	apitest.WantStatus(t, send("POST", "/task", none), 403)
	apitest.WantStatus(t, send("GET", "/task/bobs", ""), 404)
	delete(s.Accounts.ByName, "ann")
	if w := send("GET", "/task/anns", ""); w.Code != 401 || apitest.Decode(t, w).Code != "token_revoked" {
		t.Errorf("after ann was removed: %d %s", w.Code, w.Body)
	}
	s.Accounts.ByName["ann"] = &fsm.User{Name: "ann", Scopes: []string{auth.TasksWrite}, Epoch: 6}
	if w := send("GET", "/task/anns", ""); w.Code != 401 || apitest.Decode(t, w).Code != "token_revoked" {
		t.Errorf("after another ann was added: %d %s", w.Code, w.Body)
	}
	s.Accounts.ByName["ann"].FirstEpoch = 5
	if w := send("GET", "/task/anns", ""); w.Code != 200 {
		t.Errorf("after ann has got a new password: %d %s", w.Code, w.Body)
	}
	s.Accounts.ByName["ann"] = ann
	s.Tasks.Tasks["caller"].Status = fsm.Status_SUCCESS
	if w := send("GET", "/task/anns", ""); w.Code != 401 || apitest.Decode(t, w).Code != "token_ended" {
		t.Errorf("after the task has ended: %d %s", w.Code, w.Body)
	}
}

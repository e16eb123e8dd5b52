package httpapi_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// TestRoutePermissions lists all public routes, so that no other route becomes public by mistake.
func TestRoutePermissions(t *testing.T) {
	open := []string{"GET /", "GET /ping", "GET /livez", "GET /readyz", "GET /token", "POST /token", "GET /.well-known/jwks.json",
		"GET /docs", "GET /docs/:file", "GET /ui/:version/*file", "GET /openapi.json", "GET /swagger.json", "GET /simple/", "GET /simple/pytasks/",
		"GET /simple/pytasks/:file", "GET /token/code", "GET /authority", "POST /apikeys/redeem"}
	needs := append([]string{string(rest.Public), string(rest.Anyone), string(rest.TokenOrSubmit), string(rest.AnyToken), string(rest.TokenOrRead)}, auth.Scopes()...)
	for _, r := range apitest.New().Routes() {
		name := r.Method + " " + r.Pattern
		if !slices.Contains(needs, string(r.Needs)) || (r.Needs == rest.Public) != slices.Contains(open, name) {
			t.Errorf("%s needs %q", name, r.Needs)
		}
		if r.Method != http.MethodGet && (r.Needs == rest.TokenOrRead || r.Needs == rest.Permission(auth.TasksRead)) {
			t.Errorf("%s changes something but needs only %q", name, r.Needs)
		}
	}
}

// TestAccess checks what each caller may do with each value of --anonymous.
func TestAccess(t *testing.T) {
	const none = `{"type":"test.main.none","args":{}}`
	task := func(owner, name string) *fsm.Task {
		return &fsm.Task{Key: make([]byte, 16), Type: "t", Status: fsm.Status_PENDING, Args: []byte("{}"), Owner: owner, CustomId: name}
	}
	for _, mode := range []access.Anonymous{access.AnonymousNone, access.AnonymousSubmit, access.AnonymousRead} {
		s := apitest.New(func(o *httpapi.Options) { o.Anonymous = mode })
		s.Tasks.Tasks["unowned"], s.Tasks.Tasks["anns"], s.Tasks.Tasks["chosen"] = task("", ""), task("ann", ""), task("ann", "chosen")
		s.Tasks.OnCancel = func(context.Context, string) (*fsm.Outcome, error) { return &fsm.Outcome{}, nil }
		s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{}, nil }
		s.Tasks.OnCount = func(fsm.Filter) (fsm.StatusCounts, error) { return fsm.StatusCounts{}, nil }
		s.Tasks.OnLog = func(string, bool, func([]byte) error) error { return nil }
		s.Tasks.OnItems = func(string, bool, func(uint32, []byte) error) (*fsm.Task, error) { return &fsm.Task{}, nil }
		s.Tasks.OnStack = func(string) ([]byte, *fsm.Task, error) { return nil, &fsm.Task{Status: fsm.Status_STARTED}, nil }
		callers := map[string]string{
			"anonymous": "", "ann": s.Accounts.Add(t, "ann", nil, nil), "bob": s.Accounts.Add(t, "bob", []string{auth.TasksWrite}, nil),
			"eve": s.Accounts.Add(t, "eve", []string{auth.TasksRead}, nil), "admin": s.Accounts.Add(t, "admin", []string{auth.Admin}, nil),
		}
		submit := map[access.Anonymous]int{access.AnonymousNone: 401, access.AnonymousSubmit: 200, access.AnonymousRead: 200}[mode]
		read := map[access.Anonymous]int{access.AnonymousNone: 401, access.AnonymousSubmit: 401, access.AnonymousRead: 200}[mode]
		seen := map[access.Anonymous]int{access.AnonymousNone: 401, access.AnonymousSubmit: 404, access.AnonymousRead: 200}[mode]
		ofSubmit := map[int]int{401: 403, 200: 200}[submit] // for a token without scopes
		ofRead := map[int]int{401: 403, 200: 200}[read]
		otherUser := map[int]int{401: 404, 404: 404, 200: 200} // for another user's token
		for _, c := range []struct {
			method, path, body              string
			anonymous, ann, bob, eve, admin int
		}{
			{"POST", "/task", none, submit, ofSubmit, 200, ofSubmit, 200},
			{"POST", "/tasks/batch", `{"tasks":[` + none + `]}`, submit, map[int]int{403: 403, 200: 200}[ofSubmit], 200, ofSubmit, 200},
			{"GET", "/task/unowned", "", submit, otherUser[submit], otherUser[submit], 200, 200},
			{"GET", "/task/anns", "", submit, 200, otherUser[submit], 200, 200}, // if no token is needed, knowing the id is enough
			{"GET", "/task/anns/logs", "", submit, 200, otherUser[submit], 200, 200},
			{"GET", "/task/chosen", "", seen, 200, otherUser[seen], 200, 200}, // others can guess a chosen id
			{"GET", "/task/chosen/logs", "", seen, 200, otherUser[seen], 200, 200},
			{"GET", "/task/chosen/items", "", seen, 200, otherUser[seen], 200, 200},
			{"GET", "/task/chosen/stack", "", seen, 200, otherUser[seen], 200, 200},
			{"POST", "/task/unowned/cancel", "", submit, otherUser[submit], 200, map[int]int{401: 403, 200: 200}[submit], 200},
			{"POST", "/task/anns/cancel", "", map[int]int{401: 401, 200: 403}[submit], 200, 200, 403, 200},
			{"GET", "/task", "", read, 200, 200, 200, 200},
			{"GET", "/tasks/count", "", read, 200, 200, 200, 200},
			{"GET", "/tasks", "", submit, 200, 200, 200, 200},
			{"GET", "/cluster", "", read, ofRead, ofRead, 200, 200},
			{"GET", "/metrics", "", read, ofRead, ofRead, 200, 200},
			{"DELETE", "/users/eve2", "", 401, 403, 403, 403, 404},
			{"GET", "/audit", "", 401, 403, 403, 403, 200},
			{"GET", "/cluster/secret", "", 401, 403, 403, 403, 200},
			{"GET", "/protected", "", 401, 200, 200, 200, 200},
			{"GET", "/ping", "", 200, 200, 200, 200, 200},
		} {
			for who, want := range map[string]int{"anonymous": c.anonymous, "ann": c.ann, "bob": c.bob, "eve": c.eve, "admin": c.admin} {
				var headers []string
				if callers[who] != "" {
					headers = []string{"Authorization", callers[who]}
				}
				w := s.Do(c.method, c.path, c.body, headers...)
				if w.Code != want {
					t.Errorf("anonymous %s: %s %s by %s: got %d %s, want %d", mode, c.method, c.path, who, w.Code, w.Body, want)
				}
				if challenge := w.Header().Get("Www-Authenticate"); (w.Code == 401) != strings.HasPrefix(challenge, "Bearer") {
					t.Errorf("%s %s by %s: %d with the challenge %q", c.method, c.path, who, w.Code, challenge)
				}
			}
		}
	}
}

// TestIgnoredToken: if submitting a task needs no token, an invalid token does not prevent it. The
// answer has a warning.
func TestIgnoredToken(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousSubmit })
	w := s.Do("POST", "/task", `{"type":"test.main.add","args":{"x":1,"y":2}}`, "Authorization", "Bearer bad")
	if apitest.WantStatus(t, w, 200); !strings.Contains(w.Body.String(), `"warnings":["ignored the token, so the task has no owner: `) {
		t.Errorf("the answer is %s, want a warning about the token", w.Body)
	}
	// With an Idempotency-Key, this may repeat a request that was accepted while the token was still
	// valid. The task must not run twice.
	apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.add","args":{"x":1,"y":2}}`, "Authorization", "Bearer bad", "Idempotency-Key", "k"), 401)
}

func TestProtectedTasks(t *testing.T) {
	s := apitest.New()
	const body = `{"type":"test.main.secret","args":{"x":1}}`
	token := func(scopes, allowed []string) string { return s.Accounts.Add(t, "ann", scopes, allowed) }
	for name, c := range map[string]struct {
		token  string
		status int
		text   string
	}{
		"allowed":     {token(nil, []string{"test.main.secret"}), 200, ""},
		"by pack":     {token(nil, []string{"test.*"}), 200, ""},
		"by module":   {token(nil, []string{"test.main.*"}), 200, ""},
		"all":         {token(nil, []string{"*"}), 200, ""},
		"admin":       {token([]string{auth.Admin}, nil), 200, ""},
		"half a name": {token(nil, []string{"te*"}), 403, "The payload in your JWT is not valid."},
		"another":     {token(nil, []string{"test.main.add"}), 403, "The payload in your JWT is not valid."},
		"denied": {s.Accounts.Sign(t, &auth.Claims{Sub: "ann", Epoch: 5, Allowed: []string{"*"}, Denied: []string{"test.main.secret"}}), 403,
			"You don't have permission to use this tasktype."},
		"all scopes but admin": {token([]string{auth.TasksWrite, auth.PacksWrite}, nil), 403, "The payload in your JWT is not valid."},
	} {
		t.Run(name, func(t *testing.T) {
			// The user has all permissions, so only the token limits what is allowed.
			s.Accounts.ByName["ann"] = &fsm.User{Name: "ann", Scopes: []string{auth.Admin}, AllowedTasks: []string{"*"}, Epoch: 5}
			w := s.Do("POST", "/task", body, "Authorization", c.token)
			apitest.WantStatus(t, w, c.status)
			if a := apitest.Decode(t, w); c.text != "" && a.Message != c.text {
				t.Errorf("got %q, want %q", a.Message, c.text)
			}
		})
	}
	all := token([]string{auth.Admin}, []string{"*"})
	s.Accounts.ByName["ann"].Scopes, s.Accounts.ByName["ann"].AllowedTasks = nil, nil
	apitest.WantStatus(t, s.Do("POST", "/task", body, "Authorization", all), 403)
	delete(s.Accounts.ByName, "ann")
	if w := s.Do("POST", "/task", body, "Authorization", all); w.Code != 401 || apitest.Decode(t, w).Code != "token_revoked" {
		t.Errorf("a removed user: %d %s", w.Code, w.Body)
	}
}

// TestActor checks that commands carry the user and the IP address of the request, for the audit log.
func TestActor(t *testing.T) {
	s := apitest.New()
	var actor *fsm.Actor
	s.Tasks.OnSubmit = func(ctx context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		actor = fsm.ActorFrom(ctx)
		return &fsm.Outcome{Ids: tasks.IDsOf(sub.Tasks), Status: fsm.Status_PENDING}, nil
	}
	for token, sub := range map[string]string{
		"": "", s.Accounts.Add(t, "ann", nil, nil): "ann", "Bearer nonsense": "", // ignored, because the task needs no token
	} {
		apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`, "Authorization", token), 200)
		if actor == nil || actor.User != sub || actor.Addr != "192.0.2.1" {
			t.Errorf("token %.10q: got %v, want %q from 192.0.2.1", token, actor, sub)
		}
	}
}

// TestAnonymousByDefault: by default, callers without a token may do nothing, even on the node's
// own machine. The error says what to do.
func TestAnonymousByDefault(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.LoopbackOnly = "", true })
	for target, opens := range map[string]string{"POST /task": "--anonymous submit", "GET /task": "--anonymous read"} {
		method, path, _ := strings.Cut(target, " ")
		body := map[string]string{"POST": `{"type":"test.main.none","args":{}}`}[method]
		w := s.Local(method, path, "application/json", body, "Authorization", "")
		apitest.WantStatus(t, w, 401)
		a := apitest.Decode(t, w)
		for _, part := range []string{"export PYTASKS_TOKEN=$(pytasks token)", "Authorization: Bearer $PYTASKS_TOKEN", opens} {
			if !strings.Contains(a.Detail, part) {
				t.Errorf("%s: the answer %+v does not contain %s", target, a, part)
			}
		}
	}
}

// TestOldLocalToken: a node's local token stops working when the node restarts. The error must say to
// unset PYTASKS_TOKEN, because the command line finds the new token by itself.
func TestOldLocalToken(t *testing.T) {
	w := apitest.New().Local("GET", "/task", "", "", "Authorization", "Bearer local-old")
	apitest.WantStatus(t, w, 401)
	if a := apitest.Decode(t, w); a.Code != "token_local" || !strings.Contains(a.Detail, "unset PYTASKS_TOKEN") {
		t.Errorf("the answer is %+v", a)
	}
}

// TestDebug checks that /debug/ needs the scope tasks:read and a caller on the node's own machine, and
// does not exist unless it is enabled.
func TestDebug(t *testing.T) {
	debug := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.URL) })
	for _, c := range []struct {
		name      string
		anonymous access.Anonymous
		debug     http.Handler
		headers   []string
		want      int
	}{
		{"the command line", access.AnonymousNone, debug, nil, 200},
		{"disabled", access.AnonymousNone, nil, nil, 404},
		{"without a token", access.AnonymousNone, debug, []string{"Authorization", ""}, 401},
		{"without a token, which is allowed", access.AnonymousRead, debug, []string{"Authorization", ""}, 200},
		{"another machine", access.AnonymousRead, debug, []string{"Authorization", "", "Remote", "192.0.2.7:5000"}, 403},
	} {
		s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.Debug = c.anonymous, c.debug })
		w := s.Local("GET", "/debug/pprof/heap?debug=1", "", "", c.headers...)
		if w.Code != c.want || w.Code == 200 && w.Body.String() != "/debug/pprof/heap?debug=1" {
			t.Errorf("%s: got %d %s, want %d", c.name, w.Code, w.Body, c.want)
		}
	}
}

// TestWaitBeyondWriteTimeout: ?wait= may take longer than the server's write timeout.
func TestWaitBeyondWriteTimeout(t *testing.T) {
	s := apitest.New()
	const limit = 50 * time.Millisecond
	s.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) {
		time.Sleep(4 * limit)
		return &fsm.Task{Key: make([]byte, 16), Type: "t", Status: fsm.Status_SUCCESS, Args: []byte("{}"), Result: []byte("1")}, nil
	}
	server := httptest.NewUnstartedServer(s)
	server.Config.WriteTimeout = limit
	server.Start()
	defer server.Close()
	resp, err := http.Get(server.URL + "/task/x?wait=10s")
	if err != nil {
		t.Fatalf("the answer was cut off: %v", err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("got %s", resp.Status)
	}
}

package httpapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// TestRoutePermissions lists all public routes, so that no other route becomes public by mistake.
func TestRoutePermissions(t *testing.T) {
	open := []string{"GET /", "GET /ping", "GET /livez", "GET /readyz", "GET /token", "POST /token", "GET /.well-known/jwks.json",
		"GET /docs", "GET /docs/:file", "GET /ui/:version/*file", "GET /openapi.json", "GET /swagger.json", "GET /simple/", "GET /simple/pytasks/",
		"GET /simple/pytasks/:file", "GET /token/code"}
	needs := append([]string{string(public), string(anyone), string(tokenOrSubmit), string(anyToken), string(tokenOrRead)}, auth.Scopes()...)
	for _, r := range (&api{Options: Options{}}).routes() {
		name := r.method + " " + r.pattern
		if !slices.Contains(needs, string(r.needs)) || (r.needs == public) != slices.Contains(open, name) {
			t.Errorf("%s needs %q", name, r.needs)
		}
		if r.method != http.MethodGet && (r.needs == tokenOrRead || r.needs == permission(auth.TasksRead)) {
			t.Errorf("%s changes something but needs only %q", name, r.needs)
		}
	}
}

// TestAccess checks what each caller may do with each value of --anonymous.
func TestAccess(t *testing.T) {
	const none = `{"type":"test.main.none","args":{}}`
	task := func(owner, name string) *fsm.Task {
		return &fsm.Task{Key: make([]byte, 16), Type: "t", Status: fsm.Status_PENDING, Args: []byte("{}"), Owner: owner, CustomId: name}
	}
	for _, mode := range []Anonymous{AnonymousNone, AnonymousSubmit, AnonymousRead} {
		s := newSetup(func(o *Options) { o.Anonymous = mode })
		s.tasks.tasks["unowned"], s.tasks.tasks["anns"], s.tasks.tasks["chosen"] = task("", ""), task("ann", ""), task("ann", "chosen")
		s.tasks.cancel = func(context.Context, string) (*fsm.Outcome, error) { return &fsm.Outcome{}, nil }
		s.tasks.list = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{}, nil }
		s.tasks.count = func(fsm.Filter) (fsm.StatusCounts, error) { return fsm.StatusCounts{}, nil }
		s.tasks.log = func(string, bool, func([]byte) error) error { return nil }
		s.tasks.items = func(string, bool, func(uint32, []byte) error) (*fsm.Task, error) { return &fsm.Task{}, nil }
		s.tasks.stack = func(string) ([]byte, *fsm.Task, error) { return nil, &fsm.Task{Status: fsm.Status_STARTED}, nil }
		callers := map[string]string{
			"anonymous": "", "ann": s.accounts.add(t, "ann", nil, nil), "bob": s.accounts.add(t, "bob", []string{auth.TasksWrite}, nil),
			"eve": s.accounts.add(t, "eve", []string{auth.TasksRead}, nil), "admin": s.accounts.add(t, "admin", []string{auth.Admin}, nil),
		}
		submit := map[Anonymous]int{AnonymousNone: 401, AnonymousSubmit: 200, AnonymousRead: 200}[mode]
		read := map[Anonymous]int{AnonymousNone: 401, AnonymousSubmit: 401, AnonymousRead: 200}[mode]
		seen := map[Anonymous]int{AnonymousNone: 401, AnonymousSubmit: 404, AnonymousRead: 200}[mode]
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
				w := s.do(c.method, c.path, c.body, headers...)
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
	s := newSetup(func(o *Options) { o.Anonymous = AnonymousSubmit })
	w := s.do("POST", "/task", `{"type":"test.main.add","args":{"x":1,"y":2}}`, "Authorization", "Bearer bad")
	if wantStatus(t, w, 200); !strings.Contains(w.Body.String(), `"warnings":["ignored the token, so the task has no owner: `) {
		t.Errorf("the answer is %s, want a warning about the token", w.Body)
	}
	// With an Idempotency-Key, this may repeat a request that was accepted while the token was still
	// valid. The task must not run twice.
	wantStatus(t, s.do("POST", "/task", `{"type":"test.main.add","args":{"x":1,"y":2}}`, "Authorization", "Bearer bad", "Idempotency-Key", "k"), 401)
}

func TestProtectedTasks(t *testing.T) {
	s := newSetup()
	const body = `{"type":"test.main.secret","args":{"x":1}}`
	token := func(scopes, allowed []string) string { return s.accounts.add(t, "ann", scopes, allowed) }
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
		"denied": {s.accounts.sign(t, &auth.Claims{Sub: "ann", Epoch: 5, Allowed: []string{"*"}, Denied: []string{"test.main.secret"}}), 403,
			"You don't have permission to use this tasktype."},
		"all scopes but admin": {token([]string{auth.TasksWrite, auth.PacksWrite}, nil), 403, "The payload in your JWT is not valid."},
	} {
		t.Run(name, func(t *testing.T) {
			// The user has all permissions, so only the token limits what is allowed.
			s.accounts.users["ann"] = &fsm.User{Name: "ann", Scopes: []string{auth.Admin}, AllowedTasks: []string{"*"}, Epoch: 5}
			w := s.do("POST", "/task", body, "Authorization", c.token)
			wantStatus(t, w, c.status)
			if a := decode(t, w); c.text != "" && a.Message != c.text {
				t.Errorf("got %q, want %q", a.Message, c.text)
			}
		})
	}
	all := token([]string{auth.Admin}, []string{"*"})
	s.accounts.users["ann"].Scopes, s.accounts.users["ann"].AllowedTasks = nil, nil
	wantStatus(t, s.do("POST", "/task", body, "Authorization", all), 403)
	delete(s.accounts.users, "ann")
	if w := s.do("POST", "/task", body, "Authorization", all); w.Code != 401 || decode(t, w).Code != "token_revoked" {
		t.Errorf("a removed user: %d %s", w.Code, w.Body)
	}
}

// TestActor checks that commands carry the user and the IP address of the request, for the audit log.
func TestActor(t *testing.T) {
	s := newSetup()
	var actor *fsm.Actor
	s.tasks.submit = func(ctx context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		actor = fsm.ActorFrom(ctx)
		return &fsm.Outcome{Ids: idsOf(sub.Tasks), Status: fsm.Status_PENDING}, nil
	}
	for token, sub := range map[string]string{
		"": "", s.accounts.add(t, "ann", nil, nil): "ann", "Bearer nonsense": "", // ignored, because the task needs no token
	} {
		wantStatus(t, s.do("POST", "/task", `{"type":"test.main.none","args":{}}`, "Authorization", token), 200)
		if actor == nil || actor.User != sub || actor.Addr != "192.0.2.1" {
			t.Errorf("token %.10q: got %v, want %q from 192.0.2.1", token, actor, sub)
		}
	}
}

func TestForeignPages(t *testing.T) {
	loopback := newSetup(func(o *Options) {
		o.Anonymous, o.LoopbackOnly, o.CORSOrigins = AnonymousRead, true, []string{"https://good.example"}
	})
	open := newSetup(func(o *Options) { o.Anonymous, o.CORSOrigins = AnonymousRead, []string{"https://good.example"} })
	for name, c := range map[string]struct {
		to           *setup
		host, origin string
		status       int
	}{
		"a program":           {loopback, "127.0.0.1:8080", "", 200},
		"the node's own page": {loopback, "127.0.0.1:8080", "http://127.0.0.1:8080", 200},
		"allowed page":        {loopback, "127.0.0.1:8080", "https://good.example", 200},
		"foreign page":        {loopback, "127.0.0.1:8080", "https://evil.example", 403},
		"sandboxed page":      {loopback, "127.0.0.1:8080", "null", 403},
		"a foreign name":      {loopback, "evil.example", "", 403},
		"a short name":        {loopback, "node:8080", "", 403},
		"localhost":           {loopback, "localhost:8080", "", 200},

		"another machine":                   {open, "192.0.2.1:8080", "", 200},
		"IPv6":                              {open, "[2001:db8::1]:8080", "", 200},
		"a name in a container network":     {open, "node:8080", "", 200},
		"a name in Kubernetes":              {open, "pytasks.default.svc.cluster.local:8080", "", 200},
		"an allowed name":                   {open, "good.example:8080", "", 200},
		"allowed page, a node with a name":  {open, "api.example:8080", "https://good.example", 200},
		"a rebound name":                    {open, "evil.example:8080", "", 403},
		"a page on a rebound name":          {open, "evil.example:8080", "http://evil.example:8080", 403},
		"a foreign page and a private name": {open, "node:8080", "http://evil.example", 403},
	} {
		r := httptest.NewRequest("GET", "/cluster", nil)
		r.Host = c.host
		if c.origin != "" {
			r.Header.Set("Origin", c.origin)
		}
		w := httptest.NewRecorder()
		c.to.ServeHTTP(w, r)
		if w.Code != c.status || c.status == 403 && !strings.Contains(w.Body.String(), "--cors-origin ") {
			t.Errorf("%s: got %d %s, want %d", name, w.Code, w.Body, c.status)
		}
	}
}

// TestAnonymousByDefault: by default, callers without a token may do nothing, even on the node's
// own machine. The error says what to do.
func TestAnonymousByDefault(t *testing.T) {
	s := newSetup(func(o *Options) { o.Anonymous, o.LoopbackOnly = "", true })
	for target, opens := range map[string]string{"POST /task": "--anonymous submit", "GET /task": "--anonymous read"} {
		method, path, _ := strings.Cut(target, " ")
		body := map[string]string{"POST": `{"type":"test.main.none","args":{}}`}[method]
		w := s.local(method, path, "application/json", body, "Authorization", "")
		wantStatus(t, w, 401)
		a := decode(t, w)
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
	w := newSetup().local("GET", "/task", "", "", "Authorization", "Bearer local-old")
	wantStatus(t, w, 401)
	if a := decode(t, w); a.Code != "token_local" || !strings.Contains(a.Detail, "unset PYTASKS_TOKEN") {
		t.Errorf("the answer is %+v", a)
	}
}

// TestDebug checks that /debug/ needs the scope tasks:read and a caller on the node's own machine, and
// does not exist unless it is enabled.
func TestDebug(t *testing.T) {
	debug := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.URL) })
	for _, c := range []struct {
		name      string
		anonymous Anonymous
		debug     http.Handler
		headers   []string
		want      int
	}{
		{"the command line", AnonymousNone, debug, nil, 200},
		{"disabled", AnonymousNone, nil, nil, 404},
		{"without a token", AnonymousNone, debug, []string{"Authorization", ""}, 401},
		{"without a token, which is allowed", AnonymousRead, debug, []string{"Authorization", ""}, 200},
		{"another machine", AnonymousRead, debug, []string{"Authorization", "", "Remote", "192.0.2.7:5000"}, 403},
	} {
		s := newSetup(func(o *Options) { o.Anonymous, o.Debug = c.anonymous, c.debug })
		w := s.local("GET", "/debug/pprof/heap?debug=1", "", "", c.headers...)
		if w.Code != c.want || w.Code == 200 && w.Body.String() != "/debug/pprof/heap?debug=1" {
			t.Errorf("%s: got %d %s, want %d", c.name, w.Code, w.Body, c.want)
		}
	}
}

func TestRateLimit(t *testing.T) {
	now := time.Now()
	s := newSetup(func(o *Options) { o.RateLimit, o.Now = 5, func() time.Time { return now } })
	send := func(addr string) *httptest.ResponseRecorder {
		r := httptest.NewRequest("GET", "/ping", nil)
		r.RemoteAddr = addr
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		return w
	}
	counts := map[string]int{}
	for range 30 {
		for _, addr := range []string{"192.0.2.7:1", "192.0.2.8:1", "127.0.0.1:1", "[::1]:1"} {
			w := send(addr)
			if w.Code == 200 {
				counts[addr]++
			} else if w.Code != 429 || w.Header().Get("Retry-After") == "" {
				t.Fatalf("got %d %v", w.Code, w.Header())
			}
		}
	}
	if fmt.Sprint(counts) != "map[127.0.0.1:1:30 192.0.2.7:1:10 192.0.2.8:1:10 [::1]:1:30]" {
		t.Errorf("served: %v", counts)
	}
	if now = now.Add(time.Second); send("192.0.2.7:1").Code != 200 {
		t.Error("the address is still limited after a second")
	}
}

// TestTrustedProxies: behind a trusted proxy, the audit log and the rate limit see the address of each
// client, and no client can fake its address.
func TestTrustedProxies(t *testing.T) {
	s := newSetup(func(o *Options) {
		o.RateLimit, o.Now = 1, func() time.Time { return time.Unix(0, 0) }
		o.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.0.0.1/32"), netip.MustParsePrefix("2001:db8::/64")}
	})
	var actor *fsm.Actor
	s.tasks.submit = func(ctx context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		actor = fsm.ActorFrom(ctx)
		return &fsm.Outcome{Ids: idsOf(sub.Tasks), Status: fsm.Status_PENDING}, nil
	}
	send := func(from string, forwardedFor ...string) int {
		r := httptest.NewRequest("POST", "/task", strings.NewReader(`{"type":"test.main.none","args":{}}`))
		r.RemoteAddr = from
		r.Header["X-Forwarded-For"] = forwardedFor
		r.Header.Set("Content-Type", "application/json")
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		return w.Code
	}
	for _, c := range []struct {
		from string
		by   []string
		want string
	}{
		{"10.0.0.1:5", []string{"192.0.2.1"}, "192.0.2.1"},
		{"10.0.0.1:5", []string{"1.1.1.1, 192.0.2.2"}, "192.0.2.2"},                // the client made up the first one
		{"10.0.0.1:5", []string{"1.1.1.1", "192.0.2.3, 2001:db8::5"}, "192.0.2.3"}, // two proxies
		{"10.0.0.1:5", []string{"[2001:db8:1::7]:80"}, "2001:db8:1::7"},
		{"10.0.0.1:5", []string{"192.0.2.4:99"}, "192.0.2.4"},
		{"10.0.0.1:5", []string{"1.1.1.1, unknown"}, "10.0.0.1"},
		{"10.0.0.1:5", nil, "10.0.0.1"},
		{"10.0.0.2:5", []string{"192.0.2.5"}, "10.0.0.2"}, // not a trusted proxy
	} {
		if code := send(c.from, c.by...); code != 200 || actor.Addr != c.want {
			t.Errorf("from %s for %q: %d, %v, want %s", c.from, c.by, code, actor, c.want)
		}
	}
	send("10.0.0.1:5", "192.0.2.6")
	send("10.0.0.1:5", "192.0.2.6")
	if busy, other := send("10.0.0.1:5", "192.0.2.6"), send("10.0.0.1:5", "192.0.2.7"); busy != 429 || other != 200 {
		t.Errorf("the third request of a client: %d, want 429; the first of another: %d, want 200", busy, other)
	}
}

func TestUsers(t *testing.T) {
	s := newSetup()
	boss := []string{"Authorization", s.accounts.add(t, "eve", []string{auth.UsersWrite, auth.TasksRead}, []string{"a.*", "b.main.c"})}
	admin := []string{"Authorization", s.accounts.add(t, "admin", []string{auth.Admin}, nil)}
	for _, c := range []struct {
		body   string
		by     []string
		status int
		says   string
	}{
		{`{"name":"ann","password":"long enough","scopes":["tasks:read"],"allowed_tasks":["a.*"]}`, boss, 200, `"allowed_tasks":["a.*"]`},
		{`{"name":"ann","scopes":[]}`, boss, 200, `"scopes":[]`},
		{`{"name":"ann","allowed_tasks":{"b.main.c":true}}`, boss, 200, `"allowed_tasks":["b.main.c"]`},
		{`{"name":"ann","password":"another one"}`, boss, 200, `"allowed_tasks":["b.main.c"]`},
		{`{"name":"ann","password":"another one","create":true}`, boss, 409, "already"},
		{`{"name":"bob"}`, boss, 422, "needs a password"},
		{`{"name":"bob","password":"short"}`, boss, 422, "at least 8"},
		{`{"name":"bob","password":"long enough","scopes":["everything"]}`, boss, 422, "tasks:read, tasks:write"},
		{`{"name":"bob","password":"long enough","allowed_tasks":"x"}`, boss, 422, "allowed_tasks must be"},
		{`{"name":"b/b","password":"long enough"}`, boss, 422, "letters"},
		{`{"name":"bob","pasword":"long enough"}`, boss, 400, `unknown field pasword`},
		{`{"name":"bob","password":"long enough","scopes":["admin"]}`, boss, 403, "do not have the scope admin"},
		{`{"name":"bob","password":"long enough","scopes":["packs:write"]}`, boss, 403, "do not have the scope packs:write"},
		{`{"name":"bob","password":"long enough","allowed_tasks":["*"]}`, boss, 403, "do not have the right to run *"},
		{`{"name":"bob","password":"long enough","allowed_tasks":["b.*"]}`, boss, 403, "do not have the right to run b.*"},
		{`{"name":"bob","password":"long enough","allowed_tasks":["a.main.b","c.main.d"]}`, boss, 403, "do not have the right to run c.main.d"},
		{`{"name":"eve","allowed_tasks":["*"]}`, boss, 403, "do not have the right to run *"},
		{`{"name":"admin","password":"long enough"}`, boss, 403, "do not have the scope admin"},
		{`{"name":"bob","password":"long enough","scopes":["admin"]}`, admin, 200, `"scopes":["admin"]`},
	} {
		w := s.do("POST", "/users", c.body, c.by...)
		if w.Code != c.status || !strings.Contains(w.Body.String(), c.says) {
			t.Errorf("%s: got %d %s, want %d with %q", c.body, w.Code, w.Body, c.status, c.says)
		}
	}
	if w := s.do("DELETE", "/users/bob", "", boss...); w.Code != 403 {
		t.Errorf("remove an admin without having the scope admin: %d", w.Code)
	}
	w := s.do("GET", "/users", "", boss...)
	if w.Code != 200 || strings.Contains(w.Body.String(), "argon2") || strings.Contains(w.Body.String(), "hash") || !strings.Contains(w.Body.String(), `"ann"`) {
		t.Errorf("the list: %d %s", w.Code, w.Body)
	}
	s.accounts.err = fsm.ErrLastAdmin
	if w := s.do("DELETE", "/users/bob", "", admin...); w.Code != 409 || decode(t, w).Code != "last_admin" {
		t.Errorf("the last admin: %d %s", w.Code, w.Body)
	}
}

// TestLogin: users get a token for their current password, and login attempts are limited.
func TestLogin(t *testing.T) {
	now := time.Now()
	s := newSetup(func(o *Options) { o.Now = func() time.Time { return now } })
	hash, err := auth.NewHasher().Hash(t.Context(), "the password")
	if err != nil {
		t.Fatal(err)
	}
	s.accounts.users["ann"] = &fsm.User{Name: "ann", PasswordHash: hash, Epoch: 1, AllowedTasks: []string{"test.main.secret"}}
	w := s.do("GET", "/token", `{"user":"ann","password":"the password"}`)
	wantStatus(t, w, 200)
	var got struct{ Token, Exp string }
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || got.Exp != fmt.Sprint(now.Add(time.Hour).Unix()) || w.Header().Get("Cache-Control") != "no-store" {
		t.Fatalf("got %s, %v, %v", w.Body, err, w.Header())
	}
	w = s.do("GET", "/protected", "", "Authorization", "bearer "+got.Token)
	wantStatus(t, w, 200)
	for _, part := range []string{`"sub":"ann"`, `"iss":"test"`, `"aud":"pytasks"`, `"iat":`, `"exp":`, `"allowed_tasks":{"test.main.secret":true}`} {
		if !strings.Contains(w.Body.String(), part) {
			t.Errorf("the token says %s, want %s in it", w.Body, part)
		}
	}
	basic := httptest.NewRequest("POST", "/token", nil)
	basic.SetBasicAuth("ann", "the password")
	answer := httptest.NewRecorder()
	s.ServeHTTP(answer, basic)
	wantStatus(t, answer, 200)

	wantStatus(t, s.do("POST", "/users/ann/password", `{"old":"wrong one","new":"the next one"}`, "Authorization", "Bearer "+got.Token), 401)
	wantStatus(t, s.do("POST", "/users/bob/password", `{"old":"the password","new":"the next one"}`, "Authorization", "Bearer "+got.Token), 403)
	wantStatus(t, s.do("POST", "/users/ann/password", `{"old":"the password","new":"the next one"}`, "Authorization", "Bearer "+got.Token), 200)
	if w := s.do("GET", "/protected", "", "Authorization", "Bearer "+got.Token); w.Code != 401 || decode(t, w).Code != "token_revoked" {
		t.Errorf("a token for the old password: %d %s", w.Code, w.Body)
	}
	wantStatus(t, s.do("POST", "/token", `{"user":"ann","password":"the next one"}`), 200)

	refused := 0
	for range 20 {
		if w := s.do("POST", "/token", `{"user":"ann","password":"guess"}`); w.Code == 429 {
			refused++
		} else {
			wantStatus(t, w, 401)
		}
	}
	if refused != 10 {
		t.Errorf("%d of 20 guesses were refused without a check, want 10", refused)
	}
	if w := s.do("POST", "/token", `{"user":"ann","password":"the next one"}`); w.Code != 429 || w.Header().Get("Retry-After") == "" {
		t.Errorf("the right password after too many guesses: got %d, want 429", w.Code)
	}
	now = now.Add(time.Minute)
	wantStatus(t, s.do("POST", "/token", `{"user":"ann","password":"the next one"}`), 200)
}

func TestAuditLines(t *testing.T) {
	s := newSetup()
	for i := range uint64(5) {
		s.accounts.records = append(s.accounts.records, fsm.AuditRecord{Index: 10 + i/2, TimeMs: 1000, Audit: &fsm.Audit{User: "ann", Addr: "1.2.3.4", Action: 15, Target: "bob", Detail: "password"}})
	}
	who := []string{"Authorization", s.accounts.add(t, "eve", []string{auth.AuditRead}, nil)}
	w := s.do("GET", "/audit?after=9&limit=3", "", who...)
	wantStatus(t, w, 200)
	const line = `{"index":10,"time":"1970-01-01T00:00:01Z","sub":"ann","addr":"1.2.3.4","action":"user.put","target":"bob","code":"OK","detail":"password"}` + "\n"
	if got := strings.Count(w.Body.String(), "\n"); got != 4 || !strings.HasPrefix(w.Body.String(), line+line) {
		t.Errorf("got %d lines, want 4, because entries are not split: %s", got, w.Body)
	}
	if w := s.do("GET", "/audit?after=11", "", who...); strings.Count(w.Body.String(), "\n") != 1 {
		t.Errorf("after 11: %s", w.Body)
	}
	s.cluster.status.AppliedIndex = 12
	w = s.do("GET", "/audit?last=2", "", who...)
	if got := w.Body.String(); strings.Count(got, "\n") != 2 || !strings.HasPrefix(got, `{"index":11,`) || !strings.Contains(got, `{"index":12,`) {
		t.Errorf("the last 2 lines: %s", got)
	}

	now := time.Now()
	s.accounts.records = []fsm.AuditRecord{
		{Index: 10, TimeMs: now.Add(-time.Hour).UnixMilli(), Audit: &fsm.Audit{Action: 15, Target: "old"}},
		{Index: 11, TimeMs: now.UnixMilli(), Audit: &fsm.Audit{Action: 15, Target: "new"}},
		{Index: 12, TimeMs: now.UnixMilli(), Audit: &fsm.Audit{Action: 1, Target: "task"}},
	}
	for query, want := range map[string]string{
		"changes=true": "old new", "changes=false": "old new task", "since=10m": "new task",
		"since=10m&changes=true": "new", "last=1&changes=true": "new", "last=9&since=10m": "new task",
	} {
		var got []string
		for lines := json.NewDecoder(s.do("GET", "/audit?"+query, "", who...).Body); lines.More(); {
			var line wire.AuditLine
			if err := lines.Decode(&line); err != nil {
				t.Fatal(err)
			}
			got = append(got, line.Target)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %q, want %s", query, got, want)
		}
	}
	for _, query := range []string{"after=x", "limit=0", "limit=1000000", "after=-1", "last=0", "since=x", "changes=x"} {
		wantStatus(t, s.do("GET", "/audit?"+query, "", who...), 400)
	}
}

func TestKeysAndSecret(t *testing.T) {
	s := newSetup()
	admin := []string{"Authorization", s.accounts.add(t, "admin", []string{auth.Admin}, nil)}
	wantStatus(t, s.do("POST", "/keys/rotate", "", admin...), 200)
	wantStatus(t, s.do("POST", "/cluster/secret", `{"secret":"pts1_x"}`, admin...), 200)
	if s.accounts.rotated != 1 || s.accounts.secret != "pts1_x" {
		t.Errorf("keys were rotated %d times, the secret is %q", s.accounts.rotated, s.accounts.secret)
	}
	s.accounts.err = &SecretError{"the secret has a typo"}
	if w := s.do("POST", "/cluster/secret", `{"secret":"pts1_y"}`, admin...); w.Code != 422 || strings.Contains(w.Body.String(), "pts1_y") {
		t.Errorf("a bad secret: %d %s", w.Code, w.Body)
	}
	if w := s.do("POST", "/keys/rotate", "", admin...); w.Code != 422 || decode(t, w).Message != s.accounts.err.Error() {
		t.Errorf("keys that cannot be rotated: got %d %s, want 422 and the reason", w.Code, w.Body)
	}
	w := s.do("GET", "/.well-known/jwks.json", "")
	if w.Code != 200 || !strings.Contains(w.Body.String(), `"kty":"RSA"`) || strings.Contains(w.Body.String(), `"d"`) {
		t.Errorf("jwks: %d %s", w.Code, w.Body)
	}
}

// TestWaitBeyondWriteTimeout: ?wait= may take longer than the server's write timeout.
func TestWaitBeyondWriteTimeout(t *testing.T) {
	s := newSetup()
	const limit = 50 * time.Millisecond
	s.tasks.wait = func(context.Context, string) (*fsm.Task, error) {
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

// TestNewKey: if a token is signed with a key that the node does not know, the node catches up with the
// log and checks the token again.
func TestNewKey(t *testing.T) {
	s := newSetup()
	key, err := auth.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	s.accounts.add(t, "ann", nil, nil)
	old := s.accounts.keys
	s.accounts.keys = auth.NewKeySet(auth.Rules{Issuer: "test"}, key, testKey())
	token := s.accounts.sign(t, &auth.Claims{Sub: "ann", Epoch: 5})
	s.accounts.keys, s.accounts.newer = old, s.accounts.keys
	wantStatus(t, s.do("GET", "/protected", "", "Authorization", token), 200)
	s.accounts.keys = old
	if w := s.do("GET", "/protected", "", "Authorization", token); w.Code != 401 || decode(t, w).Code != "token_key" {
		t.Errorf("an unknown key: %d %s", w.Code, w.Body)
	}
}

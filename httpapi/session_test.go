package httpapi

import (
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// tokenOf returns the Authorization header for the token in an answer.
func tokenOf(t *testing.T, w *httptest.ResponseRecorder) string {
	t.Helper()
	wantStatus(t, w, 200)
	var v wire.Token
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil || v.Token == "" || v.Exp == "" {
		t.Fatalf("got %s, want a token", w.Body)
	}
	return "Bearer " + v.Token
}

// renew exchanges a token or a login code for a new token.
func (s *setup) renew(authorization string) *httptest.ResponseRecorder {
	return s.do("POST", "/token", "", "Authorization", authorization)
}

// TestRenew: a token can be renewed for a day after its login.
func TestRenew(t *testing.T) {
	now := time.Now()
	s := newSetup(func(o *Options) { o.Now = func() time.Time { return now } })
	ann := s.withPassword(t, "ann", "her password", 1, auth.TasksRead)
	token := tokenOf(t, s.do("POST", "/token", `{"user":"ann","password":"her password"}`))
	login := now
	ann.Scopes = []string{auth.TasksRead, auth.UsersWrite}
	for now.Sub(login) < 24*time.Hour {
		if until := s.whoami(t, token).RenewUntil; until == nil || until.Unix() != login.Add(24*time.Hour).Unix() {
			t.Fatalf("the token can be renewed until %v, want a day after the login at %v", until, login)
		}
		token = tokenOf(t, s.renew(token))
		wantStatus(t, s.do("GET", "/users", "", "Authorization", token), 403) // a scope that the first token did not have
		now = now.Add(50 * time.Minute)
	}
	wantStatus(t, s.do("GET", "/protected", "", "Authorization", token), 200) // until it expires
	if w := s.renew(token); w.Code != 403 || !strings.Contains(w.Body.String(), "Log in") {
		t.Errorf("more than a day after the login: got %d %s, want 403", w.Code, w.Body)
	}
	now = now.Add(time.Hour)
	if w := s.renew(token); w.Code != 401 || decode(t, w).Code != "token_expired" {
		t.Errorf("an expired token: got %d %s, want 401", w.Code, w.Body)
	}
}

// TestRenewRefused checks which tokens cannot be renewed, and cannot sign in a browser either.
func TestRenewRefused(t *testing.T) {
	s := newSetup()
	ann := s.withPassword(t, "ann", "her password", 1, auth.Admin)
	login := func() string { return tokenOf(t, s.do("POST", "/token", `{"user":"ann","password":"her password"}`)) }
	refuse := func(why, token string, want int) {
		t.Helper()
		if w := s.renew(token); w.Code != want {
			t.Errorf("%s: got %d %s, want %d", why, w.Code, w.Body, want)
		}
		if w := s.do("POST", "/token/code", "", "Authorization", token); w.Code != want {
			t.Errorf("%s: POST /token/code: got %d %s, want %d", why, w.Code, w.Body, want)
		}
	}
	refuse("a token without a login", s.accounts.sign(t, &auth.Claims{Sub: "ann", Epoch: 1}), 403)
	s.tasks.tasks["running"] = &fsm.Task{Key: make([]byte, 16), CustomId: "running", Owner: "ann", OwnerEpoch: 1, Status: fsm.Status_STARTED}
	refuse("the token of a task", "Bearer task-running", 403)

	key, err := auth.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	token, old := login(), s.accounts.keys
	s.accounts.keys = auth.NewKeySet(auth.Rules{Issuer: "test"}, key, testKey())
	wantStatus(t, s.do("GET", "/protected", "", "Authorization", token), 200)
	refuse("a token of a key that was rotated", token, 403)
	s.accounts.keys = old

	ann.Epoch = 2
	refuse("a token for the old password", token, 401)
	token = login()
	delete(s.accounts.users, "ann")
	refuse("a token of a removed user", token, 401)

	s.accounts.keys = auth.NewKeySet(externalRules, testKey())
	refuse("a token of another program", externalToken(t, `{"scopes":["admin"],"allowed_tasks":{},"auth_time":4000000000}`), 403)
	wantStatus(t, s.do("GET", "/users", "", "Authorization", externalToken(t, `{"scopes":["admin"],"auth_time":"its own"}`)), 200)
}

// TestLoginIgnoresToken: clients of the Python implementation may send a password together with an
// invalid Authorization header. They must still be able to log in.
func TestLoginIgnoresToken(t *testing.T) {
	s := newSetup()
	s.withPassword(t, "ann", "her password", 1)
	for _, method := range []string{"GET", "POST"} {
		tokenOf(t, s.do(method, "/token", `{"user":"ann","password":"her password"}`, "Authorization", "Bearer nonsense"))
	}
	wantStatus(t, s.do("GET", "/token", "", "Authorization", "Bearer nonsense"), 400)
}

// TestTooManyCodes: a user who creates too many login codes does not keep others from signing in.
func TestTooManyCodes(t *testing.T) {
	s := newSetup()
	s.withPassword(t, "ann", "her password", 1)
	token := tokenOf(t, s.do("POST", "/token", `{"user":"ann","password":"her password"}`))
	for range maxCodes {
		wantStatus(t, s.do("POST", "/token/code", "", "Authorization", token), 200)
	}
	wantStatus(t, s.do("POST", "/token/code", "", "Authorization", token), 429)
	wantStatus(t, s.local("POST", "/token/code", "", ""), 200)
}

// TestLoginCode: the command line can create a one-time code that signs a browser in with the same
// permissions.
func TestLoginCode(t *testing.T) {
	now := time.Now()
	s := newSetup(func(o *Options) { o.Anonymous, o.Now = AnonymousNone, func() time.Time { return now } })
	code := func(query string) string {
		t.Helper()
		w := s.local("POST", "/token/code"+query, "", "")
		wantStatus(t, w, 200)
		var v wire.Code
		if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
			t.Fatal(err)
		}
		return "Bearer " + v.Code
	}
	send := func(method, path, authorization string) *httptest.ResponseRecorder {
		return s.local(method, path, "", "", "Authorization", authorization)
	}
	first := code("")
	wantStatus(t, send("GET", "/users", first), 401) // a code is not a token
	wantStatus(t, send("GET", "/token/code", first), 200)
	tokenOf(t, send("POST", "/token", first))
	wantStatus(t, send("GET", "/token/code", first), 404)
	if w := send("POST", "/token", first); w.Code != 401 || !strings.Contains(w.Body.String(), "pytasks dashboard") {
		t.Errorf("the second use of a code: got %d %s, want 401", w.Code, w.Body)
	}
	late, later := code(""), code("?lifetime=1h")
	now = now.Add(time.Minute)
	wantStatus(t, send("GET", "/token/code", late), 404)
	wantStatus(t, send("POST", "/token", late), 401)
	now = now.Add(58 * time.Minute)
	token := tokenOf(t, send("POST", "/token", later))
	now = now.Add(5 * time.Minute)
	wantStatus(t, send("GET", "/keys", token), 200) // the token's lifetime begins when the code is used
	wantStatus(t, s.local("POST", "/token/code?lifetime=2h", "", ""), 400)

	if w := s.do("GET", "/keys", "", "Authorization", token); w.Code != 401 || decode(t, w).Code != "token_local" {
		t.Errorf("from another machine: got %d %s, want 401", w.Code, w.Body)
	}
	if w := newSetup().local("GET", "/keys", "", "", "Authorization", token); w.Code != 401 || decode(t, w).Code != "token_local" {
		t.Errorf("at another node: got %d %s, want 401", w.Code, w.Body)
	}
	for range 28 {
		now = now.Add(50 * time.Minute)
		token = tokenOf(t, send("POST", "/token", token))
	}
	now = now.Add(50 * time.Minute)
	wantStatus(t, send("POST", "/token", token), 403)
	now = now.Add(50 * time.Minute)
	if w := send("GET", "/keys", token); w.Code != 401 || decode(t, w).Code != "token_expired" {
		t.Errorf("a day after the login: got %d %s, want 401", w.Code, w.Body)
	}
}

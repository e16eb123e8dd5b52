package accounts_test

import (
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/accounts"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// TestRenew: a token can be renewed for a day after its login.
func TestRenew(t *testing.T) {
	now := time.Now()
	s := apitest.New(func(o *httpapi.Options) { o.Now = func() time.Time { return now } })
	ann := s.WithPassword(t, "ann", "her password", 1, auth.TasksRead)
	token := apitest.TokenOf(t, s.Do("POST", "/token", `{"user":"ann","password":"her password"}`))
	login := now
	ann.Scopes = []string{auth.TasksRead, auth.UsersWrite}
	for now.Sub(login) < 24*time.Hour {
		if until := s.Whoami(t, token).RenewUntil; until == nil || until.Unix() != login.Add(24*time.Hour).Unix() {
			t.Fatalf("the token can be renewed until %v, want a day after the login at %v", until, login)
		}
		token = apitest.TokenOf(t, s.Renew(token))
		apitest.WantStatus(t, s.Do("GET", "/users", "", "Authorization", token), 403) // a scope that the first token did not have
		now = now.Add(50 * time.Minute)
	}
	apitest.WantStatus(t, s.Do("GET", "/protected", "", "Authorization", token), 200) // until it expires
	if w := s.Renew(token); w.Code != 403 || !strings.Contains(w.Body.String(), "Log in") {
		t.Errorf("more than a day after the login: got %d %s, want 403", w.Code, w.Body)
	}
	now = now.Add(time.Hour)
	if w := s.Renew(token); w.Code != 401 || apitest.Decode(t, w).Code != "token_expired" {
		t.Errorf("an expired token: got %d %s, want 401", w.Code, w.Body)
	}
}

// TestRenewRefused checks which tokens cannot be renewed, and cannot sign in a browser either.
func TestRenewRefused(t *testing.T) {
	s := apitest.New()
	ann := s.WithPassword(t, "ann", "her password", 1, auth.Admin)
	login := func() string {
		return apitest.TokenOf(t, s.Do("POST", "/token", `{"user":"ann","password":"her password"}`))
	}
	refuse := func(why, token string, want int) {
		t.Helper()
		if w := s.Renew(token); w.Code != want {
			t.Errorf("%s: got %d %s, want %d", why, w.Code, w.Body, want)
		}
		if w := s.Do("POST", "/token/code", "", "Authorization", token); w.Code != want {
			t.Errorf("%s: POST /token/code: got %d %s, want %d", why, w.Code, w.Body, want)
		}
	}
	refuse("a token without a login", s.Accounts.Sign(t, &auth.Claims{Sub: "ann", Epoch: 1}), 403)
	s.Tasks.Tasks["running"] = &fsm.Task{Key: make([]byte, 16), CustomId: "running", Owner: "ann", OwnerEpoch: 1, Status: fsm.Status_STARTED}
	refuse("the token of a task", "Bearer task-running", 403)

	key, err := auth.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	token, old := login(), s.Accounts.Keys
	s.Accounts.Keys = auth.NewKeySet(auth.Rules{Issuer: "test"}, key, apitest.TestKey())
	apitest.WantStatus(t, s.Do("GET", "/protected", "", "Authorization", token), 200)
	refuse("a token of a key that was rotated", token, 403)
	s.Accounts.Keys = old

	ann.Epoch = 2
	refuse("a token for the old password", token, 401)
	token = login()
	delete(s.Accounts.ByName, "ann")
	refuse("a token of a removed user", token, 401)

	s.Accounts.Keys = auth.NewKeySet(apitest.ExternalRules, apitest.TestKey())
	refuse("a token of another program", apitest.ExternalToken(t, `{"scopes":["admin"],"allowed_tasks":{},"auth_time":4000000000}`), 403)
	apitest.WantStatus(t, s.Do("GET", "/users", "", "Authorization", apitest.ExternalToken(t, `{"scopes":["admin"],"auth_time":"its own"}`)), 200)
}

// TestLoginIgnoresToken: clients of the Python implementation may send a password together with an
// invalid Authorization header. They must still be able to log in.
func TestLoginIgnoresToken(t *testing.T) {
	s := apitest.New()
	s.WithPassword(t, "ann", "her password", 1)
	for _, method := range []string{"GET", "POST"} {
		apitest.TokenOf(t, s.Do(method, "/token", `{"user":"ann","password":"her password"}`, "Authorization", "Bearer nonsense"))
	}
	apitest.WantStatus(t, s.Do("GET", "/token", "", "Authorization", "Bearer nonsense"), 400)
}

// TestTooManyCodes: a user who creates too many login codes does not keep others from signing in.
func TestTooManyCodes(t *testing.T) {
	s := apitest.New()
	s.WithPassword(t, "ann", "her password", 1)
	token := apitest.TokenOf(t, s.Do("POST", "/token", `{"user":"ann","password":"her password"}`))
	for range accounts.MaxCodes {
		apitest.WantStatus(t, s.Do("POST", "/token/code", "", "Authorization", token), 200)
	}
	apitest.WantStatus(t, s.Do("POST", "/token/code", "", "Authorization", token), 429)
	apitest.WantStatus(t, s.Local("POST", "/token/code", "", ""), 200)
}

// TestLoginCode: the command line can create a one-time code that signs a browser in with the same
// permissions.
func TestLoginCode(t *testing.T) {
	now := time.Now()
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.Now = access.AnonymousNone, func() time.Time { return now } })
	code := func(query string) string {
		t.Helper()
		w := s.Local("POST", "/token/code"+query, "", "")
		apitest.WantStatus(t, w, 200)
		var v wire.Code
		if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
			t.Fatal(err)
		}
		return "Bearer " + v.Code
	}
	send := func(method, path, authorization string) *httptest.ResponseRecorder {
		return s.Local(method, path, "", "", "Authorization", authorization)
	}
	first := code("")
	apitest.WantStatus(t, send("GET", "/users", first), 401) // a code is not a token
	apitest.WantStatus(t, send("GET", "/token/code", first), 200)
	apitest.TokenOf(t, send("POST", "/token", first))
	apitest.WantStatus(t, send("GET", "/token/code", first), 404)
	if w := send("POST", "/token", first); w.Code != 401 || !strings.Contains(w.Body.String(), "pytasks dashboard") {
		t.Errorf("the second use of a code: got %d %s, want 401", w.Code, w.Body)
	}
	late, later := code(""), code("?lifetime=1h")
	now = now.Add(time.Minute)
	apitest.WantStatus(t, send("GET", "/token/code", late), 404)
	apitest.WantStatus(t, send("POST", "/token", late), 401)
	now = now.Add(58 * time.Minute)
	token := apitest.TokenOf(t, send("POST", "/token", later))
	now = now.Add(5 * time.Minute)
	apitest.WantStatus(t, send("GET", "/keys", token), 200) // the token's lifetime begins when the code is used
	apitest.WantStatus(t, s.Local("POST", "/token/code?lifetime=2h", "", ""), 400)

	if w := s.Do("GET", "/keys", "", "Authorization", token); w.Code != 401 || apitest.Decode(t, w).Code != "token_local" {
		t.Errorf("from another machine: got %d %s, want 401", w.Code, w.Body)
	}
	if w := apitest.New().Local("GET", "/keys", "", "", "Authorization", token); w.Code != 401 || apitest.Decode(t, w).Code != "token_local" {
		t.Errorf("at another node: got %d %s, want 401", w.Code, w.Body)
	}
	for range 28 {
		now = now.Add(50 * time.Minute)
		token = apitest.TokenOf(t, send("POST", "/token", token))
	}
	now = now.Add(50 * time.Minute)
	apitest.WantStatus(t, send("POST", "/token", token), 403)
	now = now.Add(50 * time.Minute)
	if w := send("GET", "/keys", token); w.Code != 401 || apitest.Decode(t, w).Code != "token_expired" {
		t.Errorf("a day after the login: got %d %s, want 401", w.Code, w.Body)
	}
}

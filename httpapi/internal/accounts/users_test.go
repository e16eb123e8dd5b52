package accounts_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/test/apitest"
)

// TestBusy: if too many passwords are being hashed, the answer is a 429.
func TestBusy(t *testing.T) {
	w := httptest.NewRecorder()
	c := &rest.Call{Writer: w, Request: httptest.NewRequest("POST", "/", nil)}
	_, err := new(auth.Hasher).Hash(t.Context(), "long enough")
	if c.Refuse(rest.HashProblem(err)); w.Code != http.StatusTooManyRequests || w.Header().Get("Retry-After") == "" {
		t.Errorf("got %d %v", w.Code, w.Header())
	}
}

// TestPasswordOfOthers: callers with users:write can change the password of users who have no more
// rights than they do.
func TestPasswordOfOthers(t *testing.T) {
	s := apitest.New()
	eve := s.Accounts.Add(t, "eve", []string{auth.UsersWrite, auth.TasksRead}, nil)
	s.Accounts.Add(t, "ann", []string{auth.TasksRead}, nil)
	s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)
	s.Accounts.Add(t, "runner", nil, []string{"test.main.secret"})
	bob := s.Accounts.Add(t, "bob", nil, nil)
	for _, c := range []struct {
		name, by, body string
		want           int
	}{
		{"ann", eve, `{"new":"long enough"}`, 200},
		{"ann", eve, `{"new":"short"}`, 422},
		{"ann", eve, `{"old":"x"}`, 400},
		{"admin", eve, `{"new":"long enough"}`, 403},
		{"runner", eve, `{"new":"long enough"}`, 403}, // runs tasks that eve may not run
		{"nobody", eve, `{"new":"long enough"}`, 404},
		{"eve", eve, `{"new":"long enough"}`, 400}, // her own password needs the old one
		{"ann", bob, `{"new":"long enough"}`, 403},
	} {
		w := s.Do("POST", "/users/"+c.name+"/password", c.body, "Authorization", c.by)
		if w.Code != c.want {
			t.Errorf("%s %s: got %d %s, want %d", c.name, c.body, w.Code, w.Body, c.want)
		}
	}
	apitest.WantStatus(t, s.Do("DELETE", "/users/runner", "", "Authorization", eve), 403)
	if u := s.Accounts.ByName["ann"]; len(s.Accounts.Puts) != 1 || !strings.HasPrefix(u.PasswordHash, "$argon2id$") || !s.Accounts.Puts[0].KeepRights {
		t.Errorf("got %v", s.Accounts.Puts)
	}
}

// TestRestoreUser checks who may create a user with the name of a removed one.
func TestRestoreUser(t *testing.T) {
	s := apitest.New()
	admin := s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)
	eve := s.Accounts.Add(t, "eve", []string{auth.UsersWrite}, nil)
	const back = `{"name":"ann","password":"long enough","restore":true}`
	apitest.WantStatus(t, s.Do("POST", "/users", back, "Authorization", eve), 403) // she could read ann's tasks
	apitest.WantStatus(t, s.Do("POST", "/users", back, "Authorization", admin), 200)
	apitest.WantStatus(t, s.Do("POST", "/users", back, "Authorization", admin), 200)
	if puts := s.Accounts.Puts; len(puts) != 2 || !puts[0].Restore || puts[1].Restore {
		t.Errorf("got %v, want that only the first one restores the user", puts)
	}
	s.Accounts.Err = fsm.ErrNameReserved
	w := s.Do("POST", "/users", `{"name":"bob","password":"long enough"}`, "Authorization", admin)
	if w.Code != 409 || apitest.Decode(t, w).Code != "name_reserved" || !strings.Contains(w.Body.String(), "--restore") {
		t.Errorf("the name of a removed user: got %d %s", w.Code, w.Body)
	}
}

// TestUserLists: allowed_tasks and scopes are limited, so that they fit in a token.
func TestUserLists(t *testing.T) {
	s := apitest.New()
	admin := []string{"Authorization", s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)}
	put := func(more string) *httptest.ResponseRecorder {
		return s.Do("POST", "/users", `{"name":"ann","password":"long enough",`+more+`}`, admin...)
	}
	many := make([]string, 2000)
	for i := range many {
		many[i] = fmt.Sprintf(`"pack.main.task%d"`, i)
	}
	for _, bad := range []string{`[""]`, `["pack*"]`, `["*.task"]`, "[" + strings.Join(many, ",") + "]"} {
		w := put(`"allowed_tasks":` + bad)
		if w.Code != 422 || !strings.Contains(w.Body.String(), "pack.*") {
			t.Errorf("%.40s: got %d %s", bad, w.Code, w.Body)
		}
	}
	apitest.WantStatus(t, put(`"allowed_tasks":["*"`+strings.Repeat(`,"*"`, 2000)+`],"scopes":["tasks:read"`+strings.Repeat(`,"tasks:read"`, 40)+`]`), 200)
	if u := s.Accounts.ByName["ann"]; len(u.AllowedTasks) != 1 || len(u.Scopes) != 1 {
		t.Errorf("got %d and %d", len(u.AllowedTasks), len(u.Scopes))
	}
}

// TestStrictNames: field names must match exactly and occur once.
func TestStrictNames(t *testing.T) {
	s := apitest.New()
	admin := []string{"Authorization", s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)}
	for body, want := range map[string]string{
		`{"name":"ann","password":"long enough","Scopes":["admin"]}`:                  "did you mean scopes?",
		`{"name":"ann","password":"long enough","scopes":[],"scopes":["admin"]}`:      "the field scopes occurs twice",
		`{"name":"ann","password":"long enough","scopes":[],"\u0073copes":["admin"]}`: "the field scopes occurs twice",
		`{"name":"ann","password":"long enough","allowed_task":[]}`:                   "did you mean allowed_tasks?",
		`{"name":"ann","password":"long enough","epoch":7}`:                           "the fields are name, password, scopes, allowed_tasks, create",
	} {
		w := s.Do("POST", "/users", body, admin...)
		if w.Code != 400 || !strings.Contains(w.Body.String(), want) || len(s.Accounts.Puts) > 0 {
			t.Errorf("%s: got %d %s, want %q", body, w.Code, w.Body, want)
		}
	}
	apitest.WantStatus(t, s.Do("POST", "/users", "\xfe\xff"+utf16BE(`{"name":"ann","password":"long enough","allowed_tasks":null}`), admin...), 200)
}

// TestGrantOfAnonymous: a user cannot grant rights that they have only because of --anonymous.
func TestGrantOfAnonymous(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousRead })
	eve := s.Accounts.Add(t, "eve", []string{auth.UsersWrite}, nil)
	apitest.WantStatus(t, s.Do("POST", "/users", `{"name":"ann","password":"long enough","scopes":["tasks:read"]}`, "Authorization", eve), 403)
}

func utf16BE(ascii string) string { return "\x00" + strings.Join(strings.Split(ascii, ""), "\x00") }

func TestUsers(t *testing.T) {
	s := apitest.New()
	boss := []string{"Authorization", s.Accounts.Add(t, "eve", []string{auth.UsersWrite, auth.TasksRead}, []string{"a.*", "b.main.c"})}
	admin := []string{"Authorization", s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)}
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
		w := s.Do("POST", "/users", c.body, c.by...)
		if w.Code != c.status || !strings.Contains(w.Body.String(), c.says) {
			t.Errorf("%s: got %d %s, want %d with %q", c.body, w.Code, w.Body, c.status, c.says)
		}
	}
	if w := s.Do("DELETE", "/users/bob", "", boss...); w.Code != 403 {
		t.Errorf("remove an admin without having the scope admin: %d", w.Code)
	}
	w := s.Do("GET", "/users", "", boss...)
	if w.Code != 200 || strings.Contains(w.Body.String(), "argon2") || strings.Contains(w.Body.String(), "hash") || !strings.Contains(w.Body.String(), `"ann"`) {
		t.Errorf("the list: %d %s", w.Code, w.Body)
	}
	s.Accounts.Err = fsm.ErrLastAdmin
	if w := s.Do("DELETE", "/users/bob", "", admin...); w.Code != 409 || apitest.Decode(t, w).Code != "last_admin" {
		t.Errorf("the last admin: %d %s", w.Code, w.Body)
	}
}

// TestLogin: users get a token for their current password, and login attempts are limited.
func TestLogin(t *testing.T) {
	now := time.Now()
	s := apitest.New(func(o *httpapi.Options) { o.Now = func() time.Time { return now } })
	hash, err := auth.NewHasher().Hash(t.Context(), "the password")
	if err != nil {
		t.Fatal(err)
	}
	s.Accounts.ByName["ann"] = &fsm.User{Name: "ann", PasswordHash: hash, Epoch: 1, AllowedTasks: []string{"test.main.secret"}}
	w := s.Do("GET", "/token", `{"user":"ann","password":"the password"}`)
	apitest.WantStatus(t, w, 200)
	var got struct{ Token, Exp string }
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || got.Exp != fmt.Sprint(now.Add(time.Hour).Unix()) || w.Header().Get("Cache-Control") != "no-store" {
		t.Fatalf("got %s, %v, %v", w.Body, err, w.Header())
	}
	w = s.Do("GET", "/protected", "", "Authorization", "bearer "+got.Token)
	apitest.WantStatus(t, w, 200)
	for _, part := range []string{`"sub":"ann"`, `"iss":"test"`, `"aud":"pytasks"`, `"iat":`, `"exp":`, `"allowed_tasks":{"test.main.secret":true}`} {
		if !strings.Contains(w.Body.String(), part) {
			t.Errorf("the token says %s, want %s in it", w.Body, part)
		}
	}
	basic := httptest.NewRequest("POST", "/token", nil)
	basic.SetBasicAuth("ann", "the password")
	answer := httptest.NewRecorder()
	s.ServeHTTP(answer, basic)
	apitest.WantStatus(t, answer, 200)

	apitest.WantStatus(t, s.Do("POST", "/users/ann/password", `{"old":"wrong one","new":"the next one"}`, "Authorization", "Bearer "+got.Token), 401)
	apitest.WantStatus(t, s.Do("POST", "/users/bob/password", `{"old":"the password","new":"the next one"}`, "Authorization", "Bearer "+got.Token), 403)
	apitest.WantStatus(t, s.Do("POST", "/users/ann/password", `{"old":"the password","new":"the next one"}`, "Authorization", "Bearer "+got.Token), 200)
	if w := s.Do("GET", "/protected", "", "Authorization", "Bearer "+got.Token); w.Code != 401 || apitest.Decode(t, w).Code != "token_revoked" {
		t.Errorf("a token for the old password: %d %s", w.Code, w.Body)
	}
	apitest.WantStatus(t, s.Do("POST", "/token", `{"user":"ann","password":"the next one"}`), 200)

	refused := 0
	for range 20 {
		if w := s.Do("POST", "/token", `{"user":"ann","password":"guess"}`); w.Code == 429 {
			refused++
		} else {
			apitest.WantStatus(t, w, 401)
		}
	}
	if refused != 10 {
		t.Errorf("%d of 20 guesses were refused without a check, want 10", refused)
	}
	if w := s.Do("POST", "/token", `{"user":"ann","password":"the next one"}`); w.Code != 429 || w.Header().Get("Retry-After") == "" {
		t.Errorf("the right password after too many guesses: got %d, want 429", w.Code)
	}
	now = now.Add(time.Minute)
	apitest.WantStatus(t, s.Do("POST", "/token", `{"user":"ann","password":"the next one"}`), 200)
}

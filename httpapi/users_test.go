package httpapi

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
)

// TestBusy: if too many passwords are being hashed, the answer is a 429.
func TestBusy(t *testing.T) {
	w := httptest.NewRecorder()
	c := &call{w: w, r: httptest.NewRequest("POST", "/", nil)}
	_, err := new(auth.Hasher).Hash(t.Context(), "long enough")
	if c.refuse(hashProblem(err)); w.Code != http.StatusTooManyRequests || w.Header().Get("Retry-After") == "" {
		t.Errorf("got %d %v", w.Code, w.Header())
	}
}

// TestPasswordOfOthers: callers with users:write can change the password of users who have no more
// rights than they do.
func TestPasswordOfOthers(t *testing.T) {
	s := newSetup()
	eve := s.accounts.add(t, "eve", []string{auth.UsersWrite, auth.TasksRead}, nil)
	s.accounts.add(t, "ann", []string{auth.TasksRead}, nil)
	s.accounts.add(t, "admin", []string{auth.Admin}, nil)
	s.accounts.add(t, "runner", nil, []string{"test.main.secret"})
	bob := s.accounts.add(t, "bob", nil, nil)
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
		w := s.do("POST", "/users/"+c.name+"/password", c.body, "Authorization", c.by)
		if w.Code != c.want {
			t.Errorf("%s %s: got %d %s, want %d", c.name, c.body, w.Code, w.Body, c.want)
		}
	}
	wantStatus(t, s.do("DELETE", "/users/runner", "", "Authorization", eve), 403)
	if u := s.accounts.users["ann"]; len(s.accounts.puts) != 1 || !strings.HasPrefix(u.PasswordHash, "$argon2id$") || !s.accounts.puts[0].KeepRights {
		t.Errorf("got %v", s.accounts.puts)
	}
}

// TestRestoreUser checks who may create a user with the name of a removed one.
func TestRestoreUser(t *testing.T) {
	s := newSetup()
	admin := s.accounts.add(t, "admin", []string{auth.Admin}, nil)
	eve := s.accounts.add(t, "eve", []string{auth.UsersWrite}, nil)
	const back = `{"name":"ann","password":"long enough","restore":true}`
	wantStatus(t, s.do("POST", "/users", back, "Authorization", eve), 403) // she could read ann's tasks
	wantStatus(t, s.do("POST", "/users", back, "Authorization", admin), 200)
	wantStatus(t, s.do("POST", "/users", back, "Authorization", admin), 200)
	if puts := s.accounts.puts; len(puts) != 2 || !puts[0].Restore || puts[1].Restore {
		t.Errorf("got %v, want that only the first one restores the user", puts)
	}
	s.accounts.err = fsm.ErrNameReserved
	w := s.do("POST", "/users", `{"name":"bob","password":"long enough"}`, "Authorization", admin)
	if w.Code != 409 || decode(t, w).Code != "name_reserved" || !strings.Contains(w.Body.String(), "--restore") {
		t.Errorf("the name of a removed user: got %d %s", w.Code, w.Body)
	}
}

// TestUserLists: allowed_tasks and scopes are limited, so that they fit in a token.
func TestUserLists(t *testing.T) {
	s := newSetup()
	admin := []string{"Authorization", s.accounts.add(t, "admin", []string{auth.Admin}, nil)}
	put := func(more string) *httptest.ResponseRecorder {
		return s.do("POST", "/users", `{"name":"ann","password":"long enough",`+more+`}`, admin...)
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
	wantStatus(t, put(`"allowed_tasks":["*"`+strings.Repeat(`,"*"`, 2000)+`],"scopes":["tasks:read"`+strings.Repeat(`,"tasks:read"`, 40)+`]`), 200)
	if u := s.accounts.users["ann"]; len(u.AllowedTasks) != 1 || len(u.Scopes) != 1 {
		t.Errorf("got %d and %d", len(u.AllowedTasks), len(u.Scopes))
	}
}

// TestStrictNames: field names must match exactly and occur once.
func TestStrictNames(t *testing.T) {
	s := newSetup()
	admin := []string{"Authorization", s.accounts.add(t, "admin", []string{auth.Admin}, nil)}
	for body, want := range map[string]string{
		`{"name":"ann","password":"long enough","Scopes":["admin"]}`:                  "did you mean scopes?",
		`{"name":"ann","password":"long enough","scopes":[],"scopes":["admin"]}`:      "the field scopes occurs twice",
		`{"name":"ann","password":"long enough","scopes":[],"\u0073copes":["admin"]}`: "the field scopes occurs twice",
		`{"name":"ann","password":"long enough","allowed_task":[]}`:                   "did you mean allowed_tasks?",
		`{"name":"ann","password":"long enough","epoch":7}`:                           "the fields are name, password, scopes, allowed_tasks, create",
	} {
		w := s.do("POST", "/users", body, admin...)
		if w.Code != 400 || !strings.Contains(w.Body.String(), want) || len(s.accounts.puts) > 0 {
			t.Errorf("%s: got %d %s, want %q", body, w.Code, w.Body, want)
		}
	}
	wantStatus(t, s.do("POST", "/users", "\xfe\xff"+utf16BE(`{"name":"ann","password":"long enough","allowed_tasks":null}`), admin...), 200)
}

// TestGrantOfAnonymous: a user cannot grant rights that they have only because of --anonymous.
func TestGrantOfAnonymous(t *testing.T) {
	s := newSetup(func(o *Options) { o.Anonymous = AnonymousRead })
	eve := s.accounts.add(t, "eve", []string{auth.UsersWrite}, nil)
	wantStatus(t, s.do("POST", "/users", `{"name":"ann","password":"long enough","scopes":["tasks:read"]}`, "Authorization", eve), 403)
}

func utf16BE(ascii string) string { return "\x00" + strings.Join(strings.Split(ascii, ""), "\x00") }

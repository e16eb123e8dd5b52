package httpapi

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// whoami returns the answer to GET /whoami with an Authorization header.
func (s *setup) whoami(t *testing.T, authorization string) (v wire.Whoami) {
	t.Helper()
	w := s.do("GET", "/whoami", "", "Authorization", authorization)
	wantStatus(t, w, 200)
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
		t.Fatal(err)
	}
	return v
}

// TestWhoamiMatchesRequests: GET /whoami promises exactly what other requests allow.
func TestWhoamiMatchesRequests(t *testing.T) {
	for _, mode := range []Anonymous{AnonymousNone, AnonymousSubmit, AnonymousRead} {
		s := newSetup(func(o *Options) { o.Anonymous, o.Env = mode, &fakeEnv{} })
		s.tasks.cancel = func(context.Context, string) (*fsm.Outcome, error) { return &fsm.Outcome{}, nil }
		s.cluster.resume = func(string) error { return nil }
		s.tasks.tasks["bobs"] = &fsm.Task{Key: make([]byte, 16), CustomId: "bobs", Type: "t", Args: []byte("{}"), Owner: "bob"}
		callers := map[string]string{"anonymous": "", "without scopes": s.accounts.add(t, "eve", nil, nil)}
		for _, scope := range auth.Scopes() {
			callers[scope] = s.accounts.add(t, "user of "+scope, []string{scope}, nil)
		}
		callers["one task"] = s.accounts.add(t, "ann", nil, []string{"test.main.none"})
		for name, token := range callers {
			can := s.whoami(t, token).Can
			for _, c := range []struct {
				method, path, body string
				want               bool
			}{
				{"POST", "/task", `{"type":"test.main.none","args":{}}`, can.Submit},
				{"POST", "/task", `{"type":"test.main.echo","args":{"value":1}}`, can.SubmitAll},
				{"GET", "/cluster", "", can.Read},
				{"POST", "/task/bobs/cancel", "", can.Cancel},
				{"GET", "/env", "", can.Packs},
				{"DELETE", "/nodes/n1/drain", "", can.Nodes},
				{"GET", "/users", "", can.Users},
				{"GET", "/audit", "", can.Audit},
				{"GET", "/keys", "", can.Admin},
			} {
				w := s.do(c.method, c.path, c.body, "Authorization", token)
				if got := w.Code == 200; got != c.want {
					t.Errorf("anonymous %s, %s: %s %s answers %d, but /whoami says %v", mode, name, c.method, c.path, w.Code, c.want)
				}
			}
		}
	}
}

// TestWhoami checks the name and the permissions that GET /whoami shows to each caller.
func TestWhoami(t *testing.T) {
	s := newSetup(func(o *Options) { o.Anonymous = AnonymousNone })
	s.cluster.status.Node = "n1"
	if got, want := s.whoami(t, ""), (wire.Whoami{Anonymous: true, Scopes: []string{}, AllowedTasks: []string{}, Version: "1.2.3"}); !reflect.DeepEqual(got, want) {
		t.Errorf("anonymous: got %+v, want %+v", got, want)
	}
	token := s.accounts.add(t, "ann", []string{auth.TasksRead, auth.AuditRead}, []string{"physics.*", "test.main.none"})
	s.accounts.users["ann"].Scopes = []string{auth.TasksRead, auth.PacksWrite}
	s.accounts.users["ann"].AllowedTasks = []string{"physics.main.f", "test.*"}
	ann := s.whoami(t, token)
	if ann.User != "ann" || ann.Anonymous || ann.Node != "n1" || ann.ExpiresAt == nil {
		t.Errorf("got %+v, want ann at n1 with a token that expires", ann)
	}
	if want := []string{auth.TasksRead, auth.MetricsRead}; !slices.Equal(ann.Scopes, want) {
		t.Errorf("scopes: got %v, want %v: those that both the token and the user have", ann.Scopes, want)
	}
	if want := []string{"physics.main.f", "test.main.none"}; !slices.Equal(ann.AllowedTasks, want) {
		t.Errorf("allowed tasks: got %v, want %v: those that both the token and the user have", ann.AllowedTasks, want)
	}
	if admin := s.whoami(t, s.accounts.add(t, "boss", []string{auth.Admin}, nil)); !slices.Equal(admin.Scopes, auth.Scopes()) || !slices.Equal(admin.AllowedTasks, []string{"*"}) {
		t.Errorf("an administrator: got %+v, want everything", admin)
	}
	delete(s.accounts.users, "ann")
	wantStatus(t, s.do("GET", "/whoami", "", "Authorization", token), 401)
	wantStatus(t, s.do("GET", "/whoami", "", "Authorization", "Bearer nonsense"), 401)
}

// TestWhoamiUnderOtherName: if the browser uses a host name that the node does not know, requests
// without a token have no permissions. GET /whoami must still answer, so that the page can show the
// sign-in form.
func TestWhoamiUnderOtherName(t *testing.T) {
	s := newSetup()
	if v := s.whoami(t, ""); !v.Can.Read {
		t.Errorf("got %+v, want that anonymous callers can read", v)
	}
	w := s.do("GET", "/whoami", "", "Origin", "http://evil.example")
	wantStatus(t, w, 200)
	var v wire.Whoami
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil || v.Can != (wire.Can{}) || !v.Anonymous || v.Node != "" {
		t.Errorf("got %s, want a caller with no permissions", w.Body)
	}
}

package accounts_test

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// TestWhoamiMatchesRequests: GET /whoami promises exactly what other requests allow.
func TestWhoamiMatchesRequests(t *testing.T) {
	for _, mode := range []access.Anonymous{access.AnonymousNone, access.AnonymousSubmit, access.AnonymousRead} {
		s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.Env = mode, &apitest.FakeEnv{} })
		s.Tasks.OnCancel = func(context.Context, string) (*fsm.Outcome, error) { return &fsm.Outcome{}, nil }
		s.Cluster.OnResume = func(string) error { return nil }
		s.Tasks.Tasks["bobs"] = &fsm.Task{Key: make([]byte, 16), CustomId: "bobs", Type: "t", Args: []byte("{}"), Owner: "bob"}
		callers := map[string]string{"anonymous": "", "without scopes": s.Accounts.Add(t, "eve", nil, nil)}
		for _, scope := range auth.Scopes() {
			callers[scope] = s.Accounts.Add(t, "user of "+scope, []string{scope}, nil)
		}
		callers["one task"] = s.Accounts.Add(t, "ann", nil, []string{"test.main.none"})
		for name, token := range callers {
			can := s.Whoami(t, token).Can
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
				w := s.Do(c.method, c.path, c.body, "Authorization", token)
				if got := w.Code == 200; got != c.want {
					t.Errorf("anonymous %s, %s: %s %s answers %d, but /whoami says %v", mode, name, c.method, c.path, w.Code, c.want)
				}
			}
		}
	}
}

// TestWhoami checks the name and the permissions that GET /whoami shows to each caller.
func TestWhoami(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	s.Cluster.StoredStatus.Node = "n1"
	if got, want := s.Whoami(t, ""), (wire.Whoami{Anonymous: true, Scopes: []string{}, AllowedTasks: []string{}, Version: "1.2.3"}); !reflect.DeepEqual(got, want) {
		t.Errorf("anonymous: got %+v, want %+v", got, want)
	}
	token := s.Accounts.Add(t, "ann", []string{auth.TasksRead, auth.AuditRead}, []string{"physics.*", "test.main.none"})
	s.Accounts.ByName["ann"].Scopes = []string{auth.TasksRead, auth.PacksWrite}
	s.Accounts.ByName["ann"].AllowedTasks = []string{"physics.main.f", "test.*"}
	ann := s.Whoami(t, token)
	if ann.User != "ann" || ann.Anonymous || ann.Node != "n1" || ann.ExpiresAt == nil {
		t.Errorf("got %+v, want ann at n1 with a token that expires", ann)
	}
	if want := []string{auth.TasksRead, auth.MetricsRead}; !slices.Equal(ann.Scopes, want) {
		t.Errorf("scopes: got %v, want %v: those that both the token and the user have", ann.Scopes, want)
	}
	if want := []string{"physics.main.f", "test.main.none"}; !slices.Equal(ann.AllowedTasks, want) {
		t.Errorf("allowed tasks: got %v, want %v: those that both the token and the user have", ann.AllowedTasks, want)
	}
	if admin := s.Whoami(t, s.Accounts.Add(t, "boss", []string{auth.Admin}, nil)); !slices.Equal(admin.Scopes, auth.Scopes()) || !slices.Equal(admin.AllowedTasks, []string{"*"}) {
		t.Errorf("an administrator: got %+v, want everything", admin)
	}
	delete(s.Accounts.ByName, "ann")
	apitest.WantStatus(t, s.Do("GET", "/whoami", "", "Authorization", token), 401)
	apitest.WantStatus(t, s.Do("GET", "/whoami", "", "Authorization", "Bearer nonsense"), 401)
}

// TestWhoamiUnderOtherName: if the browser uses a host name that the node does not know, requests
// without a token have no permissions. GET /whoami must still answer, so that the page can show the
// sign-in form.
func TestWhoamiUnderOtherName(t *testing.T) {
	s := apitest.New()
	if v := s.Whoami(t, ""); !v.Can.Read {
		t.Errorf("got %+v, want that anonymous callers can read", v)
	}
	w := s.Do("GET", "/whoami", "", "Origin", "http://evil.example")
	apitest.WantStatus(t, w, 200)
	var v wire.Whoami
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil || v.Can != (wire.Can{}) || !v.Anonymous || v.Node != "" {
		t.Errorf("got %s, want a caller with no permissions", w.Body)
	}
}

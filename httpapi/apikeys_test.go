package httpapi_test

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// addKey gives ann an API key, and returns the Authorization header for it.
func addKey(s *apitest.Setup, key *fsm.ApiKey) string {
	var text string
	text, key.Hash = auth.NewAPIKey("ann")
	ann := s.Accounts.ByName["ann"]
	ann.ApiKeys = append(ann.ApiKeys, key)
	return "Bearer " + text
}

// TestKeysOnAllRoutes sends every request that changes something with keys and tokens of an administrator that
// allow little. Only the listed routes may get as far as their handler.
func TestKeysOnAllRoutes(t *testing.T) {
	cancels := []string{"POST /task/:id/cancel", "POST /tasks/cancel", "POST /workflows/:id/cancel", "POST /runs/:name/cancel"}
	const revoke = "DELETE /apikeys/:user/:name" // its handler accepts only the key itself
	for _, mode := range []access.Anonymous{access.AnonymousNone, access.AnonymousRead} {
		s := apitest.New(func(o *httpapi.Options) { o.Anonymous = mode })
		s.Accounts.Add(t, "ann", []string{auth.Admin}, nil)
		reads := []string{auth.TasksRead}
		callers := map[string][]string{
			addKey(s, &fsm.ApiKey{Scopes: reads}):                      append(cancels, revoke),
			addKey(s, &fsm.ApiKey{Scopes: reads, ReadOnly: true}):      {revoke},
			addKey(s, &fsm.ApiKey{ReadOnly: true}):                     {revoke},
			addKey(s, &fsm.ApiKey{Scopes: []string{auth.MetricsRead}}): {revoke},
		}
		if mode == access.AnonymousNone {
			token := s.Accounts.Sign(t, &auth.Claims{Sub: "ann", Epoch: 5, Scopes: reads})
			callers[token] = append(cancels, revoke, "POST /token/code", "POST /users/:name/password")
		}
		routes, reached := slices.Clone(s.Routes()), false
		for i := range routes {
			routes[i].Pattern, routes[i].NoLog = "/copy"+routes[i].Pattern, true // a light node must not pass it on
			routes[i].Handle = func(*rest.Call) (any, error) { reached = true; return wire.Done{}, nil }
		}
		s.Raw.(*rest.Server).Add(routeList(routes))
		s.Handler = s.Raw
		for _, rt := range routes {
			if rt.Needs == rest.Public || rt.Method == "GET" || rt.Reads {
				continue
			}
			name := rt.Method + " " + strings.TrimPrefix(rt.Pattern, "/copy")
			for header, open := range callers {
				reached = false
				w := s.Do(rt.Method, regexp.MustCompile(`[:*]\w+`).ReplaceAllString(rt.Pattern, "x"), "", "Authorization", header)
				if want := slices.Contains(open, name); reached != want || !want && w.Code != 403 {
					t.Errorf("anonymous %s: %s by a caller who may use %v: got %d %s", mode, name, open, w.Code, w.Body)
				}
			}
		}
	}
}

type routeList []rest.Route

func (l routeList) Routes() []rest.Route { return l }

// TestKeyForTaskTypes checks that such a key or token changes only what it could have submitted.
func TestKeyForTaskTypes(t *testing.T) {
	for allowed, want := range map[string]int{"test.main.add": 403, "test.main.none": 200, "test.*": 200} {
		s := apitest.New()
		s.Accounts.Add(t, "ann", []string{auth.TasksWrite}, nil)
		token := s.Accounts.Sign(t, &auth.Claims{Sub: "ann", Allowed: []string{allowed}, Epoch: 5})
		for _, header := range []string{addKey(s, &fsm.ApiKey{AllowedTasks: []string{allowed}}), token} {
			check := func(method, path, body string) {
				t.Helper()
				if w := s.Do(method, path, body, "Authorization", header); w.Code != want {
					t.Errorf("%s %s with the right to %s: got %d %s, want %d", method, path, allowed, w.Code, w.Body, want)
				}
			}
			for _, action := range []string{"run", "pause", "resume"} {
				check("POST", "/schedules/anns/"+action, "")
			}
			check("DELETE", "/schedules/anns", "")
			check("POST", "/schedules", `{"name":"anns","cron":"@daily","task":{"type":"test.main.none"}}`)
		}
	}
}

// TestRevokedInBetween checks the answer to a request that a node accepts while its state is old.
func TestRevokedInBetween(t *testing.T) {
	both := []string{auth.TasksWrite, auth.NodesWrite}
	for name, c := range map[string]struct {
		scopes        []string // that the user has in truth
		keepsKey      bool
		submit, admin int
	}{
		"revoked key":           {both, false, 401, 401},
		"lost rights":           {nil, true, 403, 403},
		"lost rights of no use": {both, true, 503, 200},
	} {
		for path, want := range map[string]int{"/task": c.submit, "/cluster/stepdown": c.admin} {
			s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
			s.Accounts.Add(t, "ann", append(both, auth.AuditRead), nil)
			key := addKey(s, &fsm.ApiKey{Scopes: both})
			now := &fsm.User{Name: "ann", Epoch: 5, Scopes: c.scopes}
			if c.keepsKey {
				now.ApiKeys = s.Accounts.ByName["ann"].ApiKeys
			}
			s.Cluster.OnCatchUp = func(context.Context) error { s.Accounts.ByName["ann"] = now; return nil }
			s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) { return nil, fsm.ErrRevoked }
			s.Cluster.OnStepDown = func() (string, error) { return "n2", nil }
			body := map[string]string{"/task": `{"type":"test.main.none","args":{}}`}[path]
			if w := s.Do("POST", path, body, "Authorization", key); w.Code != want {
				t.Errorf("%s: POST %s: got %d %s, want %d", name, path, w.Code, w.Body, want)
			}
		}
	}
}

// TestRevokeNamesUnknownSchedules: nothing says which key has set a schedule below level 4.
func TestRevokeNamesUnknownSchedules(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) {
		o.Do = func(context.Context, *fsm.Command) (*fsm.Outcome, error) { return &fsm.Outcome{}, nil }
	})
	login := s.Accounts.Add(t, "ann", []string{auth.TasksWrite, auth.MetricsRead}, nil)
	for scope, want := range map[string][]string{auth.TasksWrite: {"anns"}, auth.MetricsRead: nil} {
		addKey(s, &fsm.ApiKey{Name: scope[:5], Scopes: []string{scope}})
		w := s.Do("DELETE", "/apikeys/ann/"+scope[:5], "", "Authorization", login)
		apitest.WantStatus(t, w, 200)
		got := apitest.DecodeAs[wire.RevokedAPIKey](t, w)
		if !slices.Equal(got.RunningSchedules, want) || strings.Contains(got.Message, `"anns"`) != (want != nil) {
			t.Errorf("a key with %s: got %s, want the running schedules %v", scope, w.Body, want)
		}
	}
}

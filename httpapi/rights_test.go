package httpapi_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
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

// trustIssuer makes s accept the tokens of apitest.ExternalToken with and without the issuer that it returns.
func trustIssuer(t *testing.T, s *apitest.Setup, grants ...auth.Grant) (url string) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"issuer":"http://%s","jwks_uri":"http://%[1]s","keys":[%s]}`, r.Host, apitest.TestKey().JWK())
	}))
	t.Cleanup(server.Close)
	cfg := auth.IssuerConfig{Name: "corp", URL: server.URL, Audience: "api", Grants: grants}
	issuer := auth.NewIssuer(cfg, server.Client().Transport, slog.New(slog.DiscardHandler))
	go issuer.Run(t.Context())
	s.Accounts.Keys = auth.NewKeySet(apitest.ExternalRules, apitest.TestKey()).WithIssuers(issuer)
	return server.URL
}

// TestMetricsScopeStoresNothing sends each kind of credential with only metrics:read to each route that changes
// something. A new route must refuse them all, unless it is listed here.
func TestMetricsScopeStoresNothing(t *testing.T) {
	// Owners may do this to what they have. These callers have nothing.
	ownersMay := regexp.MustCompile(`^DELETE /(task|workflows|ledgers|schedules|apikeys)/|/(cancel|delete)$`)
	aboutLogin := []string{"POST /token/code", "POST /users/:name/password"}
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) {
		t.Error("a task was submitted")
		return nil, fsm.ErrNoLeader
	}
	metrics, write := []string{auth.MetricsRead}, []string{auth.MetricsRead, auth.TasksWrite}
	issuer := trustIssuer(t, s, auth.Grant{Claim: "groups", Value: "monitors", Scopes: metrics})
	keyOf := func(user string, scopes []string) string {
		text, hash := auth.NewAPIKey(user)
		u := s.Accounts.ByName[user]
		u.ApiKeys = append(u.ApiKeys, &fsm.ApiKey{Name: "k", Hash: hash, Scopes: scopes})
		return "Bearer " + text
	}
	s.Accounts.Add(t, "writer", write, nil)
	s.WithPassword(t, "monitor", "password of monitor", 5, metrics...)
	credentials := map[string]string{
		"a user's token":             apitest.TokenOf(t, s.Scrape("POST", "/token", "monitor", "password of monitor")),
		"a token from before a loss": s.Accounts.Sign(t, &auth.Claims{Sub: "monitor", Epoch: 5, Scopes: write}),
		"a token that allows less":   s.Accounts.Sign(t, &auth.Claims{Sub: "writer", Epoch: 5, Scopes: metrics}),
		"a key that allows less":     keyOf("writer", metrics),
		"a key from before a loss":   keyOf("monitor", write),
		"another program's token":    apitest.ExternalToken(t, `{"sub":"other","scopes":["metrics:read"]}`),
		"the same without a name":    apitest.ExternalToken(t, `{"scopes":["metrics:read"]}`),
		"an issuer's token": apitest.ExternalToken(t, fmt.Sprintf(
			`{"iss":%q,"aud":"api","sub":"writer","exp":%d,"groups":["monitors"]}`, issuer, time.Now().Unix()+3600)),
	}
	for kind, credential := range credentials {
		if w := s.Do("GET", "/metrics", "", "Authorization", credential); w.Code != 200 {
			t.Errorf("GET /metrics with %s: got %d %s, want 200", kind, w.Code, w.Body)
		}
	}
	s.Tasks.Tasks["t"] = &fsm.Task{
		Key: make([]byte, 16), Type: "test.main.none", Status: fsm.Status_STARTED, Owner: "monitor", OwnerEpoch: 5,
	}
	credentials["a task's token"] = "Bearer task-t"

	const task = `{"type":"test.main.none","args":{}}`
	bodies := map[string]string{"/task": task, "/tasks/batch": `{"tasks":[` + task + `]}`, "/run/:type": "{}"}
	parameter, tried := regexp.MustCompile(`[:*]\w+`), 0
	for _, rt := range s.Routes() {
		name := rt.Method + " " + rt.Pattern
		if rt.Method == "GET" || rt.Reads || rt.Needs == rest.Public || ownersMay.MatchString(name) ||
			slices.Contains(aboutLogin, name) || name == "POST /tasks/retry" {
			continue
		}
		tried++
		path := parameter.ReplaceAllString(rt.Pattern, "test.main.none")
		for kind, credential := range credentials {
			if w := s.Do(rt.Method, path, bodies[rt.Pattern], "Authorization", credential); w.Code != 403 {
				t.Errorf("%s with %s: got %d %s, want 403", name, kind, w.Code, w.Body)
			}
		}
		if w := s.Scrape(rt.Method, path, "monitor", "password of monitor"); w.Code != 401 {
			t.Errorf("%s with a password: got %d %s, want 401", name, w.Code, w.Body)
		}
	}
	// This route answers 200, and lists the tasks that it has refused.
	failed := apitest.EndedAs("f", func(t *fsm.Task) { t.Status, t.Owner, t.Type = fsm.Status_FAILURE, "monitor", "test.main.none" })
	s.Tasks.Tasks["f"] = failed
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{Tasks: []*fsm.Task{failed}}, nil }
	w := s.Do("POST", "/tasks/retry?status=FAILURE", "", "Authorization", credentials["a user's token"])
	if !strings.Contains(w.Body.String(), "cannot submit") {
		t.Errorf("POST /tasks/retry: got %d %s, want a refusal", w.Code, w.Body)
	}
	if tried < 40 {
		t.Errorf("tried only %d routes", tried)
	}
}

// TestTokenWithoutGrant: an issuer may give a token to anybody, so one that no grant matches opens nothing.
func TestTokenWithoutGrant(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)
	token := apitest.ExternalToken(t, fmt.Sprintf(
		`{"iss":%q,"aud":"api","sub":"admin","exp":%d,"scopes":["admin"]}`, trustIssuer(t, s), time.Now().Unix()+3600))
	aboutCaller := []string{"/whoami", "/protected", "/apikeys", "/users/:name/password"}
	for _, rt := range s.Routes() {
		if rt.Needs == rest.Public || slices.Contains(aboutCaller, rt.Pattern) {
			continue
		}
		path := strings.NewReplacer(":", "", "*", "").Replace(rt.Pattern)
		if w := s.Do(rt.Method, path, "", "Authorization", token); w.Code != 403 {
			t.Errorf("%s %s: got %d %s, want 403", rt.Method, rt.Pattern, w.Code, w.Body)
		}
	}
	if w := s.Do("GET", "/task", ""); !strings.Contains(w.Body.String(), "--issuers") {
		t.Errorf("without a token: got %s, want advice about issuers", w.Body)
	}
	if who := s.Whoami(t, token); who.User != "corp:admin" || len(who.Scopes) > 0 || who.Can.Submit {
		t.Errorf("got %+v, want corp:admin without rights", who)
	}
}

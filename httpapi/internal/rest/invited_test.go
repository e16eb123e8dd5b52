package rest_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// attempts is a state in which the invited node "lent" has the number 1 and the boot 7.
type attempts map[fsm.Key]*fsm.Task

func (attempts) NodeByID(id string) *fsm.Node {
	return map[string]*fsm.Node{"lent": {Number: 1, Boot: 7, Name: "laptop"}}[id]
}

func (a attempts) CurrentAttempt(k fsm.Key) (fsm.Assignment, fsm.Status, bool) {
	t := a[k]
	return fsm.Assignment{NodeBoot: t.GetNodeBoot(), Attempt: t.GetAttempt()}, t.GetStatus(), t != nil
}

func (a attempts) TaskByKey(k fsm.Key) (*fsm.Task, error) { return a[k], nil }

// add adds the second attempt of a task of ann, and returns a copy.
func (a attempts) add(status fsm.Status, node uint32, boot uint64) *fsm.Task {
	key := fsm.Key{byte(len(a) + 1)}
	a[key] = &fsm.Task{
		Key: key[:], Type: "t.main.f", Owner: "ann", OwnerEpoch: 5, Attempt: 2, Status: status,
		NodeBoot: &fsm.NodeBoot{Node: node, Boot: boot},
	}
	return &fsm.Task{Key: key[:], Type: "t.main.f", Owner: "ann", OwnerEpoch: 5, Attempt: 2}
}

// gateway is a node with the log and the administrator ann, at the end of an invited node's tunnel.
type gateway struct {
	*apitest.Setup
	state  attempts
	tunnel http.Handler
	admin  string // the Authorization header of ann
}

func newGateway(t *testing.T, anonymous access.Anonymous, change ...func(*httpapi.Options)) *gateway {
	t.Setenv("LIGHT_NODES", "")
	g := &gateway{state: attempts{}, Setup: apitest.New(append(change, func(o *httpapi.Options) {
		o.Anonymous, o.Upstream = anonymous, apitest.Through(nil)
	})...)}
	g.tunnel, g.admin = g.Tunnel("lent", g.state), g.Accounts.Add(t, "ann", []string{auth.Admin}, nil)
	return g
}

// claim sends a request through the tunnel, with an Entrance of the sender's choice.
func (g *gateway) claim(e rest.Entrance, task *fsm.Task, authorization, method, path, body string) *httptest.ResponseRecorder {
	if e.MaxBody, e.MaxArgs = 1<<20, 1<<20; task != nil {
		e.Task, _ = task.MarshalVT()
	}
	text, _ := json.Marshal(e)
	r := httptest.NewRequest(method, "http://127.0.0.1:8080"+path, strings.NewReader(body))
	r.Header.Set("Pytasks-Entrance", base64.StdEncoding.EncodeToString(text))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", authorization)
	return apitest.Serve(g.tunnel, r)
}

// invitedNode returns the API of an invited node, which knows no users and no keys.
func (g *gateway) invitedNode(change ...func(*httpapi.Options)) *apitest.Setup {
	return apitest.New(append(change, func(o *httpapi.Options) {
		o.Invited, o.Upstream, o.LocalToken, o.Users, o.Keys = true, apitest.Through(g.tunnel), "", nil, nil
		o.OnStop = func(f func()) func() bool { return context.AfterFunc(context.Background(), f) }
	})...)
}

// pathOf returns a path that matches a route.
func pathOf(rt rest.Route) string {
	return regexp.MustCompile(`[:*]\w+`).ReplaceAllString(rt.Pattern, "x")
}

// TestInvitedNodeIsAnonymous tries every route with everything that an invited node can claim. It must be refused
// wherever an anonymous caller is.
func TestInvitedNodeIsAnonymous(t *testing.T) {
	for _, anonymous := range []access.Anonymous{access.AnonymousNone, access.AnonymousSubmit, access.AnonymousRead} {
		g := newGateway(t, anonymous)
		earlier := g.state.add(fsm.Status_STARTED, 1, 7)
		earlier.Attempt--
		claimed := map[string]*fsm.Task{
			"no task": nil, "an earlier attempt": earlier, "a short key": {Key: []byte{1}, Owner: "ann", OwnerEpoch: 5},
			"an unknown task":           {Key: make([]byte, 16), Owner: "ann", OwnerEpoch: 5},
			"a task of another node":    g.state.add(fsm.Status_STARTED, 2, 7),
			"a task of an earlier boot": g.state.add(fsm.Status_STARTED, 1, 6),
			"a task that waits again":   g.state.add(fsm.Status_PENDING, 1, 7),
		}
		e := rest.Entrance{Node: "voter", Addr: "127.0.0.1:1", Anonymous: access.AnonymousRead, LocalAdmin: true}
		for what, task := range claimed {
			for _, token := range []string{"", "Bearer task-x", "Bearer " + apitest.LocalToken} {
				for _, rt := range g.Routes() {
					if rt.Needs.Allows(anonymous.Principal()) {
						continue
					}
					if w := g.claim(e, task, token, rt.Method, pathOf(rt), ""); w.Code != http.StatusUnauthorized {
						t.Errorf("anonymous %s, %s, %q: %s %s: got %d %s, want 401", anonymous, what, token, rt.Method, rt.Pattern, w.Code, w.Body)
					}
				}
				// These are open to everybody, but must not take the caller for somebody.
				for _, route := range [][2]string{{"POST", "/token"}, {"GET", "/whoami"}} {
					w := g.claim(e, task, token, route[0], route[1], "")
					if w.Code == http.StatusOK && w.Body.String() != g.Do(route[0], route[1], "").Body.String() {
						t.Errorf("anonymous %s, %s, %q: %s: got %s, want what anybody gets", anonymous, what, token, route, w.Body)
					}
				}
			}
		}
	}
}

func TestInvitedNodeCannotDebug(t *testing.T) {
	g := newGateway(t, access.AnonymousRead, func(o *httpapi.Options) { o.Debug = http.NotFoundHandler() })
	w := g.claim(rest.Entrance{Addr: "127.0.0.1:1"}, nil, "", "GET", "/debug/state", "")
	apitest.WantStatus(t, w, http.StatusForbidden)
}

func TestTaskOfInvitedNode(t *testing.T) {
	const body = `{"type":"test.main.none","args":{}}`
	g := newGateway(t, access.AnonymousNone)
	g.Accounts.Add(t, "bob", []string{auth.Admin}, nil)
	var actor *fsm.Actor
	g.Tasks.OnSubmit = func(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
		actor = fsm.ActorFrom(ctx)
		return &fsm.Outcome{Ids: tasks.IDsOf(s.Tasks), Status: fsm.Status_PENDING}, nil
	}
	task := g.state.add(fsm.Status_STARTED, 1, 7)
	task.Owner = "bob"
	record := g.state[fsm.Key(task.Key)]
	clear(g.state) // until the gateway has caught up
	g.Cluster.OnCatchUp = func(context.Context) error {
		g.state[fsm.Key(task.Key)] = record
		return nil
	}
	apitest.WantStatus(t, g.claim(rest.Entrance{}, task, "Bearer task-x", "POST", "/task", body), http.StatusOK)
	if actor.User != "ann" || actor.Addr != "task "+record.ID() {
		t.Errorf("got the actor %v, want the task with its owner in the state", actor)
	}
	apitest.WantStatus(t, g.claim(rest.Entrance{}, task, "Bearer task-x", "GET", "/users", ""), http.StatusForbidden)

	forged := rest.Entrance{Node: "voter", Addr: "10.0.0.1:1"}
	apitest.WantStatus(t, g.claim(forged, nil, g.admin, "POST", "/task", body), http.StatusOK)
	if want := "invited node laptop"; actor.Addr != want {
		t.Errorf("got the address %q, want %q", actor.Addr, want)
	}

	g.Tasks.OnTask = func(context.Context, string) (*fsm.Task, error) { // the attempt ends during the request
		record.Status = fsm.Status_PENDING
		return &fsm.Task{Key: make([]byte, 16), Owner: "ann", Args: []byte("{}"), Status: fsm.Status_PENDING}, nil
	}
	if got := apitest.Decode(t, g.claim(rest.Entrance{}, task, "Bearer task-x", "GET", "/task/x", "")).Code; got != "token_ended" {
		t.Errorf("got %q, want token_ended", got)
	}
}

func TestLimitsOfInvitedNode(t *testing.T) {
	g := newGateway(t, access.AnonymousNone, func(o *httpapi.Options) { o.RateLimit = 1 })
	task, refused := g.state.add(fsm.Status_STARTED, 1, 7), 0
	for i := range 100 {
		if g.claim(rest.Entrance{Addr: fmt.Sprintf("10.%d.0.1:1", i)}, nil, "", "GET", "/whoami", "").Code == http.StatusTooManyRequests {
			refused++
		}
		apitest.WantStatus(t, g.claim(rest.Entrance{}, task, "Bearer task-x", "GET", "/whoami", ""), http.StatusOK)
	}
	if refused == 0 {
		t.Error("the node got around the rate limit with other addresses")
	}
}

// TestInvitedNodePassesOn checks that no route needs users or keys on an invited node.
func TestInvitedNodePassesOn(t *testing.T) {
	g := newGateway(t, access.AnonymousNone)
	node := g.invitedNode()
	for _, rt := range g.Routes() {
		got, want := node.Do(rt.Method, pathOf(rt), ""), g.Do(rt.Method, pathOf(rt), "")
		if got.Code != want.Code {
			t.Errorf("%s %s: got %d %s, want %d", rt.Method, rt.Pattern, got.Code, got.Body, want.Code)
		}
	}
	g.WithPassword(t, "bob", "a long password", 5, auth.TasksWrite)
	token := apitest.TokenOf(t, node.Do("POST", "/token", `{"user":"bob","password":"a long password"}`))
	apitest.WantStatus(t, node.Do("POST", "/task", `{"type":"test.main.none","args":{}}`, "Authorization", token), http.StatusOK)
	apitest.WantStatus(t, node.Do("GET", "/metrics", "", "Authorization", token), http.StatusForbidden)

	w := node.Do("GET", "/metrics", "", "Authorization", g.admin)
	if own := `pytasks_http_requests_total{code="200",method="POST",route="/task"} 1`; !strings.Contains(w.Body.String(), own) {
		t.Errorf("got %d %.300s, want the invited node's own metrics", w.Code, w.Body)
	}
	if got := apitest.Decode(t, node.Do("GET", "/task/x", "", "Authorization", "Bearer task-old")).Code; got != "token_ended" {
		t.Errorf("the token of a task that has ended: got %q, want token_ended", got)
	}
}

func TestAnonymousAtInvitedNode(t *testing.T) {
	const body = `{"type":"test.main.none","args":{}}`
	g := newGateway(t, access.AnonymousRead)
	closed := g.invitedNode(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	apitest.WantStatus(t, closed.Do("POST", "/task", body), http.StatusUnauthorized)
	open := g.invitedNode()
	apitest.WantStatus(t, open.Do("POST", "/task", body), http.StatusOK)
	apitest.WantStatus(t, open.Do("POST", "/task", body, "Origin", "https://example.org"), http.StatusForbidden)
}

package rest_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"net/http/httptest"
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
	"pytasks/httpapi/wire"
)

// ticketed is a node on which ann has the running task "job". Eve may read all tasks.
type ticketed struct {
	*ending
	ann, annsKey string // Authorization headers
}

func newTicketed(t *testing.T) *ticketed {
	s := &ticketed{ending: newEnding(t)}
	s.events.Tasks, s.ann = s.Tasks, s.Accounts.Add(t, "ann", nil, nil)
	text, hash := auth.NewAPIKey("ann")
	s.annsKey, s.Accounts.ByName["ann"].ApiKeys = "Bearer "+text, []*fsm.ApiKey{{Hash: hash, ReadOnly: true}}
	s.put("job", 2)
	return s
}

func (s *ticketed) put(id string, number byte) {
	key := fsm.Key{15: number}
	s.Tasks.Tasks[id] = &fsm.Task{
		Key: key[:], CustomId: id, Type: "t", Owner: "ann", Status: fsm.Status_STARTED, Attempt: 1, Args: []byte("{}"),
	}
}

func (s *ticketed) ticket(t *testing.T, authorization string) wire.Ticket {
	t.Helper()
	w := s.Do("POST", "/task/job/ticket", "", "Authorization", authorization)
	apitest.WantStatus(t, w, 200)
	return apitest.DecodeAs[wire.Ticket](t, w)
}

func TestTicketOpensOnlyItsTask(t *testing.T) {
	s := newTicketed(t)
	admin := s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)
	ticket := s.ticket(t, admin).Ticket
	opens := []string{"/task/:id", "/task/:id/events", "/task/:id/files", "/task/:id/files/:name"}
	for _, rt := range s.Routes() {
		if rt.Needs == rest.Public || rt.Needs == rest.Anyone {
			continue
		}
		path := strings.Replace(rt.Pattern, ":id", "job", 1)
		if w := s.Do(rt.Method, path, "", "Authorization", "Bearer "+ticket); w.Code != 401 {
			t.Errorf("%s %s with the ticket as a token: got %d, want 401", rt.Method, path, w.Code)
		}
		w := httptest.NewRecorder()
		s.Raw.ServeHTTP(w, httptest.NewRequest(rt.Method, path+"?ticket="+ticket, nil))
		opened := w.Code == 200 || strings.Contains(w.Body.String(), "The task has no file")
		if want := rt.Method == "GET" && slices.Contains(opens, rt.Pattern); opened != want || !want && w.Code != 401 {
			t.Errorf("%s %s: got %d %s, want it open: %t", rt.Method, path, w.Code, w.Body, want)
		}
	}

	s.put("other", 3)
	head, signature, _ := strings.Cut(ticket, ".")
	payload, _ := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(head, "ptt_"))
	edited := base64.RawURLEncoding.EncodeToString(bytes.Replace(payload, []byte("job"), []byte("other"), 1))
	for text, want := range map[string]string{
		ticket: "token_claims", "ptt_" + edited + "." + signature: "token_key", head: "token_key",
		"": "token_malformed", strings.TrimPrefix(admin, "Bearer "): "token_malformed",
	} {
		if w := s.Do("GET", "/task/other?ticket="+text, ""); w.Code != 401 || apitest.Decode(t, w).Code != want {
			t.Errorf("ticket %.20q: got %d %s, want %s", text, w.Code, w.Body, want)
		}
	}

	s.put("job", 4) // a later task with the same id
	for _, path := range []string{"/task/job", "/task/job/events", "/task/job/files"} {
		apitest.WantStatus(t, s.Do("GET", path+"?ticket="+ticket, ""), 404)
	}
}

func TestWhoGetsTickets(t *testing.T) {
	s := newTicketed(t)
	apitest.WantStatus(t, s.Do("POST", "/task/job/ticket", ""), 401)
	apitest.WantStatus(t, s.Do("POST", "/task/job/ticket", "", "Authorization", s.Accounts.Add(t, "bob", nil, nil)), 404)

	s.Accounts.ByName["ann"].ApiKeys[0].ExpiresMs = time.Now().Add(time.Hour).UnixMilli()
	if left := time.Until(s.ticket(t, s.annsKey).ExpiresAt); left > time.Hour {
		t.Errorf("the ticket lasts %v, but its key only an hour", left)
	}

	// A caller who is no user of the cluster.
	s.Accounts.Keys = auth.NewKeySet(auth.Rules{External: true}, apitest.TestKey())
	outsider := s.Accounts.Sign(t, &auth.Claims{Sub: "outsider", Scopes: []string{auth.TasksRead}})
	apitest.WantStatus(t, s.Do("GET", "/task/job?ticket="+s.ticket(t, outsider).Ticket, ""), 200)

	public, _ := apitest.TestKey().PKIX()
	verifies, _ := auth.ParseKey(public, nil)
	s.Accounts.Keys = auth.NewKeySet(auth.Rules{External: true}, verifies)
	if w := s.Do("POST", "/task/job/ticket", "", "Authorization", outsider); w.Code != 403 || !strings.Contains(w.Body.String(), "--jwt-private-key") {
		t.Errorf("without a private key: got %d %s", w.Code, w.Body)
	}
}

// TestTicketEnds changes something during a stream, and checks that stream and the next request.
func TestTicketEnds(t *testing.T) {
	for name, c := range map[string]struct {
		from   string
		change func(s *ticketed)
		want   string // the code; "" if the ticket stays valid
	}{
		"token expires":       {"ann", func(s *ticketed) { s.skipped.Store(int64(23 * time.Hour)) }, ""},
		"ticket expires":      {"ann", func(s *ticketed) { s.skipped.Store(int64(24 * time.Hour)) }, "token_expired"},
		"user removed":        {"ann", func(s *ticketed) { delete(s.Accounts.ByName, "ann") }, "token_revoked"},
		"new password":        {"ann", func(s *ticketed) { s.Accounts.ByName["ann"].Epoch++ }, "token_revoked"},
		"signing key removed": {"ann", func(s *ticketed) { s.Accounts.Keys = auth.NewLocalKeySet() }, "token_key"},
		"key revoked":         {"key", func(s *ticketed) { s.Accounts.ByName["ann"].ApiKeys = nil }, "token_revoked"},
		"key's user removed":  {"key", func(s *ticketed) { delete(s.Accounts.ByName, "ann") }, "token_revoked"},
		"key's new password":  {"key", func(s *ticketed) { s.Accounts.ByName["ann"].Epoch++ }, ""},
		"scope lost":          {"eve", func(s *ticketed) { s.Accounts.ByName["eve"].Scopes = nil }, "token_revoked"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTicketed(t)
			ticket := s.ticket(t, map[string]string{"ann": s.ann, "key": s.annsKey, "eve": s.token}[c.from]).Ticket
			key := fsm.Key(s.Tasks.Tasks["job"].Key)
			s.events.Wait = func() {
				c.change(s)
				s.Tasks.Tasks[key.String()] = &fsm.Task{Key: key[:], Status: fsm.Status_SUCCESS, Attempt: 1, Result: []byte(privateResult)}
				s.events.Items = []*wire.EventItem{{Key: key, Position: fsm.EventID{Index: 7}}}
			}
			stream := s.Do("GET", "/task/job/events?ticket="+ticket, "").Body.String()
			if strings.Contains(stream, privateResult) != (c.want == "") || !strings.Contains(stream, c.want) {
				t.Errorf("got the stream %s, want the code %q", stream, c.want)
			}
			if w := s.Do("GET", "/task/job?ticket="+ticket, ""); apitest.Decode(t, w).Code != c.want {
				t.Errorf("got %d %s, want the code %q", w.Code, w.Body, c.want)
			}
		})
	}
}

func TestTicketAtNodeThatIsBehind(t *testing.T) {
	s := newTicketed(t)
	ticket := s.ticket(t, s.ann).Ticket
	s.Accounts.Keys, s.Accounts.Newer = auth.NewLocalKeySet(), s.Accounts.Keys
	apitest.WantStatus(t, s.Do("GET", "/task/job?ticket="+ticket, "", "Authorization", "Basic cHJveHk6cHc="), 200)
}

type levelFive struct{ httpapi.State }

func (levelFive) Level() uint32 { return fsm.Level5 }

func TestNoTicketsDuringUpgrade(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.State, o.Anonymous = levelFive{}, access.AnonymousRead })
	s.Tasks.Tasks["job"] = apitest.Ended(fsm.Status_SUCCESS)
	if w := s.Do("POST", "/task/job/ticket", ""); apitest.Decode(t, w).Code != wire.CodeUpgradeNeeded {
		t.Errorf("got %d %s", w.Code, w.Body)
	}
}

// TestPageIsNotToldToTryLater: after a 503, an EventSource would give up.
func TestPageIsNotToldToTryLater(t *testing.T) {
	s := newTicketed(t)
	target := "/task/job/events?ticket=" + s.ticket(t, s.ann).Ticket
	s.Tasks.OnTask = func(context.Context, string) (*fsm.Task, error) { return nil, fsm.ErrNoLeader }
	server := httptest.NewServer(s.Raw)
	defer server.Close()
	for accept, wantClosed := range map[string]bool{"text/event-stream": true, "*/*": false} {
		r := httptest.NewRequest("GET", server.URL+target, nil)
		r.RequestURI, r.Header["Accept"] = "", []string{accept}
		answer, err := server.Client().Do(r)
		if err == nil {
			answer.Body.Close()
		}
		if wantClosed != (err != nil) || err == nil && answer.StatusCode != 503 {
			t.Errorf("Accept %s: got %v, %v; want a closed connection: %t", accept, answer, err, wantClosed)
		}
	}
}

package feed_test

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/event"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/test/apitest"
)

// ids returns the ids of the events in an answer.
func ids(body string) (ids []string) {
	for _, part := range strings.Split(body, `"id":"`)[1:] {
		id, _, _ := strings.Cut(part, `"`)
		ids = append(ids, id)
	}
	return ids
}

// TestEvents checks which events a request gets, and the formats of the answer: an event stream, JSON
// lines and JSON.
func TestEvents(t *testing.T) {
	f := &apitest.FakeEvents{Gone: fsm.EventID{Index: 1}}
	s := apitest.New(func(o *httpapi.Options) { o.Events = f })
	f.Add("ann", "sim.a", "STARTED")
	f.Add("ann", "sim.a", "SUCCESS")
	f.Add("bob", "sim.b", "STARTED")
	f.Add("bob", "sim.b", "FAILURE")
	for _, tt := range []struct {
		query, last, want string
	}{
		{"", "", "[1-1 2-1 3-1 4-1]"},
		{"?status=SUCCESS&status=failure", "", "[2-1 4-1]"},
		{"?type=sim.b", "", "[3-1 4-1]"},
		{"?type=sim.*&owner=ann", "", "[1-1 2-1]"},
		{"?kind=workflow", "", "[]"},
		{"?tag=x", "", "[]"},
		{"", "2-1", "[3-1 4-1]"},
		{"?after=3-1", "", "[4-1]"},
		{"?after=1-1", "3-1", "[4-1]"}, // a browser that reconnects sends the old URL and the id of the last event
	} {
		var headers []string
		if tt.last != "" {
			headers = []string{"Last-Event-ID", tt.last}
		}
		w := s.Do("GET", "/events"+tt.query, "", headers...)
		if got := fmt.Sprint(ids(w.Body.String())); got != tt.want || w.Header().Get("Content-Type") != "text/event-stream" {
			t.Errorf("%s after %q: got %s as %s, want %s", tt.query, tt.last, got, w.Header().Get("Content-Type"), tt.want)
		}
	}
	event := `{"id":"4-1","kind":"task","time":"1970-01-01T00:00:01Z","task":"x","type":"sim.b","status":"FAILURE","owner":"bob"}`
	for _, tt := range []struct{ query, accept, want string }{
		{"?after=3-1", "text/event-stream", "id: 3-1\n\nid: 4-1\ndata: " + event + "\n\n"},
		{"?after=3-1", "application/x-ndjson", "\n" + event + "\n"},
		{"?after=3-1&wait=0", "", `{"events":[` + event + `],"after":"4-1"}` + "\n"},
		{"?after=2-1&type=sim.a&wait=0", "", `{"events":[],"after":"4-1"}` + "\n"},
	} {
		if w := s.Do("GET", "/events"+tt.query, "", "Accept", tt.accept); w.Body.String() != tt.want {
			t.Errorf("%s as %s: got\n%s\nwant\n%s", tt.query, tt.accept, w.Body, tt.want)
		}
	}
	for query, want := range map[string]int{
		"?after=0-1": 410, "?after=x": 400, "?status=done": 400, "?kind=node": 400, "?since=tomorrow": 400, "?wait=never": 400, "?kind=workflow&type=x": 400,
	} {
		apitest.WantStatus(t, s.Do("GET", "/events"+query, ""), want)
	}
}

// TestEventsOfOthers checks that callers without the scope tasks:read get only their own events.
func TestEventsOfOthers(t *testing.T) {
	f := &apitest.FakeEvents{}
	s := apitest.New(func(o *httpapi.Options) { o.Events, o.Anonymous = f, access.AnonymousNone })
	f.Add("ann", "sim.a", "STARTED")
	f.Add("bob", "sim.a", "STARTED")
	f.Add("", "sim.a", "STARTED")
	ann, eve := s.Accounts.Add(t, "ann", nil, nil), s.Accounts.Add(t, "eve", []string{auth.TasksRead}, nil)
	for _, tt := range []struct {
		token, query string
		status       int
		want         string
	}{
		{ann, "?after=0-1", 200, "[1-1]"}, {ann, "?after=0-1&owner=ann", 200, "[1-1]"}, {ann, "?owner=bob", 403, "[]"},
		{eve, "?after=0-1", 200, "[1-1 2-1 3-1]"}, {eve, "?after=0-1&owner=bob", 200, "[2-1]"}, {"", "", 401, "[]"},
	} {
		w := s.Do("GET", "/events"+tt.query, "", "Authorization", tt.token)
		if got := fmt.Sprint(ids(w.Body.String())); w.Code != tt.status || got != tt.want {
			t.Errorf("%s: got %d, %s; want %d, %s", tt.query, w.Code, got, tt.status, tt.want)
		}
	}
}

// TestTaskEvents checks that the events of a task start with its history, continue after a given id,
// and end when the task finishes.
func TestTaskEvents(t *testing.T) {
	key := fsm.Key{15: 1}
	id := key.String()
	f := &apitest.FakeEvents{}
	s := apitest.New(func(o *httpapi.Options) { o.Events = f })
	f.Tasks = s.Tasks
	running := &fsm.Task{
		Key: key[:], Type: "sim.a", Status: fsm.Status_STARTED, Attempt: 2, CreatedMs: 1000, AssignedMs: 5000, NodeBoot: &fsm.NodeBoot{Node: 1},
		PastAttempts: []*fsm.PastAttempt{{Attempt: 1, Node: 1, StartMs: 2000, EndMs: 3000, Reason: fsm.ReasonError, Message: "no"}}, Failures: 1,
	}
	s.Tasks.Tasks[id] = running
	f.Wait = func() { // the task finishes
		done := proto.CloneOf(running)
		done.Status, done.FinishedMs, done.Result = fsm.Status_SUCCESS, 6000, []byte("3")
		s.Tasks.Tasks[id] = done
		f.Items = []*event.Item{{Key: key, Position: fsm.EventID{Index: 7, Position: 1}}}
	}
	if w := s.Do("GET", "/task/"+id+"/events?wait=0", ""); fmt.Sprint(ids(w.Body.String())) != "[0-PENDING 1-STARTED 1-RETRY 2-STARTED]" ||
		!strings.HasSuffix(w.Body.String(), `"after":"2-STARTED"}`+"\n") {
		t.Errorf("the history is %s", w.Body)
	}
	if w := s.Do("GET", "/task/"+id+"/events", "", "Last-Event-ID", "1-RETRY"); fmt.Sprint(ids(w.Body.String())) != "[2-STARTED 2-SUCCESS]" {
		t.Errorf("after the first attempt: %s", w.Body)
	}
	apitest.WantStatus(t, s.Do("GET", "/task/"+id+"/events", "", "Last-Event-ID", "2-SUCCESS"), 204)
	if w := s.Do("GET", "/task/"+id+"/events?wait=10s&after=2-SUCCESS", ""); w.Body.String() != `{"events":[],"after":"2-SUCCESS","end":true}`+"\n" {
		t.Errorf("after the end: %s", w.Body)
	}
	apitest.WantStatus(t, s.Do("GET", "/task/absent/events", ""), 404)
	apitest.WantStatus(t, s.Do("GET", "/task/"+id+"/events?after=812-3", ""), 400)
}

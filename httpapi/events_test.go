package httpapi

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/event"
)

// fakeEvents has a fixed list of events. After the last one, streams end, as if the node shut down.
type fakeEvents struct {
	items []*event.Item
	tasks *fakeTasks
	gone  fsm.EventID
	wait  func() // called before Next finds that there are no more events
}

func (f *fakeEvents) TaskByKey(k fsm.Key) (*fsm.Task, error) { return f.tasks.tasks[k.String()], nil }
func (f *fakeEvents) Workflow(string) (*fsm.Workflow, error) { return nil, fsm.ErrNotFound }
func (f *fakeEvents) Node(uint32) *fsm.Node                  { return &fsm.Node{Name: "n1"} }
func (f *fakeEvents) Since(at time.Time) (fsm.EventID, error) {
	return fsm.EventID{Index: uint64(at.Unix())}, nil
}
func (f *fakeEvents) End() fsm.EventID { return fsm.EventID{Index: 1} }

func (f *fakeEvents) Check(_ context.Context, after fsm.EventID) error {
	if after.Compare(f.gone) < 0 {
		return fsm.ErrEventsGone
	}
	return nil
}

func (f *fakeEvents) Next(ctx context.Context, after fsm.EventID) ([]*event.Item, fsm.EventID, error) {
	for range 2 {
		i := slices.IndexFunc(f.items, func(e *event.Item) bool { return e.Position.Compare(after) > 0 })
		if i >= 0 {
			return f.items[i : i+1], f.items[i].Position, nil
		}
		if f.wait != nil {
			f.wait()
		}
	}
	if ctx.Err() != nil {
		return nil, after, nil
	}
	return nil, after, fsm.ErrNoLeader
}

// add adds the next event of a task.
func (f *fakeEvents) add(owner, taskType, status string) {
	e := event.Event{
		ID: fmt.Sprintf("%d-1", len(f.items)+1), Kind: "task", Task: "x", Type: taskType, Status: status, Owner: owner, Time: time.Unix(1, 0).UTC(),
	}
	text, _ := e.Encode()
	f.items = append(f.items, &event.Item{Event: e, Position: fsm.EventID{Index: uint64(len(f.items)) + 1, Position: 1}, JSON: text})
}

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
	f := &fakeEvents{gone: fsm.EventID{Index: 1}}
	s := newSetup(func(o *Options) { o.Events = f })
	f.add("ann", "sim.a", "STARTED")
	f.add("ann", "sim.a", "SUCCESS")
	f.add("bob", "sim.b", "STARTED")
	f.add("bob", "sim.b", "FAILURE")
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
		w := s.do("GET", "/events"+tt.query, "", headers...)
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
		if w := s.do("GET", "/events"+tt.query, "", "Accept", tt.accept); w.Body.String() != tt.want {
			t.Errorf("%s as %s: got\n%s\nwant\n%s", tt.query, tt.accept, w.Body, tt.want)
		}
	}
	for query, want := range map[string]int{
		"?after=0-1": 410, "?after=x": 400, "?status=done": 400, "?kind=node": 400, "?since=tomorrow": 400, "?wait=never": 400, "?kind=workflow&type=x": 400,
	} {
		wantStatus(t, s.do("GET", "/events"+query, ""), want)
	}
}

// TestEventsOfOthers checks that callers without the scope tasks:read get only their own events.
func TestEventsOfOthers(t *testing.T) {
	f := &fakeEvents{}
	s := newSetup(func(o *Options) { o.Events, o.Anonymous = f, AnonymousNone })
	f.add("ann", "sim.a", "STARTED")
	f.add("bob", "sim.a", "STARTED")
	f.add("", "sim.a", "STARTED")
	ann, eve := s.accounts.add(t, "ann", nil, nil), s.accounts.add(t, "eve", []string{auth.TasksRead}, nil)
	for _, tt := range []struct {
		token, query string
		status       int
		want         string
	}{
		{ann, "?after=0-1", 200, "[1-1]"}, {ann, "?after=0-1&owner=ann", 200, "[1-1]"}, {ann, "?owner=bob", 403, "[]"},
		{eve, "?after=0-1", 200, "[1-1 2-1 3-1]"}, {eve, "?after=0-1&owner=bob", 200, "[2-1]"}, {"", "", 401, "[]"},
	} {
		w := s.do("GET", "/events"+tt.query, "", "Authorization", tt.token)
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
	f := &fakeEvents{}
	s := newSetup(func(o *Options) { o.Events = f })
	f.tasks = s.tasks
	running := &fsm.Task{
		Key: key[:], Type: "sim.a", Status: fsm.Status_STARTED, Attempt: 2, CreatedMs: 1000, AssignedMs: 5000, NodeBoot: &fsm.NodeBoot{Node: 1},
		PastAttempts: []*fsm.PastAttempt{{Attempt: 1, Node: 1, StartMs: 2000, EndMs: 3000, Reason: fsm.ReasonError, Message: "no"}}, Failures: 1,
	}
	s.tasks.tasks[id] = running
	f.wait = func() { // the task finishes
		done := proto.CloneOf(running)
		done.Status, done.FinishedMs, done.Result = fsm.Status_SUCCESS, 6000, []byte("3")
		s.tasks.tasks[id] = done
		f.items = []*event.Item{{Key: key, Position: fsm.EventID{Index: 7, Position: 1}}}
	}
	if w := s.do("GET", "/task/"+id+"/events?wait=0", ""); fmt.Sprint(ids(w.Body.String())) != "[0-PENDING 1-STARTED 1-RETRY 2-STARTED]" ||
		!strings.HasSuffix(w.Body.String(), `"after":"2-STARTED"}`+"\n") {
		t.Errorf("the history is %s", w.Body)
	}
	if w := s.do("GET", "/task/"+id+"/events", "", "Last-Event-ID", "1-RETRY"); fmt.Sprint(ids(w.Body.String())) != "[2-STARTED 2-SUCCESS]" {
		t.Errorf("after the first attempt: %s", w.Body)
	}
	wantStatus(t, s.do("GET", "/task/"+id+"/events", "", "Last-Event-ID", "2-SUCCESS"), 204)
	if w := s.do("GET", "/task/"+id+"/events?wait=10s&after=2-SUCCESS", ""); w.Body.String() != `{"events":[],"after":"2-SUCCESS","end":true}`+"\n" {
		t.Errorf("after the end: %s", w.Body)
	}
	wantStatus(t, s.do("GET", "/task/absent/events", ""), 404)
	wantStatus(t, s.do("GET", "/task/"+id+"/events?after=812-3", ""), 400)
}

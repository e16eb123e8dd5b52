package tasks_test

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// TestRun: POST /run/:type queues the same task as POST /task.
func TestRun(t *testing.T) {
	for _, tt := range []struct {
		target, body string
		same         string // the equivalent body of POST /task
	}{
		{"/run/test.main.add", `{"x":1,"y":2}`, `{"type":"test.main.add","args":{"x":1,"y":2}}`},
		{"/run/test.main.echo", ` {"value":[1.0,1e400]} `, `{"type":"test.main.echo","args":{"value":[1.0,1e400]}}`},
		{"/run/test.main.none?priority=9&delay=1.5&timeout=2m&id=a:1&tag=b&tag=c&max_attempts=7&where=zone%3Deu&where=gpu%3Dyes&cpu=2&memory=4GB&gpu=1", `{}`,
			`{"type":"test.main.none","args":{},"priority":9,"delay":1.5,"timeout":"2m","id":"a:1","tags":["b","c"],"retry":{"max_attempts":7},"where":{"zone":"eu","gpu":"yes"},"cpu":2,"memory":"4GB","gpu":1}`},
		{"/run/test.main.none?limit=a%3Db%3D3", `{}`, `{"type":"test.main.none","args":{},"limit":{"key":"a=b","running":3}}`},
		{"/run/test.main.none?limit=a%3D3,10/m", `{}`, `{"type":"test.main.none","args":{},"limit":{"key":"a","running":3,"rate":"10/m"}}`},
		{"/run/test.main.none?limit=a", `{}`, `{"type":"test.main.none","args":{},"limit":{"key":"a"}}`},
		{"/run/test.main.none?eta=2030-01-02T15:04:05Z&id=7", `{}`, `{"type":"test.main.none","args":{},"eta":"2030-01-02T15:04:05Z","id":"7"}`},
		{"/run/test.main.none?eta=1893549845.5&delay=", `{}`, `{"type":"test.main.none","args":{},"eta":1893549845.5}`},
		{"/run/test.main.hypot", `{"x":1,"y":2}`, `{"type":"test.main.hypot","args":{"x":1,"y":2}}`},
	} {
		s := apitest.New()
		w := s.Do("POST", tt.target, tt.body)
		apitest.WantStatus(t, w, 200)
		got := s.Tasks.Last(t)
		if a := apitest.Decode(t, w); a.ID != tasks.IDsOf([]*fsm.NewTask{got})[0] || a.Status != "PENDING" || a.Type != got.Type || w.Header().Get("Location") != "/task/"+a.ID {
			t.Errorf("%s: %s %v", tt.target, w.Body, w.Header())
		}
		apitest.WantStatus(t, s.Do("POST", "/task", tt.same), 200)
		want := s.Tasks.Last(t)
		got.Key, want.Key = nil, nil
		if !proto.Equal(got, want) {
			t.Errorf("%s: queued %v, want %v", tt.target, got, want)
		}
	}
}

// TestRunSucceededAtOnce: the document says that SUCCESS comes with a result, also without ?wait=.
func TestRunSucceededAtOnce(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) {
		return &fsm.Outcome{Ids: []string{"a"}, Status: fsm.Status_SUCCESS}, nil
	}
	s.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) {
		return &fsm.Task{
			CustomId: "a", Type: "test.main.hypot", Args: []byte("{}"), Status: fsm.Status_SUCCESS, Result: []byte("5"),
			CreatedMs: apitest.Created,
		}, nil
	}
	w := s.Do("POST", "/run/test.main.hypot", `{"x":3,"y":4}`)
	if a := apitest.Decode(t, w); w.Code != 200 || string(a.Result) != "5" {
		t.Errorf("got %d %s, want the result 5", w.Code, w.Body)
	}

	s.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) { return nil, fsm.ErrNoLeader }
	for _, query := range []string{"", "?wait=1s"} {
		w = s.Do("POST", "/run/test.main.hypot"+query, `{"x":3,"y":4}`)
		if a := apitest.Decode(t, w); w.Code != 503 || a.ID != "a" {
			t.Errorf("%q without a leader: got %d %s, want 503 with the id", query, w.Code, w.Body)
		}
	}
}

func TestRunRefused(t *testing.T) {
	for _, tt := range []struct {
		target, body string
		status       int
		code, text   string
	}{
		{"/run/test.main.nope", `{}`, 404, "unknown_type", "task type test.main.nope doesnt exist"},
		{"/run/test.main.add.delay", `{}`, 404, "unknown_type", "how Celery calls a task. Use the type test.main.add, and the option delay"},
		{"/run/test.main.add", `{"x":1}`, 422, "invalid_task", "the required param y was not passed"},
		{"/run/test.main.add", `{"x":1,"y":2,"z":3}`, 422, "invalid_task", "z is not required"},
		{"/run/test.main.add", ``, 400, "bad_request", "Content-Type"},
		{"/run/test.main.add", `[]`, 400, "bad_request", "'list' object is not a dict"},
		{"/run/test.main.add", `{"x":1,"y":2} {}`, 400, "bad_request", "after top-level value"},
		{"/run/test.main.add", `{"x":`, 400, "bad_request", "unexpected end of JSON input"},
		{"/run/test.main.echo", `{"value":` + strings.Repeat("[", 200) + strings.Repeat("]", 200) + `}`, 400, "bad_request", "nested at most 100"},
		{"/run/test.main.none?prioritty=9", `{}`, 400, "bad_request", "unknown query parameter \\\"prioritty\\\": POST /run/{type} takes wait, priority"},
		{"/run/test.main.none?id=a&id=b", `{}`, 400, "bad_request", "the query parameter id is given more than once"},
		{"/run/test.main.none?wait=x", `{}`, 400, "bad_request", "wait must be"},
		{"/run/test.main.none?priority=high", `{}`, 422, "invalid_task", "the option priority must be"},
		{"/run/test.main.none?where=eu", `{}`, 422, "invalid_task", "where"},
		{"/run/test.main.none?limit=a%3Dmany", `{}`, 422, "invalid_task", "limit.running"},
		{"/run/test.main.none?limit=a%3D3/x", `{}`, 422, "invalid_task", "limit.rate"},
		{"/run/test.main.none?max_attempts=0", `{}`, 422, "invalid_task", "retry.max_attempts"},
		{"/run/test.main.none?max_attempts=%7D", `{}`, 422, "invalid_task", "retry.max_attempts"},
		{"/run/test.main.none?delay=1&eta=2", `{}`, 422, "invalid_task", "the option eta"},
		{"/run/test.main.secret", `{"x":1}`, 401, "token_missing", ""},
		{"/run/test.main.none", `"` + strings.Repeat("x", 2000) + `"`, 413, "too_large", ""},
	} {
		s := apitest.New(func(o *httpapi.Options) { o.MaxBody = 1000 })
		w := s.Do("POST", tt.target, tt.body)
		if a := apitest.Decode(t, w); w.Code != tt.status || a.Code != tt.code || !strings.Contains(w.Body.String(), tt.text) || len(s.Tasks.Submits) > 0 {
			t.Errorf("%s %.40s: got %d %s, want %d %s %q", tt.target, tt.body, w.Code, w.Body, tt.status, tt.code, tt.text)
		}
	}
}

// TestRunWaits: with ?wait=, the answer has the result.
func TestRunWaits(t *testing.T) {
	s := apitest.New()
	status := fsm.Status_SUCCESS
	s.Tasks.OnWait = func(ctx context.Context, id string) (*fsm.Task, error) {
		if end, ok := ctx.Deadline(); !ok || time.Until(end) > 10*time.Second {
			t.Errorf("the wait ends at %v", end)
		}
		return &fsm.Task{CustomId: id, Type: "test.main.add", Status: status, Args: []byte(`{"x":1,"y":2}`), Result: []byte("3")}, nil
	}
	w := s.Do("POST", "/run/test.main.add?wait=10s&id=a", `{"x":1,"y":2}`)
	if a := apitest.Decode(t, w); w.Code != 200 || string(a.Result) != "3" || a.ID != "a" {
		t.Errorf("got %d %s", w.Code, w.Body)
	}
	status = fsm.Status_STARTED
	apitest.WantStatus(t, s.Do("POST", "/run/test.main.add?wait=1", `{"x":1,"y":2}`), 202)
}

// TestRunIdempotency: requests count as the same if they queue the same task, even with another
// ?wait=.
func TestRunIdempotency(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnWait = func(_ context.Context, id string) (*fsm.Task, error) {
		return &fsm.Task{CustomId: id, Type: "test.main.none", Status: fsm.Status_SUCCESS, Args: []byte("{}")}, nil
	}
	hash := func(target, body string) []byte {
		apitest.WantStatus(t, s.Do("POST", target, body, "Idempotency-Key", "k"), 200)
		last := s.Tasks.Submits[len(s.Tasks.Submits)-1]
		if last.IdempotencyKey != "k" {
			t.Errorf("%s: the key is %q", target, last.IdempotencyKey)
		}
		return last.BodyHash
	}
	first := hash("/run/test.main.none?tag=a&priority=1", "{}")
	for target, same := range map[string]bool{
		"/run/test.main.none?priority=1&tag=a": true, "/run/test.main.none?wait=5&priority=1&tag=a": true,
		"/run/test.main.none?priority=2&tag=a": false, "/run/test.main.none": false,
	} {
		if bytes.Equal(first, hash(target, "{}")) != same {
			t.Errorf("%s counts as the same: %t", target, !same)
		}
	}
	if bytes.Equal(first, hash("/run/test.main.none?tag=a&priority=1", "{ }")) {
		t.Error("another body counts as the same")
	}
}

package tasks_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

func TestSubmit(t *testing.T) {
	s := apitest.New()
	w := s.Do("POST", "/task", `{"type":"test.main.add","args": {"x":1, "y":2} , "other": 1}`)
	apitest.WantStatus(t, w, 200)
	a := apitest.Decode(t, w)
	if !regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}$`).MatchString(a.ID) {
		t.Errorf("id %q is not a UUIDv7 in lower case", a.ID)
	}
	if want := fmt.Sprintf(`{"id":"%s","type":"test.main.add","status":"PENDING","warnings":["ignored the unknown field other"]}`+"\n", a.ID); w.Body.String() != want {
		t.Errorf("body: got %s, want %s", w.Body, want)
	}
	if got, want := w.Header().Get("Location"), "/task/"+a.ID; got != want {
		t.Errorf("Location: got %q, want %q", got, want)
	}
	n := s.Tasks.Last(t)
	if string(n.Args) != `{"x":1, "y":2}` || n.Type != "test.main.add" || fsm.Key(n.Key).String() != a.ID {
		t.Errorf("submitted: %v", n)
	}
}

// TestSubmitRefused checks the order and the messages of the Python implementation.
func TestSubmitRefused(t *testing.T) {
	s := apitest.New()
	const (
		needs = "This endpoint requires the 'Authorization: Bearer JWT_token' header."
		bad   = "This token is invalid"
	)
	for _, tt := range []struct {
		name, body, token string
		status            int
		message           string
		params            string // of all faults
	}{
		{"unknown type", `{"type":"nope","args":{"x":1}}`, "", 404, "task type nope doesnt exist", ""},
		{"full path", `{"type":"tasks.packs.test.main.add","args":{}}`, "", 404, "task type tasks.packs.test.main.add doesnt exist", ""},
		{"no token", `{"type":"test.main.secret","args":{}}`, "", 401, needs, ""},
		{"a token", `{"type":"test.main.secret","args":{"x":1}}`, "Bearer abc", 401, bad, ""},
		{"no scheme", `{"type":"test.main.secret","args":{"x":1}}`, "abc", 401, bad, ""},
		{"missing", `{"type":"test.main.add","args":{"x":1}}`, "", 422, "the required param y was not passed. ", "y"},
		{"type", `{"type":"test.main.add","args":{"x":1.0,"y":true}}`, "", 422, "the passed param x doesnt match the required type: <class 'int'>.", "x y"},
		{"not required", `{"type":"test.main.add","args":{"z":1,"x":1,"y":2}}`, "", 422, "the passed param z is not required.", "z"},
		{"declared first", `{"type":"test.main.add","args":{"z":1,"y":"2"}}`, "", 422, "the required param x was not passed. ", "x y z"},
		{"args before options", `{"type":"test.main.add","args":{"x":1},"priority":99}`, "", 422, "the required param y was not passed. ", "y"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := s.Do("POST", "/task", tt.body, "Authorization", tt.token)
			apitest.WantStatus(t, w, tt.status)
			a := apitest.Decode(t, w)
			if a.Message != tt.message {
				t.Errorf("message: got %q, want %q", a.Message, tt.message)
			}
			if tt.params == "" {
				return
			}
			var params []string
			for _, f := range a.Faults(t) {
				params = append(params, f.Param)
				if f.Code == "" || f.Message == "" {
					t.Errorf("incomplete fault %+v", f)
				}
			}
			if got := strings.Join(params, " "); got != tt.params {
				t.Errorf("faults of %q, want %q", got, tt.params)
			}
		})
	}
	if len(s.Tasks.Submits) > 0 {
		t.Errorf("%d refused tasks were submitted", len(s.Tasks.Submits))
	}
}

// TestSubmitExact: args keep their exact bytes.
func TestSubmitExact(t *testing.T) {
	big := "1" + strings.Repeat("0", 300) + "1"
	for _, args := range []string{
		`{"value":` + big + `}`,
		`{"value":[1,1.0,1e2,-0,{"a":9007199254740993,"b":0.10000000000000000555}]}`,
		`{"value":"\ud800\u00e9 \u0000<>&"}`,
		"{ \"value\" :\n\tnull }",
	} {
		s := apitest.New()
		apitest.WantStatus(t, s.Do("POST", "/task", `{"args":`+args+`,"type":"test.main.echo"}`), 200)
		if got := string(s.Tasks.Last(t).Args); got != args {
			t.Errorf("args: got %s, want %s", got, args)
		}
	}
}

func TestSubmitLastKeyCounts(t *testing.T) {
	s := apitest.New()
	apitest.WantStatus(t, s.Do("POST", "/task", `{"type":5,"args":7,"priority":77,"ar\u0067s":{},"\u0074ype":"test.main.\u006eone","priority":3}`), 200)
	if n := s.Tasks.Last(t); n.Type != "test.main.none" || string(n.Args) != "{}" || n.Priority != 3 {
		t.Errorf("submitted: %v", n)
	}
}

// TestSubmitDiskFull: the answer names the node whose disk is nearly full.
func TestSubmitDiskFull(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) {
		return &fsm.Outcome{Code: fsm.Code_DISK_FULL, Node: 2}, fsm.ErrDiskFull
	}
	w := s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`)
	apitest.WantStatus(t, w, 503)
	a := apitest.Decode(t, w)
	if a.Code != "disk_full" || !strings.Contains(a.Message, "node bob") || w.Header().Get("Retry-After") != "1" {
		t.Errorf("got %+v, Retry-After %q, want disk_full of node bob and 1", a, w.Header().Get("Retry-After"))
	}
}

func TestSubmitErrors(t *testing.T) {
	for _, tt := range []struct {
		err    error
		status int
		code   string
		again  bool
		id     bool
	}{
		{fsm.ErrIDTaken, 409, "id_taken", false, false},
		{fsm.ErrKeyReused, 422, "key_reused", false, false},
		{fsm.ErrQueueFull, 429, "queue_full", true, false},
		{fsm.ErrNoLeader, 503, "no_leader", true, false},
		{fmt.Errorf("forward to 10.0.0.1: %w", fsm.ErrUnknown), 503, "unknown", true, true},
		{context.DeadlineExceeded, 503, "unknown", true, true},
		{errors.New("disk /var/x is broken"), 500, "internal", false, false},
		{fmt.Errorf("forward to 10.0.0.1: %w", fsm.ErrInvalid), 400, "bad_request", false, false},
	} {
		t.Run(tt.code, func(t *testing.T) {
			s := apitest.New()
			var id string
			s.Tasks.OnSubmit = func(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
				if _, ok := ctx.Deadline(); !ok {
					t.Error("the context of the submission has no deadline")
				}
				id = tasks.IDsOf(s.Tasks)[0]
				return nil, tt.err
			}
			w := s.Do("POST", "/task?wait=5s", `{"type":"test.main.none","args":{}}`)
			apitest.WantStatus(t, w, tt.status)
			a := apitest.Decode(t, w)
			if a.Code != tt.code || a.Message == "" || strings.Contains(a.Message, "10.0.0.1") || strings.Contains(a.Message, "disk") {
				t.Errorf("answer: %+v", a)
			}
			if got := w.Header().Get("Retry-After") != ""; got != tt.again {
				t.Errorf("Retry-After: got %v, want %v", got, tt.again)
			}
			if tt.id && a.ID != id || !tt.id && a.ID != "" {
				t.Errorf("id: got %q, the task has %q", a.ID, id)
			}
		})
	}
}

func TestSubmitIdempotencyKey(t *testing.T) {
	s := apitest.New()
	hash := func(target, body string) string {
		apitest.WantStatus(t, s.Do("POST", target, body, "Idempotency-Key", "order 17"), 200)
		sub := s.Tasks.Submits[len(s.Tasks.Submits)-1]
		if sub.IdempotencyKey != "order 17" || sub.KeepKeyMs != 24*3600*1000 || len(sub.BodyHash) != 32 {
			t.Errorf("submit: %v", sub)
		}
		return string(sub.BodyHash)
	}
	one, other := `{"type":"test.main.none","args":{}}`, `{"type":"test.main.none","args": {}}`
	first := hash("/task", one)
	if hash("/task", one) != first {
		t.Error("the same request hashes differently")
	}
	if hash("/task", other) == first {
		t.Error("another body hashes the same")
	}
	apitest.WantStatus(t, s.Do("POST", "/task", one), 200)
	if sub := s.Tasks.Submits[len(s.Tasks.Submits)-1]; sub.IdempotencyKey != "" || sub.BodyHash != nil || sub.KeepKeyMs != 0 {
		t.Errorf("without a key: %v", sub)
	}
	for _, key := range []string{"", "a\x01", "schlüssel", strings.Repeat("k", 256)} {
		if w := s.Do("POST", "/task", one, "Idempotency-Key", key); w.Code != 400 {
			t.Errorf("key %q: got %d, want 400", key, w.Code)
		}
	}
	apitest.WantStatus(t, s.Do("POST", "/task", one, "Idempotency-Key", strings.Repeat("k", 255)), 200)
}

// TestSubmitReplayed: the answer to a repeated request has the id of the first task.
func TestSubmitReplayed(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) {
		return &fsm.Outcome{Ids: []string{"first"}, Status: fsm.Status_SUCCESS}, nil
	}
	w := s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`, "Idempotency-Key", "k")
	if a := apitest.Decode(t, w); a.ID != "first" || a.Status != "SUCCESS" {
		t.Errorf("answer: %+v", a)
	}
}

// TestRepeatInvalid: a repeated request gets the first answer, even if it is no longer valid, for
// example because its pack was removed.
func TestRepeatInvalid(t *testing.T) {
	const one = `{"type":"gone.main.f","args":{}}`
	accepted := func(*fsm.Submit) (*fsm.Outcome, error) {
		return &fsm.Outcome{Ids: []string{"first"}, Status: fsm.Status_SUCCESS}, nil
	}
	fails := func(err error) func(*fsm.Submit) (*fsm.Outcome, error) {
		return func(*fsm.Submit) (*fsm.Outcome, error) { return nil, err }
	}
	for _, tt := range []struct {
		name, path, body string
		earlier          func(*fsm.Submit) (*fsm.Outcome, error)
		status           int
		want             string
	}{
		{"a task", "/task", one, accepted, 200, `{"id":"first","type":"gone.main.f","status":"SUCCESS"}`},
		{"run", "/run/gone.main.f", `{}`, accepted, 200, `{"id":"first","status":"SUCCESS","result":7,`},
		{"a batch", "/tasks/batch", `{"tasks":[` + one + `]}`, accepted, 200, `{"ids":["first"]}`},
		{"a workflow", "/workflows", `{"name":"w","steps":[{"name":"a","type":"gone.main.f"}]}`, accepted, 200,
			`{"id":"first","status":"SUCCESS"}`},
		{"a retry", "/task/old/retry", "", accepted, 200, `{"id":"first","type":"gone.main.f","status":"SUCCESS"}`},
		{"a new key", "/task", one, nil, 404, "unknown_type"},
		{"the key of another request", "/task", one, fails(fsm.ErrKeyReused), 404, "unknown_type"},
		{"without a leader", "/task", one, fails(fsm.ErrNoLeader), 503, "no_leader"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := apitest.New()
			s.Tasks.Again = tt.earlier
			s.Tasks.OnWait = func(_ context.Context, id string) (*fsm.Task, error) {
				return &fsm.Task{CustomId: id, Args: []byte("{}"), Status: fsm.Status_SUCCESS, Result: []byte("7")}, nil
			}
			s.Tasks.Tasks = map[string]*fsm.Task{
				"old": {CustomId: "old", Type: "gone.main.f", Args: []byte("{}"), Status: fsm.Status_FAILURE},
			}
			w := s.Do("POST", tt.path, tt.body, "Idempotency-Key", "k")
			apitest.WantStatus(t, w, tt.status)
			if !strings.Contains(w.Body.String(), tt.want) || len(s.Tasks.Submits) > 0 {
				t.Errorf("got %s, want %s; submitted: %v", w.Body, tt.want, s.Tasks.Submits)
			}
			if tt.status == 200 {
				apitest.WantStatus(t, s.Do("POST", tt.path, tt.body), 404) // without the key
			}
		})
	}
}

func TestSubmitWait(t *testing.T) {
	done := &fsm.Task{CustomId: "a", Type: "test.main.none", Args: []byte("{}"), Status: fsm.Status_SUCCESS, Result: []byte("5.0")}
	running := &fsm.Task{CustomId: "a", Type: "test.main.none", Args: []byte("{}"), Status: fsm.Status_STARTED}
	for _, tt := range []struct {
		name   string
		task   *fsm.Task
		err    error
		status int
		state  string
	}{
		{"finished", done, nil, 200, "SUCCESS"},
		{"time is up", running, nil, 202, "STARTED"},
		{"cannot wait", nil, fsm.ErrNoLeader, 202, "PENDING"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := apitest.New()
			s.Tasks.OnWait = func(ctx context.Context, id string) (*fsm.Task, error) {
				if _, ok := ctx.Deadline(); !ok || id != "a" {
					t.Errorf("waits for %q, deadline %v", id, ok)
				}
				return tt.task, tt.err
			}
			w := s.Do("POST", "/task?wait=10s", `{"type":"test.main.none","args":{},"id":"a"}`)
			apitest.WantStatus(t, w, tt.status)
			if a := apitest.Decode(t, w); a.Status != tt.state || a.ID != "a" || tt.state == "SUCCESS" && string(a.Result) != "5.0" {
				t.Errorf("answer: %s", w.Body)
			}
		})
	}
}

func TestSubmitBadWait(t *testing.T) {
	s := apitest.New()
	for _, wait := range []string{"x", "-1", "11m", "601", "NaN", "1e400"} {
		apitest.WantStatus(t, s.Do("POST", "/task?wait="+wait, `{"type":"test.main.none","args":{}}`), 400)
	}
	if len(s.Tasks.Submits) > 0 {
		t.Error("a refused task was submitted")
	}
	apitest.WantStatus(t, s.Do("POST", "/task?wait=0", `{"type":"test.main.none","args":{}}`), 200)
}

// TestLatestOfUnknownType: this is the first call of a script that chooses the release "latest". The cause
// is in the message, because the faults of a batch have no detail.
func TestLatestOfUnknownType(t *testing.T) {
	w := apitest.New().Do("POST", "/task", `{"type":"s.main.f","args":{},"release":"latest"}`)
	if w.Code != 404 || !strings.Contains(apitest.Decode(t, w).Message, "only for installed packs") {
		t.Errorf("got %d %s, want the cause", w.Code, w.Body)
	}
}

package tasks_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

func TestGet(t *testing.T) {
	key := fsm.NewKey(time.Now())
	for _, tt := range []struct {
		task *fsm.Task
		want string
	}{
		{
			&fsm.Task{Key: key[:], Type: "test.main.add", Args: []byte(`{"x":1 }`), Status: fsm.Status_PENDING, CreatedMs: apitest.Created, DueMs: apitest.Created + 1},
			`{"id":"` + key.String() + `","status":"PENDING","result":{},"type":"test.main.add","args":{"x":1 },"attempt":0,` +
				`"created_at":"2030-01-02T02:04:05.678Z","due_at":"2030-01-02T02:04:05.679Z","priority":0,"tags":[]}`,
		},
		{
			&fsm.Task{CustomId: "runs", Type: "t", Args: []byte("{}"), Status: fsm.Status_STARTED, CreatedMs: apitest.Created, AssignedMs: apitest.Created + 1, Attempt: 1, NodeBoot: &fsm.NodeBoot{Node: 1}},
			`{"id":"runs","status":"STARTED","result":{},"type":"t","args":{},"attempt":1,"node":"ada",` +
				`"created_at":"2030-01-02T02:04:05.678Z","assigned_at":"2030-01-02T02:04:05.679Z","priority":0,"tags":[]}`,
		},
		{
			&fsm.Task{
				CustomId: "stopped", Type: "t", Args: []byte("{}"), Status: fsm.Status_REVOKED, CreatedMs: apitest.Created, AssignedMs: apitest.Created + 1,
				FinishedMs: apitest.Created + 2, Attempt: 1, NodeBoot: &fsm.NodeBoot{Node: 1},
			},
			`{"id":"stopped","status":"REVOKED","result":{},"type":"t","args":{},"attempt":1,"node":"ada",` +
				`"created_at":"2030-01-02T02:04:05.678Z","assigned_at":"2030-01-02T02:04:05.679Z",` +
				`"finished_at":"2030-01-02T02:04:05.680Z","priority":0,"tags":[]}`,
		},
		{
			&fsm.Task{
				CustomId: "mine", Type: "test.main.hypot", Args: []byte(`{"x":3.0,"y":4}`), Status: fsm.Status_SUCCESS, Result: []byte(`5.0`),
				Attempt: 2, NodeBoot: &fsm.NodeBoot{Node: 2}, CreatedMs: apitest.Created, AssignedMs: apitest.Created + 1, StartedMs: apitest.Created + 1000, FinishedMs: apitest.Created + 2322,
				Priority: 9, Tags: []string{"a", "é\"\n\x01"}, TimeoutMs: 1050,
				Retry:        &fsm.Retry{MaxAttempts: 3, InitialMs: 1005, Factor: 1.5, MaxMs: 300_000, Jitter: 0.2},
				PastAttempts: []*fsm.PastAttempt{{Attempt: 1, Node: 1, StartMs: apitest.Created, EndMs: apitest.Created + 322, Reason: "error", Message: "no"}},
			},
			`{"id":"mine","status":"SUCCESS","result":5.0,"type":"test.main.hypot","args":{"x":3.0,"y":4},"attempt":2,"node":"bob",` +
				`"created_at":"2030-01-02T02:04:05.678Z","started_at":"2030-01-02T02:04:06.678Z","finished_at":"2030-01-02T02:04:08.000Z",` +
				`"priority":9,"tags":["a","é\"\n\u0001"],"timeout":1.05,` +
				`"retry":{"max_attempts":3,"initial":1.005,"factor":1.5,"max":300,"jitter":0.2},` +
				`"attempts":[{"attempt":1,"node":"ada","started_at":"2030-01-02T02:04:05.678Z","ended_at":"2030-01-02T02:04:06.000Z",` +
				`"reason":"error","message":"no"}]}`,
		},
		{
			&fsm.Task{
				CustomId: "f", Type: "test.main.none", Args: []byte(`{}`), Status: fsm.Status_FAILURE, Result: []byte("1"), Attempt: 1, NodeBoot: &fsm.NodeBoot{Node: 1},
				CreatedMs: apitest.Created, FinishedMs: apitest.Created, Reason: "error",
				Error: &fsm.Failure{Type: "PanicError", Message: "bad \xff byte", Traceback: "main.go:1\n"},
			},
			`{"id":"f","status":"FAILURE","result":{},"type":"test.main.none","args":{},"attempt":1,"node":"ada",` +
				`"created_at":"2030-01-02T02:04:05.678Z","finished_at":"2030-01-02T02:04:05.678Z","priority":0,"tags":[],"reason":"error",` +
				`"error":{"type":"PanicError","message":"bad \ufffd byte","traceback":"main.go:1\n"}}`,
		},
	} {
		s := apitest.New()
		id := tt.task.ID()
		s.Tasks.Tasks[id] = tt.task
		w := s.Do("GET", "/task/"+id, "")
		apitest.WantStatus(t, w, 200)
		if got := w.Body.String(); got != tt.want+"\n" {
			t.Errorf("task %s:\n got %s\nwant %s", id, got, tt.want)
		}
		if !json.Valid(w.Body.Bytes()) {
			t.Errorf("task %s is not valid JSON", id)
		}
	}
}

// TestGetWithoutArgs: clients that poll for the status can leave out large args.
func TestGetWithoutArgs(t *testing.T) {
	s := apitest.New()
	s.Tasks.Tasks["a"] = &fsm.Task{CustomId: "a", Type: "t", Args: []byte(`{"x":1}`), Status: fsm.Status_STARTED}
	for query, want := range map[string]bool{"": true, "?omit_args=0": true, "?omit_args=1": false} {
		w := s.Do("GET", "/task/a"+query, "")
		apitest.WantStatus(t, w, 200)
		if got := strings.Contains(w.Body.String(), `"args"`); got != want {
			t.Errorf("%q: %s", query, w.Body)
		}
	}
	apitest.WantStatus(t, s.Do("GET", "/task/a?omit_args=x", ""), 400)
}

// TestPendingReason: if no node can run a task, the answers to the submission and to GET /task/:id
// say so.
func TestPendingReason(t *testing.T) {
	s := apitest.New()
	s.Cluster.Missing = func(where string, needs fsm.Amounts) string {
		switch {
		case where == "gpu=yes,zone=eu":
			return "no live node has gpu=yes and zone=eu"
		case needs.Memory > 1e9:
			return "too large"
		}
		return ""
	}
	for options, want := range map[string]string{
		`"where":{}`: "", `"where":{"zone":"eu"}`: "", `"where":{"zone":"eu","gpu":"yes"}`: "no live node has gpu=yes and zone=eu",
		`"memory":"1GB"`: "", `"memory":"2GB"`: "too large",
	} {
		body := `{"type":"test.main.none","args":{},` + options + `}`
		var warnings []string
		if want != "" {
			warnings = []string{want + ": the task waits until a node can run it"}
		}
		for _, w := range []*httptest.ResponseRecorder{s.Do("POST", "/task", body), s.Do("POST", "/tasks/batch", `{"tasks":[`+body+`,`+body+`]}`)} {
			apitest.WantStatus(t, w, 200)
			if a := apitest.Decode(t, w); !slices.Equal(a.Warnings, warnings) {
				t.Errorf("%s: got %s, want the warnings %q", options, w.Body, warnings)
			}
		}
		for _, status := range []fsm.Status{fsm.Status_PENDING, fsm.Status_SUCCESS} {
			s.Tasks.Tasks["a"] = &fsm.Task{CustomId: "a", Args: []byte("{}"), Status: status, Where: s.Tasks.Last(t).Where, Resources: s.Tasks.Last(t).Resources}
			var got struct {
				Reason string `json:"pending_reason"`
			}
			w := s.Do("GET", "/task/a", "")
			if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || got.Reason != map[bool]string{true: want}[status == fsm.Status_PENDING] {
				t.Errorf("%s, %s: got %s, %v, want %q", options, status, w.Body, err, want)
			}
		}
	}
}

func TestGetUnknown(t *testing.T) {
	s := apitest.New()
	w := s.Do("GET", "/task/no-such%20task", "")
	apitest.WantStatus(t, w, 404)
	if a := apitest.Decode(t, w); a.Code != "not_found" || !strings.Contains(a.Message, "no-such task") {
		t.Errorf("answer: %+v", a)
	}
	s.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) { return nil, fsm.ErrNotFound }
	apitest.WantStatus(t, s.Do("GET", "/task/nope?wait=1s", ""), 404)
}

func TestGetConsistency(t *testing.T) {
	s := apitest.New()
	s.Tasks.Tasks["a"] = &fsm.Task{CustomId: "a", Args: []byte("{}"), Status: fsm.Status_PENDING}
	for query, want := range map[string]rest.Consistency{"": rest.Default, "?consistency=default": rest.Default, "?consistency=stale": rest.Stale, "?consistency=linearizable": rest.Linearizable} {
		apitest.WantStatus(t, s.Do("GET", "/task/a"+query, ""), 200)
		if s.Tasks.Consistency != want {
			t.Errorf("%q: got %q, want %q", query, s.Tasks.Consistency, want)
		}
	}
	w := s.Do("GET", "/task/a?consistency=strong", "")
	apitest.WantStatus(t, w, 400)
	if a := apitest.Decode(t, w); !strings.Contains(a.Message, "linearizable") {
		t.Errorf("message %q does not say what is allowed", a.Message)
	}
}

func TestGetWait(t *testing.T) {
	s := apitest.New()
	state := fsm.Status_STARTED
	s.Tasks.OnWait = func(ctx context.Context, id string) (*fsm.Task, error) {
		if _, ok := ctx.Deadline(); !ok {
			t.Error("the context of the wait has no deadline")
		}
		return &fsm.Task{CustomId: id, Args: []byte("{}"), Status: state, Result: []byte("1")}, nil
	}
	for want, status := range map[int]fsm.Status{202: fsm.Status_RETRY, 200: fsm.Status_REVOKED} {
		state = status
		w := s.Do("GET", "/task/a?wait=2.5", "")
		apitest.WantStatus(t, w, want)
		if a := apitest.Decode(t, w); a.Status != status.String() || string(a.Result) != "{}" {
			t.Errorf("answer: %s", w.Body)
		}
	}
	apitest.WantStatus(t, s.Do("GET", "/task/a?wait=1h", ""), 400)
}

func TestGetErrors(t *testing.T) {
	s := apitest.New()
	for _, tt := range []struct {
		err    error
		status int
		code   string
	}{
		{fsm.ErrNoLeader, 503, "no_leader"},
		{fmt.Errorf("ask: %w", context.DeadlineExceeded), 503, "timeout"},
		{fsm.ErrUnknown, 503, "timeout"},
		{errors.New("bolt: /data/state.db is broken"), 500, "internal"},
	} {
		s.Tasks.OnTask = func(context.Context, string) (*fsm.Task, error) { return nil, tt.err }
		w := s.Do("GET", "/task/a", "")
		apitest.WantStatus(t, w, tt.status)
		if a := apitest.Decode(t, w); a.Code != tt.code || strings.Contains(a.Message, "bolt") {
			t.Errorf("%v: %+v", tt.err, a)
		}
		if got := w.Header().Get("Retry-After") != ""; got != (tt.status == 503) {
			t.Errorf("%v: Retry-After is %v", tt.err, got)
		}
	}
}

func TestCancel(t *testing.T) {
	for _, tt := range []struct {
		name   string
		out    *fsm.Outcome
		err    error
		status int
		state  string
		code   string
	}{
		{"pending", &fsm.Outcome{Status: fsm.Status_REVOKED}, nil, 200, "REVOKED", ""},
		{"revoked before", &fsm.Outcome{Status: fsm.Status_REVOKED}, fsm.ErrFinished, 200, "REVOKED", ""},
		{"finished", &fsm.Outcome{Status: fsm.Status_SUCCESS}, fsm.ErrFinished, 409, "SUCCESS", "finished"},
		{"finished, status unknown", nil, fsm.ErrFinished, 409, "FAILURE", "finished"},
		{"unknown", nil, fsm.ErrNotFound, 404, "", "not_found"},
		{"no leader", nil, fsm.ErrNoLeader, 503, "", "no_leader"},
		{"in doubt", nil, fsm.ErrUnknown, 503, "", "unknown"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := apitest.New()
			s.Tasks.Tasks["a"] = &fsm.Task{CustomId: "a", Status: fsm.Status_FAILURE}
			s.Tasks.OnCancel = func(_ context.Context, id string) (*fsm.Outcome, error) {
				if id != "a" {
					t.Errorf("cancels %q", id)
				}
				return tt.out, tt.err
			}
			w := s.Do("POST", "/task/a/cancel", "")
			apitest.WantStatus(t, w, tt.status)
			if a := apitest.Decode(t, w); a.Status != tt.state || a.Code != tt.code || tt.state != "" && a.ID != "a" {
				t.Errorf("answer: %s", w.Body)
			}
		})
	}
}

func TestList(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) {
		return fsm.Page{Next: "c2", Tasks: []*fsm.Task{
			{CustomId: "b", Type: "t", Args: []byte(`{"secret":1}`), Status: fsm.Status_SUCCESS, Result: []byte("2"), CreatedMs: apitest.Created},
			{CustomId: "a", Type: "t", Status: fsm.Status_FAILURE, CreatedMs: apitest.Created, Error: &fsm.Failure{Type: "E", Message: "m", Traceback: "long"}},
		}}, nil
	}
	w := s.Do("GET", "/task?id=01a2&status=failure&type=t&tag=x%26y&limit=2&cursor=c1&consistency=stale", "")
	apitest.WantStatus(t, w, 200)
	want := fsm.Filter{Prefix: "01a2", Statuses: []fsm.Status{fsm.Status_FAILURE}, Type: "t", Tag: "x&y", Limit: 2, Cursor: "c1"}
	if !reflect.DeepEqual(s.Tasks.Filter, want) || s.Tasks.Consistency != rest.Stale {
		t.Errorf("filter: got %+v %s, want %+v", s.Tasks.Filter, s.Tasks.Consistency, want)
	}
	body := `{"items":[{"id":"b","status":"SUCCESS","type":"t","attempt":0,"created_at":"2030-01-02T02:04:05.678Z","priority":0,"tags":[]},` +
		`{"id":"a","status":"FAILURE","type":"t","attempt":0,"created_at":"2030-01-02T02:04:05.678Z","priority":0,"tags":[],` +
		`"error":{"type":"E","message":"m"}}],"next_cursor":"c2"}` + "\n"
	if got := w.Body.String(); got != body {
		t.Errorf("body:\n got %s\nwant %s", got, body)
	}

	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{}, nil }
	w = s.Do("GET", "/task", "")
	if got := w.Body.String(); got != `{"items":[]}`+"\n" || !reflect.DeepEqual(s.Tasks.Filter, fsm.Filter{Limit: 50}) || s.Tasks.Consistency != rest.Default {
		t.Errorf("empty list: %s with filter %+v", got, s.Tasks.Filter)
	}
}

// TestListFields: a list includes args and results on request, even large ones that are stored
// outside the log.
func TestListFields(t *testing.T) {
	s := apitest.New()
	open := s.Blobs(map[byte]string{'a': `{"x":"large"}`, 'r': `[1,2.0]`})
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) {
		return fsm.Page{Tasks: []*fsm.Task{
			{CustomId: "c", Type: "t", ArgsBlob: named('a', `{"x":"large"}`), ResultBlob: named('r', `[1,2.0]`), Status: fsm.Status_SUCCESS, CreatedMs: apitest.Created},
			{CustomId: "b", Type: "t", Args: []byte(`{"x":1}`), Result: []byte("2"), Status: fsm.Status_SUCCESS, CreatedMs: apitest.Created},
			{CustomId: "a", Type: "t", Args: []byte(`{"x":0}`), Status: fsm.Status_FAILURE, CreatedMs: apitest.Created, Error: &fsm.Failure{Type: "E", Message: "m", Traceback: "long"}},
		}}, nil
	}
	const rest = `,"attempt":0,"created_at":"2030-01-02T02:04:05.678Z","priority":0,"tags":[]`
	for fields, want := range map[string]string{
		"args,result": `{"items":[{"id":"c","status":"SUCCESS","result":[1,2.0],"type":"t","args":{"x":"large"}` + rest + `},` +
			`{"id":"b","status":"SUCCESS","result":2,"type":"t","args":{"x":1}` + rest + `},` +
			`{"id":"a","status":"FAILURE","result":{},"type":"t","args":{"x":0}` + rest + `,"error":{"type":"E","message":"m"}}]}` + "\n",
		"result": `{"items":[{"id":"c","status":"SUCCESS","result":[1,2.0],"type":"t"` + rest + `},` +
			`{"id":"b","status":"SUCCESS","result":2,"type":"t"` + rest + `},` +
			`{"id":"a","status":"FAILURE","result":{},"type":"t"` + rest + `,"error":{"type":"E","message":"m"}}]}` + "\n",
	} {
		w := s.Do("GET", "/task?fields="+fields, "")
		apitest.WantStatus(t, w, 200)
		if got := w.Body.String(); got != want || s.Tasks.Filter.Bytes != tasks.MaxListBytes {
			t.Errorf("%s:\n got %s\nwant %s", fields, got, want)
		}
	}
	if open() != 0 {
		t.Errorf("%d blobs were not closed", open())
	}
	w := s.Do("GET", "/task?fields=preview", "")
	if got, want := w.Body.String(), `"type":"t","preview":"{\"x\":1}",`; !strings.Contains(got, want) || s.Tasks.Filter.Bytes != 0 {
		t.Errorf("got %s, want %s in it", got, want)
	}
	s.Blobs(nil)
	if w := s.Do("GET", "/task?fields=args", ""); w.Code != 503 || apitest.Decode(t, w).Code != "no_blob" {
		t.Errorf("without the blobs: got %d %s", w.Code, w.Body)
	}
}

// TestRetriedAs: a task shows the id of its retry, but not if another user's task has taken that
// id.
func TestRetriedAs(t *testing.T) {
	old := apitest.EndedAs("old", func(*fsm.Task) {})
	s := listed(apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousSubmit }), old)
	ann := s.Accounts.Add(t, "ann", nil, nil)
	old.Owner = "ann"
	retry := apitest.EndedAs(fsm.RetryID("old"), func(t *fsm.Task) { t.Owner = "ann" })
	find := func(path string) bool {
		t.Helper()
		w := s.Do("GET", path, "", "Authorization", ann)
		apitest.WantStatus(t, w, 200)
		return strings.Contains(w.Body.String(), `"retried_as":"`+retry.ID()+`"`)
	}
	for _, path := range []string{"/task/old", "/task?fields=retried_as"} {
		delete(s.Tasks.Tasks, retry.ID())
		if find(path) {
			t.Errorf("%s has a retry before there is one", path)
		}
		s.Tasks.Tasks[retry.ID()] = retry
		if !find(path) {
			t.Errorf("%s has no retry", path)
		}
		s.Tasks.Tasks[retry.ID()] = apitest.EndedAs(retry.ID(), func(t *fsm.Task) { t.Owner = "bob" })
		if find(path) {
			t.Errorf("%s has the task of another user as its retry", path)
		}
	}
	if find("/task") {
		t.Error("the list has retries without a request for them")
	}
}

func TestListRefused(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnList = func(f fsm.Filter) (fsm.Page, error) {
		if f.Cursor != "" {
			return fsm.Page{}, fsm.ErrBadCursor
		}
		return fsm.Page{}, nil
	}
	for query, says := range map[string]string{
		"limit=0": "1 to 1000", "limit=1001": "1 to 1000", "limit=x": "1 to 1000",
		"status=DONE": "SCHEDULED, PENDING, STARTED, RETRY, SUCCESS, FAILURE, REVOKED", "status=UNKNOWN": "PENDING",
		"since=yesterday": "such as 1h", "until=-1h": "such as 1h", "status=FAILURE&status=x": "PENDING",
		"consistency=x": "stale", "cursor=x": "cursor", "fields=id,args": "fields must be any of args, result, preview and retried_as",
	} {
		w := s.Do("GET", "/task?"+query, "")
		if a := apitest.Decode(t, w); w.Code != 400 || !strings.Contains(a.Message, says) {
			t.Errorf("%s: got %d %q, want 400 that says %q", query, w.Code, a.Message, says)
		}
	}
	apitest.WantStatus(t, s.Do("GET", "/task?limit=1000", ""), 200)
}

package tasks_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// TestRetry: the retry has the same args and options as the old task, a new id, and the current
// release. Its times begin anew.
func TestRetry(t *testing.T) {
	for _, status := range []fsm.Status{fsm.Status_SUCCESS, fsm.Status_FAILURE, fsm.Status_REVOKED} {
		s := apitest.New(func(o *httpapi.Options) { o.Catalog.(*apitest.FakeCatalog).Release = "0.2+new" })
		s.Tasks.Tasks["mine"] = apitest.Ended(status)
		w := s.Do("POST", "/task/mine/retry", "")
		apitest.WantStatus(t, w, 200)
		n := s.Tasks.Last(t)
		a := apitest.Decode(t, w)
		if a.ID != fsm.RetryID("mine") || a.Type != "test.main.hypot" || a.Status != "PENDING" || w.Header().Get("Location") != "/task/"+a.ID {
			t.Errorf("%s: got %+v and %v", status, a, w.Header())
		}
		want := &fsm.NewTask{Key: n.Key, CustomId: a.ID, Type: "test.main.hypot", Args: []byte(`{"x":3,"y":4.0}`), Priority: 8, TimeoutMs: 1500, Tagged: true,
			Tags: []string{"a", "b"}, Where: "zone=eu", Resources: &fsm.Resources{CpuMilli: 2000}, Retry: admit.NewRetry(4), Limit: &fsm.Limit{Key: "a", Running: 3}, Release: "0.2+new", Expires: &fsm.Moment{AfterMs: 1000}}
		if !proto.Equal(n, want) {
			t.Errorf("%s: submitted %v, want %v", status, n, want)
		}
	}
}

// TestRetryTwice: a task is retried only once, even if several users ask for it. If the retry has
// finished already, the answer says so.
func TestRetryTwice(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousSubmit })
	s.Tasks.Tasks["mine"] = apitest.Ended(fsm.Status_FAILURE)
	s.Tasks.Tasks["mine"].Owner = ""
	if a, b := apitest.Decode(t, s.Do("POST", "/task/mine/retry", "")), apitest.Decode(t, s.Do("POST", "/task/mine/retry", "")); a.ID != b.ID {
		t.Errorf("got the ids %s and %s, want one", a.ID, b.ID)
	}
	id := fsm.RetryID("mine")
	if id != "8d66f352-9aae-56b3-a536-952b6363f65c" {
		t.Errorf("the id of a retry has changed to %s: retries of older releases are not found", id)
	}
	again := apitest.Ended(fsm.Status_SUCCESS)
	again.CustomId, again.Owner = id, "ann"
	s.Tasks.Tasks[id] = again
	tokens := map[string]string{
		"ann":  s.Accounts.Add(t, "ann", []string{auth.TasksWrite}, nil),
		"bob":  s.Accounts.Add(t, "bob", []string{auth.TasksWrite}, nil),
		"root": s.Accounts.Add(t, "root", []string{auth.Admin}, nil),
	}
	for _, tt := range []struct {
		who     string // the caller
		out     *fsm.Outcome
		err     error
		status  int
		warning string
	}{
		{"ann", &fsm.Outcome{Ids: []string{id}, Status: fsm.Status_SUCCESS}, nil, 200, "the retry " + id + " is SUCCESS"},
		{"ann", &fsm.Outcome{Ids: []string{id}, Status: fsm.Status_STARTED}, nil, 200, ""},
		{"root", &fsm.Outcome{Ids: []string{id}}, fsm.ErrIDTaken, 200, "the retry " + id + " is SUCCESS"},
		{"bob", &fsm.Outcome{Ids: []string{id}}, fsm.ErrIDTaken, 409, ""},
	} {
		s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) { return tt.out, tt.err }
		w := s.Do("POST", "/task/mine/retry", "", "Authorization", tokens[tt.who])
		apitest.WantStatus(t, w, tt.status)
		if a := apitest.Decode(t, w); a.ID != id && tt.status == 200 || !strings.Contains(fmt.Sprint(a.Warnings), tt.warning) || tt.warning == "" && a.Warnings != nil {
			t.Errorf("%s: got %s", tt.who, w.Body)
		}
	}

	// If a caller chose this id for a task with other args, it is not the retry.
	again.Args = []byte(`{"x":666,"y":4.0}`)
	apitest.WantStatus(t, s.Do("POST", "/task/mine/retry", "", "Authorization", tokens["root"]), 409)
	s.Tasks.OnTask = func(_ context.Context, asked string) (*fsm.Task, error) {
		if asked == id {
			return nil, fsm.ErrNoLeader
		}
		return s.Tasks.Tasks[asked], nil
	}
	apitest.WantStatus(t, s.Do("POST", "/task/mine/retry", "", "Authorization", tokens["root"]), 503)
}

// TestRetryKey: an Idempotency-Key is tied to the task that is retried.
func TestRetryKey(t *testing.T) {
	s := apitest.New()
	s.Tasks.Tasks["mine"], s.Tasks.Tasks["other"] = apitest.Ended(fsm.Status_FAILURE), apitest.Ended(fsm.Status_FAILURE)
	for _, path := range []string{"/task/mine/retry", "/task/mine/retry?wait=0s", "/task/other/retry"} {
		apitest.WantStatus(t, s.Do("POST", path, "", "Idempotency-Key", "k"), 200)
	}
	hash := func(i int) string { return string(s.Tasks.Submits[i].BodyHash) }
	if s.Tasks.Submits[0].IdempotencyKey != "k" || hash(0) != hash(1) || hash(0) == hash(2) {
		t.Errorf("the hashes are %x, %x and %x", hash(0), hash(1), hash(2))
	}
}

func TestRetryWaits(t *testing.T) {
	s := apitest.New()
	s.Tasks.Tasks["mine"] = apitest.Ended(fsm.Status_FAILURE)
	s.Tasks.OnWait = func(_ context.Context, id string) (*fsm.Task, error) {
		if id != fsm.RetryID("mine") {
			t.Errorf("waits for %s", id)
		}
		return &fsm.Task{CustomId: id, Status: fsm.Status_SUCCESS, Result: []byte("5.0"), Args: []byte("{}")}, nil
	}
	w := s.Do("POST", "/task/mine/retry?wait=5s", "")
	apitest.WantStatus(t, w, 200)
	if a := apitest.Decode(t, w); string(a.Result) != "5.0" {
		t.Errorf("got %s", w.Body)
	}
}

// TestRetryLarge: large args are read from their blob.
func TestRetryLarge(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.MaxArgs = 100 })
	texts := map[byte]string{'a': `{"x":3,"y":4}`, 'b': `{"x":3,"y":"four"}`, 'c': "{" + strings.Repeat(" ", 100) + "}"}
	open := s.Blobs(texts)
	for first, status := range map[byte]int{'a': 200, 'b': 422, 'c': 413, 'd': 503} {
		task := apitest.Ended(fsm.Status_FAILURE)
		task.Args, task.ArgsBlob = nil, named(first, texts[first])
		s.Tasks.Tasks["mine"] = task
		before := len(s.Tasks.Submits)
		w := s.Do("POST", "/task/mine/retry", "")
		apitest.WantStatus(t, w, status)
		if status != 200 {
			if len(s.Tasks.Submits) != before {
				t.Errorf("%c: it was submitted", first)
			}
			continue
		}
		if n := s.Tasks.Last(t); string(n.Args) != texts['a'] || n.ArgsBlob != nil {
			t.Errorf("submitted %v", n)
		}
	}
	if open() != 0 {
		t.Errorf("%d blobs were not closed", open())
	}
}

// TestRetryRefused: tasks that are unfinished or unknown, or that POST /task would refuse, cannot
// be retried.
func TestRetryRefused(t *testing.T) {
	s := apitest.New()
	change := func(f func(*fsm.Task)) *fsm.Task { t := apitest.Ended(fsm.Status_FAILURE); f(t); return t }
	s.Tasks.Tasks = map[string]*fsm.Task{
		"ends":      apitest.Ended(fsm.Status_STARTED),
		"runs":      apitest.Ended(fsm.Status_STARTED),
		"gone-type": change(func(t *fsm.Task) { t.Type = "test.main.gone" }),
		"args":      change(func(t *fsm.Task) { t.Args = []byte(`{"x":1,"z":2}`) }),
		"secret":    change(func(t *fsm.Task) { t.Type, t.Args = "test.main.secret", []byte(`{"x":1}`) }),
	}
	reads := 0
	s.Tasks.OnTask = func(_ context.Context, id string) (*fsm.Task, error) {
		switch reads++; {
		case id == "ends" && s.Tasks.Consistency == rest.Linearizable: // this node was behind
			return apitest.Ended(fsm.Status_SUCCESS), nil
		case id == "away" && s.Tasks.Consistency == rest.Linearizable:
			return nil, fsm.ErrNoLeader
		case id == "away":
			return apitest.Ended(fsm.Status_STARTED), nil
		case s.Tasks.Tasks[id] == nil:
			return nil, fsm.ErrNotFound
		}
		return s.Tasks.Tasks[id], nil
	}
	for id, want := range map[string]struct {
		status int
		code   string
		text   string
	}{
		"ends":        {200, "", ""},
		"runs":        {409, "unfinished", "This task is STARTED."},
		"away":        {503, "no_leader", "no leader"},
		"none":        {404, "not_found", "There is no task"},
		"gone-type":   {404, "unknown_type", "test.main.gone"},
		"args":        {422, "invalid_task", ""},
		"secret":      {401, "token_missing", ""},
		"runs?wait=x": {400, "bad_request", "wait must be"},
	} {
		before := len(s.Tasks.Submits)
		path, query, _ := strings.Cut(id, "?")
		w := s.Do("POST", "/task/"+path+"/retry?"+query, "")
		if w.Code != want.status {
			t.Errorf("%s: got %d %s, want %d", id, w.Code, w.Body, want.status)
			continue
		}
		if a := apitest.Decode(t, w); a.Code != want.code || !strings.Contains(a.Message, want.text) {
			t.Errorf("%s: got %s", id, w.Body)
		}
		if queued := len(s.Tasks.Submits) - before; (queued == 1) != (want.status == 200) {
			t.Errorf("%s: %d tasks were queued", id, queued)
		}
	}
}

// TestRetryRights: callers can retry tasks that they may see and submit.
func TestRetryRights(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	s.Tasks.Tasks["bobs"] = apitest.Ended(fsm.Status_FAILURE)
	secret := apitest.Ended(fsm.Status_FAILURE)
	secret.Type, secret.Args = "test.main.secret", []byte(`{"x":1}`)
	s.Tasks.Tasks["secret"] = secret
	var actor string
	s.Tasks.OnSubmit = func(ctx context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		actor = fsm.ActorFrom(ctx).User
		return &fsm.Outcome{Ids: tasks.IDsOf(sub.Tasks), Status: fsm.Status_PENDING}, nil
	}
	tokens := map[string]string{
		"":      "",
		"eve":   s.Accounts.Add(t, "eve", []string{auth.TasksRead}, nil),
		"ann":   s.Accounts.Add(t, "ann", []string{auth.TasksWrite}, nil),
		"bob":   s.Accounts.Add(t, "bob", []string{auth.TasksWrite}, nil),
		"cyd":   s.Accounts.Add(t, "cyd", []string{auth.TasksRead, auth.TasksWrite}, []string{"test.*"}),
		"wrong": "Bearer nonsense",
	}
	for _, c := range []struct {
		who, id string
		status  int
	}{
		{"", "bobs", 401}, {"wrong", "bobs", 401},
		{"eve", "bobs", 403}, // may see the task, but not submit it
		{"ann", "bobs", 404}, // may submit the task, but not see it
		{"bob", "bobs", 200}, {"cyd", "bobs", 200},
		{"bob", "secret", 403}, {"cyd", "secret", 200},
	} {
		actor = ""
		w := s.Do("POST", "/task/"+c.id+"/retry", "", "Authorization", tokens[c.who])
		if w.Code != c.status {
			t.Errorf("%s by %q: got %d %s, want %d", c.id, c.who, w.Code, w.Body, c.status)
		}
		if want := map[bool]string{true: c.who}[c.status == 200]; actor != want {
			t.Errorf("%s by %q: submitted by %q, want %q", c.id, c.who, actor, want)
		}
	}
	// An invalid token is an error, even if anonymous callers may retry the task.
	s = apitest.New()
	s.Tasks.Tasks["mine"] = apitest.Ended(fsm.Status_FAILURE)
	apitest.WantStatus(t, s.Do("POST", "/task/mine/retry", "", "Authorization", "Bearer nonsense"), http.StatusUnauthorized)
}

// TestRetryBusy: large args release their memory after a failure.
func TestRetryBusy(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.MaxBody, o.MaxLargeBodies, o.MaxArgs = 1000, 1000, 1000 })
	s.Blobs(map[byte]string{'a': `{"x":3,"y":4}` + strings.Repeat(" ", 700)})
	task := apitest.Ended(fsm.Status_FAILURE)
	task.Args, task.ArgsBlob = nil, named('a', `{"x":3,"y":4}`+strings.Repeat(" ", 700))
	s.Tasks.Tasks["mine"] = task
	s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) { return nil, errors.New("fails") }
	for range 3 { // there is memory for one request at a time
		apitest.WantStatus(t, s.Do("POST", "/task/mine/retry", ""), 500)
	}
}

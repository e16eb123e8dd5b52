package tasks_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// listed makes GET /task answer with these tasks, newest first, and the next cursor c2. It returns s.
func listed(s *apitest.Setup, tasks ...*fsm.Task) *apitest.Setup {
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) {
		return fsm.Page{Tasks: slices.Clone(tasks), Next: "c2"}, nil
	}
	for _, t := range tasks {
		s.Tasks.Tasks[t.ID()] = t
	}
	return s
}

// TestRetryMany checks that all retries of a page are queued together, oldest task first, and that
// tasks that cannot be retried are skipped.
func TestRetryMany(t *testing.T) {
	const script = "script+0123456789ab"
	s := listed(apitest.New(func(o *httpapi.Options) {
		catalog := o.Catalog.(*apitest.FakeCatalog)
		catalog.Release = "0.2+new"
		catalog.Others = map[string]map[string]*taskpacks.Spec{script: {"test.main.hypot": catalog.ByKey["test.main.hypot"]}}
	}),
		apitest.EndedAs("newest", func(*fsm.Task) {}),
		apitest.EndedAs("retried", func(*fsm.Task) {}),
		apitest.EndedAs("changed", func(t *fsm.Task) { t.Args = []byte(`{"x":1}`) }),
		apitest.EndedAs("secret", func(t *fsm.Task) { t.Type, t.Args = "test.main.secret", []byte(`{"x":1}`) }),
		apitest.EndedAs("lost", func(t *fsm.Task) { t.Args, t.ArgsBlob = nil, named('b', "lost") }),
		apitest.EndedAs("large", func(t *fsm.Task) { t.Args, t.ArgsBlob = nil, named('a', `{"x":1,"y":2}`) }),
		apitest.EndedAs("file", func(t *fsm.Task) {
			digest := strings.Repeat("00", 32)
			t.Type, t.Args = "test.main.echo", []byte(`{"value":{"$file":"`+digest+`","name":"f"}}`)
			t.Files = []*fsm.File{{Blob: &fsm.Blob{Digest: make([]byte, 32), Size: 7}, Name: "f"}}
		}),
		apitest.EndedAs("script", func(t *fsm.Task) { t.Release = script }),
	)
	open := s.Blobs(map[byte]string{'a': `{"x":1,"y":2}`})
	s.Tasks.Tasks[fsm.RetryID("retried")] = apitest.Ended(fsm.Status_PENDING)

	list := s.Tasks.OnList
	s.Tasks.OnList = func(f fsm.Filter) (fsm.Page, error) {
		if f.Type != "test.*" || f.Limit != tasks.MaxLimit || f.Cursor != "c1" || s.Tasks.Consistency != rest.Linearizable {
			t.Errorf("listed %+v, %s", f, s.Tasks.Consistency)
		}
		return list(f)
	}
	w := s.Do("POST", "/tasks/retry?type=test.*&status=FAILURE&cursor=c1", "")
	apitest.WantStatus(t, w, 200)
	a := apitest.DecodeAs[wire.Retried](t, w)
	want := []string{fsm.RetryID("script"), fsm.RetryID("file"), fsm.RetryID("large"), fsm.RetryID("newest")}
	if a.Retried != 4 || a.AlreadyRetried != 1 || a.NextCursor != "c2" || !slices.Equal(a.IDs, want) || len(s.Tasks.Submits) != 1 {
		t.Fatalf("got %s after %d submits, want the retries %v", w.Body, len(s.Tasks.Submits), want)
	}
	queued := s.Tasks.Submits[0].Tasks
	if got := string(queued[2].Args); got != `{"x":1,"y":2}` {
		t.Errorf("the large args became %s", got)
	}
	if queued[0].Release != script || queued[3].Release != "0.2+new" || len(queued[1].Files) != 1 {
		t.Errorf("queued %v", queued)
	}
	var skipped []string
	for _, task := range a.Skipped {
		skipped = append(skipped, task.ID)
		if task.Message == "" {
			t.Errorf("%s has no message", task.ID)
		}
	}
	if want := []string{"lost", "secret", "changed"}; !slices.Equal(skipped, want) {
		t.Errorf("skipped %v, want %v", skipped, want)
	}
	if open() != 0 {
		t.Errorf("%d blobs were not closed", open())
	}
}

// TestRetryManyOfOther: another user can submit a task with the id that a retry would get. The answer
// must then say that the original task was not retried.
func TestRetryManyOfOther(t *testing.T) {
	s := listed(apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone }), apitest.EndedAs("a", func(t *fsm.Task) { t.Owner = "ann" }))
	s.Tasks.Tasks[fsm.RetryID("a")] = apitest.EndedAs(fsm.RetryID("a"), func(t *fsm.Task) { t.Owner = "bob" })
	w := s.Do("POST", "/tasks/retry?all=true", "", "Authorization", s.Accounts.Add(t, "ann", []string{auth.TasksWrite}, nil))
	if a := apitest.DecodeAs[wire.Retried](t, w); a.AlreadyRetried != 0 || len(a.Skipped) != 1 || a.Skipped[0].ID != "a" {
		t.Errorf("got %s, want that a was skipped", w.Body)
	}
}

// TestRetryManyAtOnce: if another request retries some of the tasks at the same time, each task is
// still retried exactly once.
func TestRetryManyAtOnce(t *testing.T) {
	s := listed(apitest.New(), apitest.EndedAs("b", func(*fsm.Task) {}), apitest.EndedAs("a", func(*fsm.Task) {}))
	s.Tasks.OnSubmit = func(_ context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		if len(sub.Tasks) == 2 {
			s.Tasks.Tasks[fsm.RetryID("b")] = apitest.Ended(fsm.Status_PENDING)
			return &fsm.Outcome{Ids: []string{fsm.RetryID("b")}}, fsm.ErrIDTaken
		}
		return &fsm.Outcome{Ids: tasks.IDsOf(sub.Tasks)}, nil
	}
	a := apitest.DecodeAs[wire.Retried](t, s.Do("POST", "/tasks/retry?all=true", ""))
	if a.AlreadyRetried != 1 || !slices.Equal(a.IDs, []string{fsm.RetryID("a")}) {
		t.Errorf("got %+v, want only a's retry", a)
	}
}

// TestChangeManyFails: temporary errors fail the whole request, so that the caller repeats it.
func TestChangeManyFails(t *testing.T) {
	running := apitest.EndedAs("a", func(t *fsm.Task) { t.Status, t.Owner = fsm.Status_STARTED, "" })
	for _, tt := range []struct {
		err    error
		status int
		code   string
	}{
		{fsm.ErrNoLeader, 503, "no_leader"}, {fsm.ErrUnknown, 503, "unknown"}, {fsm.ErrQueueFull, 429, "queue_full"},
		{fmt.Errorf("ask: %w", context.DeadlineExceeded), 503, "unknown"}, {errors.New("a bug"), 500, "internal"},
	} {
		s := listed(apitest.New(), apitest.EndedAs("a", func(*fsm.Task) {}))
		s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) { return nil, tt.err }
		s.Tasks.OnCancel = func(context.Context, string) (*fsm.Outcome, error) { return nil, tt.err }
		for _, path := range []string{"/tasks/retry?tag=a", "/tasks/cancel?tag=a"} {
			if path == "/tasks/cancel?tag=a" {
				if tt.status == 429 { // a cancellation needs no room in the queue
					continue
				}
				listed(s, running)
			}
			w := s.Do("POST", path, "")
			if a := apitest.Decode(t, w); w.Code != tt.status || a.Code != tt.code {
				t.Errorf("%s after %v: got %d %s, want %d %s", path, tt.err, w.Code, w.Body, tt.status, tt.code)
			}
		}
	}
}

// TestChangeManyFilter: a request without a filter needs all=true. Only finished tasks can be
// retried, and only unfinished ones cancelled.
func TestChangeManyFilter(t *testing.T) {
	s := listed(apitest.New())
	for path, want := range map[string][]fsm.Status{
		"retry?tag=a": tasks.Finished, "cancel?tag=a": tasks.Unfinished, "retry?all=true": tasks.Finished, "cancel?all=true&limit=5": tasks.Unfinished,
		"retry?status=revoked": {fsm.Status_REVOKED}, "cancel?status=retry&status=PENDING": {fsm.Status_RETRY, fsm.Status_PENDING},
		"retry": nil, "cancel": nil, "retry?tag=": nil, "cancel?limit=5&cursor=c1": nil, "retry?all=x": nil, "retry?all=false": nil,
		"retry?status=FAILURE&status=PENDING": nil, "cancel?status=SUCCESS": nil, "cancel?tag=a&limit=1001": nil,
	} {
		s.Tasks.Filter = fsm.Filter{}
		w := s.Do("POST", "/tasks/"+path, "")
		if ok := want != nil; (w.Code == 200) != ok || !ok && w.Code != 400 || !reflect.DeepEqual(s.Tasks.Filter.Statuses, want) {
			t.Errorf("%s: got %d %s for %v, want %v", path, w.Code, w.Body, s.Tasks.Filter.Statuses, want)
		}
	}
}

// TestCancelMany: callers without the scope tasks:write can cancel only their own tasks.
func TestCancelMany(t *testing.T) {
	runs := func(id, owner string) *fsm.Task {
		return apitest.EndedAs(id, func(t *fsm.Task) { t.Status, t.Owner = fsm.Status_STARTED, owner })
	}
	s := listed(apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone }),
		runs("anns", "ann"), runs("bobs", "bob"), runs("ended", "ann"), runs("cancelled", "ann"), runs("purged", "ann"))
	s.Tasks.OnCancel = func(ctx context.Context, id string) (*fsm.Outcome, error) {
		if fsm.ActorFrom(ctx).User == "" {
			t.Error("the audit log does not say who cancelled it")
		}
		switch id {
		case "ended":
			return &fsm.Outcome{Status: fsm.Status_SUCCESS}, fsm.ErrFinished
		case "cancelled": // an earlier try of this request may have cancelled it
			return &fsm.Outcome{Status: fsm.Status_REVOKED}, fsm.ErrFinished
		case "purged":
			return &fsm.Outcome{}, fsm.ErrNotFound
		}
		return &fsm.Outcome{Status: fsm.Status_REVOKED}, nil
	}
	for _, tt := range []struct {
		token     string
		cancelled int
		skipped   []string
	}{
		{s.Accounts.Add(t, "ann", []string{auth.TasksRead}, nil), 2, []string{"bobs", "ended", "purged"}},
		{s.Accounts.Add(t, "eve", []string{auth.TasksRead, auth.TasksWrite}, nil), 3, []string{"ended", "purged"}},
	} {
		w := s.Do("POST", "/tasks/cancel?tag=a", "", "Authorization", tt.token)
		apitest.WantStatus(t, w, 200)
		a := apitest.DecodeAs[wire.Cancelled](t, w)
		var skipped []string
		for _, task := range a.Skipped {
			skipped = append(skipped, task.ID)
		}
		if a.Cancelled != tt.cancelled || !slices.Equal(skipped, tt.skipped) || a.NextCursor != "c2" {
			t.Errorf("got %s, want %d cancelled and %v skipped", w.Body, tt.cancelled, tt.skipped)
		}
	}
}

// TestChangeManyRights: callers can retry or cancel only tasks that GET /task shows them. Callers who
// may submit without a token cannot list tasks, so they cannot change all tasks without an owner
// either.
func TestChangeManyRights(t *testing.T) {
	for mode, want := range map[access.Anonymous]int{access.AnonymousNone: 401, access.AnonymousSubmit: 401, access.AnonymousRead: 200} {
		s := listed(apitest.New(func(o *httpapi.Options) { o.Anonymous = mode }))
		ann := s.Accounts.Add(t, "ann", nil, nil)
		for _, path := range []string{"/tasks/retry", "/tasks/cancel"} {
			apitest.WantStatus(t, s.Do("POST", path+"?tag=a", ""), want)
			apitest.WantStatus(t, s.Do("POST", path+"?tag=a", "", "Authorization", "Bearer wrong"), 401)
			apitest.WantStatus(t, s.Do("POST", path+"?tag=a", "", "Authorization", ann), 200)
			if f := s.Tasks.Filter; (f.Owned && f.Owner == "ann") != (mode != access.AnonymousRead) {
				t.Errorf("%s: ann's filter is %+v", mode, f)
			}
		}
	}
	s := listed(apitest.New(), apitest.EndedAs("a", func(t *fsm.Task) { t.Status = fsm.Status_STARTED }))
	s.Accounts.Add(t, "bob", nil, nil)
	s.Tasks.Tasks["a"].OwnerEpoch = 5
	apitest.WantStatus(t, s.Do("POST", "/tasks/cancel?tag=a", "", "Authorization", "Bearer task-a"), 403)
}

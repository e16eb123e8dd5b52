package httpapi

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

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// listed makes GET /task answer with these tasks, newest first, and the next cursor c2. It returns s.
func listed(s *setup, tasks ...*fsm.Task) *setup {
	s.tasks.list = func(fsm.Filter) (fsm.Page, error) {
		return fsm.Page{Tasks: slices.Clone(tasks), Next: "c2"}, nil
	}
	for _, t := range tasks {
		s.tasks.tasks[t.ID()] = t
	}
	return s
}

func endedAs(id string, change func(*fsm.Task)) *fsm.Task {
	t := ended(fsm.Status_FAILURE)
	t.CustomId = id
	change(t)
	return t
}

func decodeAs[T any](t *testing.T, w *httptest.ResponseRecorder) (v T) {
	t.Helper()
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
		t.Fatalf("%s: %v", w.Body, err)
	}
	return v
}

// TestRetryMany checks that all retries of a page are queued together, oldest task first, and that
// tasks that cannot be retried are skipped.
func TestRetryMany(t *testing.T) {
	const script = "script+0123456789ab"
	s := listed(newSetup(func(o *Options) {
		catalog := o.Catalog.(*fakeCatalog)
		catalog.release = "0.2+new"
		catalog.others = map[string]map[string]*taskpacks.Spec{script: {"test.main.hypot": catalog.byKey["test.main.hypot"]}}
	}),
		endedAs("newest", func(*fsm.Task) {}),
		endedAs("retried", func(*fsm.Task) {}),
		endedAs("changed", func(t *fsm.Task) { t.Args = []byte(`{"x":1}`) }),
		endedAs("secret", func(t *fsm.Task) { t.Type, t.Args = "test.main.secret", []byte(`{"x":1}`) }),
		endedAs("lost", func(t *fsm.Task) { t.Args, t.ArgsBlob = nil, named('b', "lost") }),
		endedAs("large", func(t *fsm.Task) { t.Args, t.ArgsBlob = nil, named('a', `{"x":1,"y":2}`) }),
		endedAs("file", func(t *fsm.Task) {
			digest := strings.Repeat("00", 32)
			t.Type, t.Args = "test.main.echo", []byte(`{"value":{"$file":"`+digest+`","name":"f"}}`)
			t.Files = []*fsm.File{{Blob: &fsm.Blob{Digest: make([]byte, 32), Size: 7}, Name: "f"}}
		}),
		endedAs("script", func(t *fsm.Task) { t.Release = script }),
	)
	open := s.blobs(map[byte]string{'a': `{"x":1,"y":2}`})
	s.tasks.tasks[fsm.RetryID("retried")] = ended(fsm.Status_PENDING)

	list := s.tasks.list
	s.tasks.list = func(f fsm.Filter) (fsm.Page, error) {
		if f.Type != "test.*" || f.Limit != maxLimit || f.Cursor != "c1" || s.tasks.consistency != Linearizable {
			t.Errorf("listed %+v, %s", f, s.tasks.consistency)
		}
		return list(f)
	}
	w := s.do("POST", "/tasks/retry?type=test.*&status=FAILURE&cursor=c1", "")
	wantStatus(t, w, 200)
	a := decodeAs[wire.Retried](t, w)
	want := []string{fsm.RetryID("script"), fsm.RetryID("file"), fsm.RetryID("large"), fsm.RetryID("newest")}
	if a.Retried != 4 || a.AlreadyRetried != 1 || a.NextCursor != "c2" || !slices.Equal(a.IDs, want) || len(s.tasks.submits) != 1 {
		t.Fatalf("got %s after %d submits, want the retries %v", w.Body, len(s.tasks.submits), want)
	}
	queued := s.tasks.submits[0].Tasks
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
	s := listed(newSetup(func(o *Options) { o.Anonymous = AnonymousNone }), endedAs("a", func(t *fsm.Task) { t.Owner = "ann" }))
	s.tasks.tasks[fsm.RetryID("a")] = endedAs(fsm.RetryID("a"), func(t *fsm.Task) { t.Owner = "bob" })
	w := s.do("POST", "/tasks/retry?all=true", "", "Authorization", s.accounts.add(t, "ann", []string{auth.TasksWrite}, nil))
	if a := decodeAs[wire.Retried](t, w); a.AlreadyRetried != 0 || len(a.Skipped) != 1 || a.Skipped[0].ID != "a" {
		t.Errorf("got %s, want that a was skipped", w.Body)
	}
}

// TestRetryManyAtOnce: if another request retries some of the tasks at the same time, each task is
// still retried exactly once.
func TestRetryManyAtOnce(t *testing.T) {
	s := listed(newSetup(), endedAs("b", func(*fsm.Task) {}), endedAs("a", func(*fsm.Task) {}))
	s.tasks.submit = func(_ context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		if len(sub.Tasks) == 2 {
			s.tasks.tasks[fsm.RetryID("b")] = ended(fsm.Status_PENDING)
			return &fsm.Outcome{Ids: []string{fsm.RetryID("b")}}, fsm.ErrIDTaken
		}
		return &fsm.Outcome{Ids: idsOf(sub.Tasks)}, nil
	}
	a := decodeAs[wire.Retried](t, s.do("POST", "/tasks/retry?all=true", ""))
	if a.AlreadyRetried != 1 || !slices.Equal(a.IDs, []string{fsm.RetryID("a")}) {
		t.Errorf("got %+v, want only a's retry", a)
	}
}

// TestChangeManyFails: temporary errors fail the whole request, so that the caller repeats it.
func TestChangeManyFails(t *testing.T) {
	running := endedAs("a", func(t *fsm.Task) { t.Status, t.Owner = fsm.Status_STARTED, "" })
	for _, tt := range []struct {
		err    error
		status int
		code   string
	}{
		{fsm.ErrNoLeader, 503, "no_leader"}, {fsm.ErrUnknown, 503, "unknown"}, {fsm.ErrQueueFull, 429, "queue_full"},
		{fmt.Errorf("ask: %w", context.DeadlineExceeded), 503, "unknown"}, {errors.New("a bug"), 500, "internal"},
	} {
		s := listed(newSetup(), endedAs("a", func(*fsm.Task) {}))
		s.tasks.submit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) { return nil, tt.err }
		s.tasks.cancel = func(context.Context, string) (*fsm.Outcome, error) { return nil, tt.err }
		for _, path := range []string{"/tasks/retry?tag=a", "/tasks/cancel?tag=a"} {
			if path == "/tasks/cancel?tag=a" {
				if tt.status == 429 { // a cancellation needs no room in the queue
					continue
				}
				listed(s, running)
			}
			w := s.do("POST", path, "")
			if a := decode(t, w); w.Code != tt.status || a.Code != tt.code {
				t.Errorf("%s after %v: got %d %s, want %d %s", path, tt.err, w.Code, w.Body, tt.status, tt.code)
			}
		}
	}
}

// TestChangeManyFilter: a request without a filter needs all=true. Only finished tasks can be
// retried, and only unfinished ones cancelled.
func TestChangeManyFilter(t *testing.T) {
	s := listed(newSetup())
	for path, want := range map[string][]fsm.Status{
		"retry?tag=a": finished, "cancel?tag=a": unfinished, "retry?all=true": finished, "cancel?all=true&limit=5": unfinished,
		"retry?status=revoked": {fsm.Status_REVOKED}, "cancel?status=retry&status=PENDING": {fsm.Status_RETRY, fsm.Status_PENDING},
		"retry": nil, "cancel": nil, "retry?tag=": nil, "cancel?limit=5&cursor=c1": nil, "retry?all=x": nil, "retry?all=false": nil,
		"retry?status=FAILURE&status=PENDING": nil, "cancel?status=SUCCESS": nil, "cancel?tag=a&limit=1001": nil,
	} {
		s.tasks.filter = fsm.Filter{}
		w := s.do("POST", "/tasks/"+path, "")
		if ok := want != nil; (w.Code == 200) != ok || !ok && w.Code != 400 || !reflect.DeepEqual(s.tasks.filter.Statuses, want) {
			t.Errorf("%s: got %d %s for %v, want %v", path, w.Code, w.Body, s.tasks.filter.Statuses, want)
		}
	}
}

// TestCancelMany: callers without the scope tasks:write can cancel only their own tasks.
func TestCancelMany(t *testing.T) {
	runs := func(id, owner string) *fsm.Task {
		return endedAs(id, func(t *fsm.Task) { t.Status, t.Owner = fsm.Status_STARTED, owner })
	}
	s := listed(newSetup(func(o *Options) { o.Anonymous = AnonymousNone }),
		runs("anns", "ann"), runs("bobs", "bob"), runs("ended", "ann"), runs("cancelled", "ann"), runs("purged", "ann"))
	s.tasks.cancel = func(ctx context.Context, id string) (*fsm.Outcome, error) {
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
		{s.accounts.add(t, "ann", []string{auth.TasksRead}, nil), 2, []string{"bobs", "ended", "purged"}},
		{s.accounts.add(t, "eve", []string{auth.TasksRead, auth.TasksWrite}, nil), 3, []string{"ended", "purged"}},
	} {
		w := s.do("POST", "/tasks/cancel?tag=a", "", "Authorization", tt.token)
		wantStatus(t, w, 200)
		a := decodeAs[wire.Cancelled](t, w)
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
	for mode, want := range map[Anonymous]int{AnonymousNone: 401, AnonymousSubmit: 401, AnonymousRead: 200} {
		s := listed(newSetup(func(o *Options) { o.Anonymous = mode }))
		ann := s.accounts.add(t, "ann", nil, nil)
		for _, path := range []string{"/tasks/retry", "/tasks/cancel"} {
			wantStatus(t, s.do("POST", path+"?tag=a", ""), want)
			wantStatus(t, s.do("POST", path+"?tag=a", "", "Authorization", "Bearer wrong"), 401)
			wantStatus(t, s.do("POST", path+"?tag=a", "", "Authorization", ann), 200)
			if f := s.tasks.filter; (f.Owned && f.Owner == "ann") != (mode != AnonymousRead) {
				t.Errorf("%s: ann's filter is %+v", mode, f)
			}
		}
	}
	s := listed(newSetup(), endedAs("a", func(t *fsm.Task) { t.Status = fsm.Status_STARTED }))
	s.accounts.add(t, "bob", nil, nil)
	s.tasks.tasks["a"].OwnerEpoch = 5
	wantStatus(t, s.do("POST", "/tasks/cancel?tag=a", "", "Authorization", "Bearer task-a"), 403)
}

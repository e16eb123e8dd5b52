package site_test

import (
	"context"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/node/test/browser"
)

// TestRepeatUnknown: if the leader is lost while the dashboard submits a task, the dashboard repeats
// the request with the same Idempotency-Key, so that the task runs only once.
func TestRepeatUnknown(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.LoopbackOnly = true })
	var first atomic.Pointer[fsm.Submit]
	s.Tasks.OnSubmit = func(_ context.Context, again *fsm.Submit) (*fsm.Outcome, error) {
		if first.CompareAndSwap(nil, again) {
			return nil, fsm.ErrUnknown
		}
		if again.IdempotencyKey != first.Load().IdempotencyKey {
			t.Error("the second request has another Idempotency-Key")
		}
		return &fsm.Outcome{Ids: tasks.IDsOf(again.Tasks), Status: fsm.Status_PENDING}, nil
	}
	server := httptest.NewServer(s)
	defer server.Close()
	p := browser.Open(t)
	p.Goto(server.URL + "/")
	if got := p.Eval(`import("./ui/0/lib/api.js")
		.then(({ post }) => post("task", {}, { type: "test.main.none", args: {} }))
		.then(({ id }) => id ? "submitted" : "no id", (err) => err.message)`); got != "submitted" {
		t.Errorf("submitting a task: %s", got)
	}
}

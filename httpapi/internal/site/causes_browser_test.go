package site_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
)

// TestRetryCause: the dashboard groups failed tasks by cause. The retry button of a group retries only
// that group, and only tasks that match the page's filters.
func TestRetryCause(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.LoopbackOnly = true })
	token := strings.TrimPrefix(s.Accounts.Add(t, "ann", []string{auth.TasksRead, auth.TasksWrite}, nil), "Bearer ")
	failed := apitest.EndedAs("a", func(t *fsm.Task) { t.Type, t.Args, t.Release = "test.main.none", []byte(`{}`), "" })
	var retried atomic.Pointer[fsm.Filter]
	s.Tasks.OnList = func(f fsm.Filter) (fsm.Page, error) {
		if f.Preview == 0 { // the page refreshes its own list at any time, with previews
			retried.Store(&f)
		}
		return fsm.Page{Tasks: []*fsm.Task{failed}}, nil
	}
	s.Tasks.OnCount = func(f fsm.Filter) (counts fsm.StatusCounts, err error) {
		if counts.Tasks[fsm.Status_FAILURE] = 1215; f.Cause == "3f2a9c81d4e7" {
			counts.Tasks[fsm.Status_FAILURE] = 1203
		}
		return counts, nil
	}
	now := time.Now().UnixMilli()
	s.Tasks.StoredFailures = fsm.Failures{Groups: []fsm.FailureGroup{
		{Cause: "3f2a9c81d4e7", Type: "shop.main.pay", Error: "Refused", Message: "order … was refused by '…'", Count: 1203, LastMs: now, Newest: "a"},
		{Cause: "000000000001", Type: "shop.main.load", Error: "Timeout", Message: "the attempt took longer than its timeout of …", Count: 12, LastMs: now - 3_600_000},
	}}

	p, server := openWithToken(t, s, token)
	p.Goto(server.URL + "/?signed-in#tasks?status=FAILURE&type=shop.*")
	p.Until(`document.querySelector(".causes")?.innerText.includes("order … was refused")`)
	p.ClickNamed("button", "Retry all 1203 tasks with this cause")
	p.Until(`document.querySelector("dialog").innerText.includes("the same cause")`)
	p.ClickNamed("button", "Retry 1,203 tasks")
	p.Until(`document.querySelector("dialog [role=status]")?.textContent.includes("1 of 1,203")`)
	if f := retried.Load(); f == nil || f.Cause != "3f2a9c81d4e7" || f.Type != "shop.*" || f.Statuses[0] != fsm.Status_FAILURE {
		t.Errorf("retried %+v", f)
	}
	p.ClickNamed("button", "Close")
	p.ClickNamed("link", "Refused: order … was refused by '…'")
	p.Until(`!document.querySelector(".causes") && document.body.innerText.includes("Only tasks that failed for the same cause")`)
	p.CheckConsoleAndRequests()
}

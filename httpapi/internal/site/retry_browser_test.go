package site_test

import (
	"net/http/httptest"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/node/test/browser"
)

// TestRetryNewestCode: "Retry all" runs the newest version of a script, which may have a fix, unless
// the user chooses to run the same code again.
func TestRetryNewestCode(t *testing.T) {
	s := apitest.ReleaseSetup(func(o *httpapi.Options) { o.LoopbackOnly = true })
	old := apitest.Ended(fsm.Status_FAILURE)
	old.Type, old.Args, old.Release = "test.main.none", []byte(`{}`), "script+old"
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{Tasks: []*fsm.Task{old}}, nil }
	s.Tasks.OnCount = func(f fsm.Filter) (fsm.StatusCounts, error) {
		var counts fsm.StatusCounts
		if f.Retried == nil {
			counts.Tasks[fsm.Status_FAILURE] = 1
		}
		return counts, nil
	}
	server := httptest.NewServer(s)
	defer server.Close()
	p := browser.Open(t)
	for choice, want := range map[string]string{"": "script+new", "Run the same code again": "script+old"} {
		p.Goto(server.URL + "/#tasks?status=FAILURE")
		p.ClickNamed("button", "Retry all")
		if choice != "" {
			p.ClickNamed("radio", choice)
		}
		p.ClickNamed("button", "Retry 1 task")
		p.Until(`document.querySelector("dialog [role=status]")?.textContent.includes("1 of 1")`)
		if got := s.Tasks.Last(t).Release; got != want {
			t.Errorf("%q: runs on %s, want %s", choice, got, want)
		}
		p.ClickNamed("button", "Close")
	}
}

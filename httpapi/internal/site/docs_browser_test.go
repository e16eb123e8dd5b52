package site_test

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/node/test/browser"
)

// TestDocsInBrowser: a real browser shows every operation without errors, and sends requests only
// to the node. After the user enters a token, the page shows the task types, and can run a task.
func TestDocsInBrowser(t *testing.T) {
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.LoopbackOnly = access.AnonymousNone, true })
	token := s.Accounts.Add(t, "ann", nil, []string{"test.main.secret"})
	server := httptest.NewServer(http.StripPrefix("/tools/pytasks", s)) // as behind a proxy
	defer server.Close()
	p := browser.Open(t)
	p.Goto(server.URL + "/tools/pytasks/docs")
	if got, want := p.Until(`document.querySelectorAll(".opblock").length`), len(apitest.New().Routes()); got != strconv.Itoa(want) {
		t.Errorf("the page shows %s operations, want %d", got, want)
	}
	text := p.Eval(`document.querySelector(".info").innerText`)
	if !strings.Contains(text, "pytasks API") || !strings.Contains(text, "curl") || !strings.Contains(text, "1.2.3") {
		t.Errorf("the page starts with %s", text)
	}

	p.Click(".btn.authorize")
	p.Fill(`input[aria-label='auth-bearer-value']`, strings.TrimPrefix(token, "Bearer "))
	p.Click(".auth-btn-wrapper .authorize")
	p.Until(`document.querySelector("[id$=run_test_main_secret]")`)
	p.Click(".btn-done")
	p.Click("[id$=run_test_main_secret] .opblock-summary-control")
	p.Click("[id$=run_test_main_secret] .try-out__btn")
	p.Fill("[id$=run_test_main_secret] textarea.body-param__text", `{"x": 12345678901234567890}`)
	p.Click("[id$=run_test_main_secret] .execute")
	status := p.Until(`document.querySelector("[id$=run_test_main_secret] .live-responses-table tbody .response-col_status").innerText`)
	if !strings.HasPrefix(status, "200") {
		t.Errorf("running a task from the page: got the status %s", status)
	}
	s.Tasks.Mu.Lock()
	defer s.Tasks.Mu.Unlock()
	if len(s.Tasks.Submits) != 1 {
		t.Fatalf("%d tasks were queued", len(s.Tasks.Submits))
	}
	if n := s.Tasks.Submits[0].Tasks[0]; n.Type != "test.main.secret" || strings.ReplaceAll(string(n.Args), " ", "") != `{"x":12345678901234567890}` {
		t.Errorf("queued %s %s", n.Type, n.Args)
	}
	p.CheckConsoleAndRequests()
}

package site_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
)

// TestWhoChangedWhat checks that the dashboard shows old changes even after thousands of submitted
// tasks, and lists those tasks only on request.
func TestWhoChangedWhat(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.LoopbackOnly = true })
	token := strings.TrimPrefix(s.Accounts.Add(t, "eve", []string{auth.AuditRead}, nil), "Bearer ")
	record := func(a *fsm.Audit) {
		a.User = "ann"
		index := uint64(len(s.Accounts.Records) + 1)
		s.Accounts.Records = append(s.Accounts.Records, fsm.AuditRecord{Index: index, TimeMs: time.Now().UnixMilli(), Audit: a})
		s.Cluster.StoredStatus.AppliedIndex = index
	}
	for i := range 60 {
		record(&fsm.Audit{Action: 15, Target: fmt.Sprintf("user%d.", i), Detail: "created: tasks:read"})
	}
	for range 2000 {
		record(&fsm.Audit{Action: 1, Count: 1})
	}

	p, server := openWithToken(t, s, token)
	p.Goto(server.URL + "/?signed-in#access")
	sees := func(text string) {
		t.Helper()
		p.Until(fmt.Sprintf("document.body.innerText.includes(%q)", text))
	}
	sees("Added the user user59.\nPermissions: tasks:read")
	p.ClickNamed("button", "Show more")
	sees("Added the user user0.")
	p.ClickNamed("checkbox", "Also show submitted tasks")
	sees("Submitted 1,000 tasks")
	p.ClickNamed("checkbox", "Also show submitted tasks")
	sees("Added the user user59.")
}

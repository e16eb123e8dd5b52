package tasks_test

import (
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/test/apitest"
)

func TestFailures(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	ann := s.Accounts.Add(t, "ann", nil, nil)
	reader := s.Accounts.Add(t, "reader", []string{auth.TasksRead}, nil)
	s.Tasks.StoredFailures = fsm.Failures{Groups: []fsm.FailureGroup{
		{Cause: "3f2a9c81d4e7", Type: "shop.main.pay", Error: "Refused", Message: "order … was refused", Count: 1203, FirstMs: apitest.Created, LastMs: apitest.Created + 1000, Newest: "b"},
		{Cause: "000000000001", Count: 1},
	}}
	w := s.Do("GET", "/tasks/failures?type=shop.*&retried=false&limit=1", "", "Authorization", reader)
	apitest.WantStatus(t, w, 200)
	want := `{"failures":[{"cause":"3f2a9c81d4e7","type":"shop.main.pay","error":{"type":"Refused","message":"order … was refused"},"count":1203,` +
		`"first_at":"2030-01-02T02:04:05.678Z","last_at":"2030-01-02T02:04:06.678Z","task":"b"}],"more":true}`
	if got := strings.TrimSpace(w.Body.String()); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if f := s.Tasks.Filter; f.Type != "shop.*" || f.Retried == nil || *f.Retried || f.Owned {
		t.Errorf("the filter is %+v", f)
	}
	apitest.WantStatus(t, s.Do("GET", "/tasks/failures", "", "Authorization", ann), 200)
	if f := s.Tasks.Filter; f.Owner != "ann" || !f.Owned {
		t.Errorf("ann sees %+v, want only her own tasks", f)
	}
	apitest.WantStatus(t, s.Do("GET", "/tasks/failures?status=REVOKED", "", "Authorization", ann), 400)
	apitest.WantStatus(t, s.Do("GET", "/tasks/failures", ""), 401)

	s = listed(apitest.New())
	apitest.WantStatus(t, s.Do("POST", "/tasks/retry?cause=3f2a9c81d4e7", ""), 200)
	if s.Tasks.Filter.Cause != "3f2a9c81d4e7" {
		t.Errorf("retries %+v", s.Tasks.Filter)
	}
}

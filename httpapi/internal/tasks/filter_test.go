package tasks_test

import (
	"reflect"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// TestFilter: GET /task and GET /tasks/count accept the same filters.
func TestFilter(t *testing.T) {
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	s := apitest.New(func(o *httpapi.Options) { o.Now = func() time.Time { return now } })
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{}, nil }
	s.Tasks.OnCount = func(fsm.Filter) (fsm.StatusCounts, error) { return fsm.StatusCounts{}, nil }
	for query, want := range map[string]fsm.Filter{
		"":                              {},
		"status=FAILURE&status=revoked": {Statuses: []fsm.Status{fsm.Status_FAILURE, fsm.Status_REVOKED}},
		"type=sim.*":                    {Type: "sim.*"},
		"owner=ann":                     {Owned: true, Owner: "ann"},
		"node=ada&error=no+such+file":   {Node: "ada", Error: "no such file"},
		"since=1h&until=90":             {SinceMs: now.UnixMilli() - 3_600_000, UntilMs: now.UnixMilli() - 90_000},
		"since=2030-01-02T00:00:00.5%2B01:00": {
			SinceMs: time.Date(2030, 1, 1, 23, 0, 0, 500e6, time.UTC).UnixMilli(),
		},
		"until=1960-01-01T00:00:00Z": {UntilMs: 1},
		"retried=false":              {Retried: new(bool)},
	} {
		for path, limit := range map[string]int{"/task?": tasks.DefaultLimit, "/tasks/count?": 0} {
			want.Limit = limit
			apitest.WantStatus(t, s.Do("GET", path+query, ""), 200)
			if !reflect.DeepEqual(s.Tasks.Filter, want) {
				t.Errorf("%s%s: got %+v, want %+v", path, query, s.Tasks.Filter, want)
			}
		}
	}
}

func TestCount(t *testing.T) {
	now := time.UnixMilli(apitest.Created)
	s := apitest.New(func(o *httpapi.Options) { o.Now = func() time.Time { return now } })
	cursor := `,"cursor":"` + fsm.CursorAt(now) + `"}` + "\n"
	var counts fsm.StatusCounts
	s.Tasks.OnCount = func(fsm.Filter) (fsm.StatusCounts, error) { return counts, nil }
	if got, want := s.Do("GET", "/tasks/count", "").Body.String(), `{"total":0,"tasks":{}`+cursor; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	counts.Tasks[fsm.Status_FAILURE], counts.Tasks[fsm.Status_REVOKED], counts.More = 1200, 34, true
	want := `{"total":1234,"tasks":{"FAILURE":1200,"REVOKED":34},"more":true` + cursor
	if got := s.Do("GET", "/tasks/count?type=x", "").Body.String(); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	apitest.WantStatus(t, s.Do("GET", "/tasks/count?limit=2", ""), 400)
	s.Tasks.OnCount = func(fsm.Filter) (fsm.StatusCounts, error) { return counts, fsm.ErrNoLeader }
	apitest.WantStatus(t, s.Do("GET", "/tasks/count", ""), 503)
}

// TestOtherOwners: without the scope tasks:read, callers find only their own tasks.
func TestOtherOwners(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{}, nil }
	s.Tasks.OnCount = func(fsm.Filter) (fsm.StatusCounts, error) { return fsm.StatusCounts{}, nil }
	ann, eve := s.Accounts.Add(t, "ann", nil, nil), s.Accounts.Add(t, "eve", []string{auth.TasksRead}, nil)
	for _, tt := range []struct {
		token, query string
		status       int
		owner        string
	}{
		{ann, "", 200, "ann"}, {ann, "?owner=ann", 200, "ann"}, {ann, "?owner=bob", 403, ""},
		{eve, "", 200, ""}, {eve, "?owner=bob", 200, "bob"},
	} {
		for _, path := range []string{"/task", "/tasks/count"} {
			s.Tasks.Filter = fsm.Filter{}
			apitest.WantStatus(t, s.Do("GET", path+tt.query, "", "Authorization", tt.token), tt.status)
			if f := s.Tasks.Filter; f.Owner != tt.owner || f.Owned != (tt.owner != "") {
				t.Errorf("%s%s: got the filter %+v, want the owner %q", path, tt.query, f, tt.owner)
			}
		}
	}
}

func TestParsePast(t *testing.T) {
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	for _, text := range []string{"1d", "P1D", "2030-01-01 04:04:05+01:00", "2030-01-01T04:04:05 01:00"} {
		if got, ok := rest.ParsePast(text, now); !ok || now.Sub(got) != 24*time.Hour {
			t.Errorf("%q: got %v, %v, want a day ago", text, got, ok)
		}
	}
}

package tasks_test

import (
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
)

// TestTypeLimits checks the requests for the limits of task types.
func TestTypeLimits(t *testing.T) {
	limits := &apitest.FakeLimits{}
	s := apitest.New(func(o *httpapi.Options) { o.Limits = limits })
	ann := s.Accounts.Add(t, "ann", []string{auth.NodesWrite, auth.TasksRead}, nil)
	bob := s.Accounts.Add(t, "bob", []string{auth.TasksWrite, auth.TasksRead}, nil)
	for _, tt := range []struct {
		method, path, body, token string
		err                       error
		status                    int
		answer, last              string // part of the answer, and the change that the request caused
	}{
		{"GET", "/limits", "", bob, nil, 200, `{"limits":[{"type":"shop.*","running":5,"rate":"10/30s","paused":false,"started":2,"pending":7,` +
			`"changed_at":"1970-01-01T00:00:01Z","changed_by":"ann"},{"type":"test.main.add","paused":true,"started":0,`, ""},
		{"PUT", "/limits/shop.main.pay", `{"running":5}`, bob, nil, 403, "nodes:write", ""},
		{"PUT", "/limits/shop.main.pay", `{"running":5}`, ann, nil, 200, "changed", `ann sets type:"shop.main.pay" running:5 keep_rate:true keep_paused:true`},
		{"PUT", "/limits/shop.*", `{"rate":"100/s","running":null}`, ann, nil, 200, "changed", `ann sets type:"shop.*" rate:{tasks:100 per_ms:1000} keep_paused:true`},
		{"PUT", "/limits/*", `{"paused":true}`, ann, nil, 200, "changed", `ann sets type:"*" paused:true keep_running:true keep_rate:true`},
		{"PUT", "/limits/a.b", `{"paused":false}`, ann, nil, 200, "changed", `ann sets type:"a.b" keep_running:true keep_rate:true`},
		{"PUT", "/limits/a.b", `{}`, ann, nil, 422, "changes nothing", ""},
		{"PUT", "/limits/a.b", `{"running":0}`, ann, nil, 422, "running must be a whole number from 1", ""},
		{"PUT", "/limits/a.b", `{"rate":"often"}`, ann, nil, 422, "10/m", ""},
		{"PUT", "/limits/a.b", `{"paused":"maybe"}`, ann, nil, 422, "true or false", ""},
		{"PUT", "/limits/a.b", `{"runing":5}`, ann, nil, 400, "running", ""},
		{"PUT", "/limits/a*", `{"running":5}`, ann, nil, 422, "a* is not a task type", ""},
		{"PUT", "/limits/a.b", `{"running":5}`, ann, fsm.ErrInvalid, 422, "already 1000 limits", `ann sets type:"a.b" running:5 keep_rate:true keep_paused:true`},
		{"PUT", "/limits/a.b", `{"running":5}`, ann, fsm.ErrUpgradeNeeded, 409, "upgrade", `ann sets type:"a.b" running:5 keep_rate:true keep_paused:true`},
		{"DELETE", "/limits/a.b", "", bob, nil, 403, "nodes:write", ""},
		{"DELETE", "/limits/a.b", "", ann, nil, 200, "removed", "ann removes a.b"},
		{"DELETE", "/limits/a.b", "", ann, fsm.ErrNotFound, 404, "no limit for a.b", "ann removes a.b"},
	} {
		limits.Last, limits.Err = "", tt.err
		w := s.Do(tt.method, tt.path, tt.body, "Authorization", tt.token)
		last := strings.ReplaceAll(limits.Last, "  ", " ") // protobuf varies the spaces
		if w.Code != tt.status || !strings.Contains(w.Body.String(), tt.answer) || last != tt.last {
			t.Errorf("%s %s %s: %d %s and %q was done, want %d with %q and %q",
				tt.method, tt.path, tt.body, w.Code, w.Body, last, tt.status, tt.answer, tt.last)
		}
	}
}

// TestDifferentLimits: the answer to a submission warns if tasks with the same limit key have different limits.
func TestDifferentLimits(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) {
		o.Limits = &apitest.FakeLimits{Keys: map[string]*fsm.Limit{"old": {Key: "old", Running: 3}}}
	})
	task := func(limit string) string { return `{"type":"test.main.none","args":{},"limit":` + limit + `}` }
	for _, tt := range []struct{ tasks, want string }{
		{task(`{"key":"old","running":3}`), ""},
		{task(`{"key":"old","running":4}`), `tasks with the limit key old have different limits, such as {"key":"old","running":3} and {"key":"old","running":4}; each task keeps to its own`},
		{task(`{"key":"new","running":3}`) + "," + task(`{"key":"new","running":3}`), ""},
		{task(`{"key":"new","running":3}`) + "," + task(`{"key":"new","rate":"1/s"}`), `tasks with the limit key new have different limits, such as {"key":"new","running":3} and {"key":"new","rate":"1/s"}; each task keeps to its own`},
	} {
		w := s.Do("POST", "/tasks/batch", `{"tasks":[`+tt.tasks+`]}`)
		apitest.WantStatus(t, w, 200)
		var want []string
		if tt.want != "" {
			want = []string{tt.want}
		}
		if a := apitest.Decode(t, w); !slices.Equal(a.Warnings, want) {
			t.Errorf("%s: got the warnings %q, want %q", tt.tasks, a.Warnings, want)
		}
	}
}

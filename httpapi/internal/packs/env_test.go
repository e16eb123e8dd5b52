package packs_test

import (
	"fmt"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
)

// TestEnv checks the requests for environment variables. No answer contains a value.
func TestEnv(t *testing.T) {
	env := &apitest.FakeEnv{}
	s := apitest.New(func(o *httpapi.Options) { o.Env = env })
	ann := s.Accounts.Add(t, "ann", []string{auth.PacksWrite}, nil)
	bob := s.Accounts.Add(t, "bob", []string{auth.TasksWrite, auth.TasksRead}, nil)
	large := strings.Repeat("hunter22", fsm.MaxEnvValue/8)
	set := func(name, pack, value string) string {
		return fmt.Sprintf(`{"name":%q,"pack":%q,"value":%q}`, name, pack, value)
	}
	for _, tt := range []struct {
		method, path, body, token string
		err                       error
		status                    int
		answer, last              string // the answer contains the first, and the second was done
	}{
		{"GET", "/env", "", ann, nil, 200, `[{"name":"KEY","pack":"stats","changed_at":"1970-01-01T00:00:01Z","changed_by":"ann"}]`, ""},
		{"GET", "/env", "", bob, nil, 403, "packs:write", ""},
		{"POST", "/env", set("KEY", "stats", "hunter22"), bob, nil, 403, "packs:write", ""},
		{"POST", "/env", set("KEY", "stats", "hunter22"), ann, nil, 200, "changed", "ann sets KEY for stats to hunter22"},
		{"POST", "/env", set("KEY", "*", large), ann, nil, 200, "changed", "ann sets KEY for * to " + large},
		{"POST", "/env", set("KEY", "stats", large+"x"), ann, nil, 422, "the limit is 32768", ""},
		{"POST", "/env", set("KEY", "stats", ""), ann, nil, 422, "empty", ""},
		{"POST", "/env", `{"name":"KEY","pack":"stats","value":"hunter22\u0000"}`, ann, nil, 422, "zero byte", ""},
		{"POST", "/env", set("PATH", "stats", "hunter22"), ann, nil, 422, "PATH is reserved", ""},
		{"POST", "/env", set("A-B", "stats", "hunter22"), ann, nil, 422, "such as A_B", ""},
		{"POST", "/env", set("KEY", "sta/ts", "hunter22"), ann, nil, 422, "pack", ""},
		{"POST", "/env", set("KEY", "stats", "hunter22"), ann, fsm.ErrInvalid, 422, "already 1000 variables", "ann sets KEY for stats to hunter22"},
		{"POST", "/env", set("KEY", "stats", "hunter22"), ann, fsm.ErrUpgradeNeeded, 409, "upgrade", "ann sets KEY for stats to hunter22"},
		{"DELETE", "/env/KEY", "", ann, nil, 200, "removed", `ann removes KEY for ""`},
		{"DELETE", "/env/KEY?pack=stats", "", ann, nil, 200, "removed", `ann removes KEY for "stats"`},
		{"DELETE", "/env/KEY?pack=stats", "", ann, fsm.ErrNotFound, 404, "no variable KEY for the pack stats", `ann removes KEY for "stats"`},
		{"DELETE", "/env/KEY", "", bob, nil, 403, "packs:write", ""},
	} {
		env.Last, env.Err = "", tt.err
		w := s.Do(tt.method, tt.path, tt.body, "Authorization", tt.token)
		if w.Code != tt.status || !strings.Contains(w.Body.String(), tt.answer) || strings.Contains(w.Body.String(), "hunter22") || env.Last != tt.last {
			t.Errorf("%s %s %.60s: %d %s and %.60q was done, want %d with %q and %.60q",
				tt.method, tt.path, tt.body, w.Code, w.Body, env.Last, tt.status, tt.answer, tt.last)
		}
	}
}

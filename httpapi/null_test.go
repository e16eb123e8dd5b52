package httpapi

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"pytasks/httpapi/auth"
)

// lenientSetup is newSetup for requests that the API accepts although the OpenAPI document does not have them.
func lenientSetup(change ...func(*Options)) *setup {
	s := newSetup(change...)
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Host = "192.0.2.1:8080"
		s.raw.ServeHTTP(w, r)
	})
	return s
}

// TestNullInTasks checks that null is the same as leaving a field out, in a task and next to a batch.
func TestNullInTasks(t *testing.T) {
	const task = `"type":"test.main.add","args":{"x":1,"y":2}`
	for _, field := range taskFields {
		null := `,"` + field + `":null}`
		wantStatus(t, lenientSetup().do("POST", "/tasks/batch", `{"tasks":[{`+task+`}]`+null), 200)
		if field != "type" && field != "args" {
			wantStatus(t, lenientSetup().do("POST", "/task", `{`+task+null), 200)
		}
	}
}

// TestNullInSchedule checks that a schedule stores a task or a workflow, and nothing for a null beside it.
func TestNullInSchedule(t *testing.T) {
	const task = `{"type":"test.main.none"}`
	const flow = `{"name":"w","steps":[{"name":"a","type":"test.main.none"}]}`
	for _, tt := range []struct{ task, workflow, want string }{
		{task, "null", task}, {"null", flow, flow}, {"null", "null", ""}, {task, "7", ""}, {"[]", flow, ""},
	} {
		schedules := newFakeSchedules()
		s := lenientSetup(func(o *Options) { o.Schedules = schedules })
		w := s.do("POST", "/schedules",
			`{"name":"new","cron":"@daily","at":null,"timezone":null,"task":`+tt.task+`,"workflow":`+tt.workflow+`}`)
		plan := schedules.byName["new"].GetPlan()
		if got := string(plan.GetTask()) + string(plan.GetWorkflow()); got != tt.want ||
			tt.want == "" && !strings.Contains(w.Body.String(), "or workflow instead") {
			t.Errorf("task %s, workflow %s: stored %q, want %q; the answer is %s", tt.task, tt.workflow, got, tt.want, w.Body)
		}
	}
}

// TestNullKeepsRights checks that null does not take a user's tasks away.
func TestNullKeepsRights(t *testing.T) {
	s := lenientSetup()
	admin := s.accounts.add(t, "admin", []string{auth.Admin}, nil)
	s.accounts.add(t, "ann", nil, []string{"test.*"})
	wantStatus(t, s.do("POST", "/users", `{"name":"ann","scopes":[],"allowed_tasks":null}`, "Authorization", admin), 200)
	if got := s.accounts.users["ann"].AllowedTasks; !slices.Equal(got, []string{"test.*"}) {
		t.Errorf("ann may run %v, want test.*", got)
	}
}

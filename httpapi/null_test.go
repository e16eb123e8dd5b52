package httpapi_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/test/apitest"
)

// lenientSetup is New for requests that the API accepts although the OpenAPI document does not have them.
func lenientSetup(change ...func(*httpapi.Options)) *apitest.Setup {
	s := apitest.New(change...)
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Host = "192.0.2.1:8080"
		s.Raw.ServeHTTP(w, r)
	})
	return s
}

// TestNullInTasks checks that null is the same as leaving a field out, in a task and next to a batch.
func TestNullInTasks(t *testing.T) {
	const task = `"type":"test.main.add","args":{"x":1,"y":2}`
	for _, field := range admit.TaskFields {
		null := `,"` + field + `":null}`
		apitest.WantStatus(t, lenientSetup().Do("POST", "/tasks/batch", `{"tasks":[{`+task+`}]`+null), 200)
		if field != "type" && field != "args" {
			apitest.WantStatus(t, lenientSetup().Do("POST", "/task", `{`+task+null), 200)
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
		schedules := apitest.NewFakeSchedules()
		s := lenientSetup(func(o *httpapi.Options) { o.Schedules = schedules })
		w := s.Do("POST", "/schedules",
			`{"name":"new","cron":"@daily","at":null,"timezone":null,"task":`+tt.task+`,"workflow":`+tt.workflow+`}`)
		plan := schedules.ByName["new"].GetPlan()
		if got := string(plan.GetTask()) + string(plan.GetWorkflow()); got != tt.want ||
			tt.want == "" && !strings.Contains(w.Body.String(), "or workflow instead") {
			t.Errorf("task %s, workflow %s: stored %q, want %q; the answer is %s", tt.task, tt.workflow, got, tt.want, w.Body)
		}
	}
}

// TestNullKeepsRights checks that null does not take a user's tasks away.
func TestNullKeepsRights(t *testing.T) {
	s := lenientSetup()
	admin := s.Accounts.Add(t, "admin", []string{auth.Admin}, nil)
	s.Accounts.Add(t, "ann", nil, []string{"test.*"})
	apitest.WantStatus(t, s.Do("POST", "/users", `{"name":"ann","scopes":[],"allowed_tasks":null}`, "Authorization", admin), 200)
	if got := s.Accounts.ByName["ann"].AllowedTasks; !slices.Equal(got, []string{"test.*"}) {
		t.Errorf("ann may run %v, want test.*", got)
	}
}

package admit_test

import (
	"context"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/test/apitest"
)

// TestSubmitUnknownFields: if an unknown field was probably meant to be an option, the task is
// refused, and the error has the right name. Other unknown fields are ignored, as in the Python
// implementation, and named in the answer.
func TestSubmitUnknownFields(t *testing.T) {
	s := apitest.New()
	done := &fsm.Task{CustomId: "a", Type: "test.main.none", Args: []byte("{}"), Status: fsm.Status_SUCCESS, Result: []byte("1")}
	s.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) { return done, nil }
	const task = `"type":"test.main.none","args":{}`
	for _, tt := range []struct {
		more     string
		meant    string // the name in the error; empty if the task is queued
		warnings string // the fields with a warning
	}{
		{`,"prioritty":9`, "priority", ""},
		{`,"Timeout":9`, "timeout", ""},
		{`,"max_attempts":3`, `"retry": {"max_attempts": 3}`, ""},
		{`,"maxAttempts":3`, `"retry": {"max_attempts": 3}`, ""},
		{`,"max_retries":4`, `"retry": {"max_attempts": 5}`, ""}, // the first attempt is not a retry
		{`,"retries":null`, `"retry": {"max_attempts": null}`, ""},
		{`,"jitter":0`, `"retry": {"jitter": 0}`, ""},
		{`,"wait":"5s"`, "the query parameter wait", ""},
		{`,"idempotency_key":"k"`, "the header Idempotency-Key", ""},
		{`,"countdown":3600`, "delay", ""},
		{`,"num_cpus":2`, "cpu", ""},
		{`,"gpus":2`, "gpu", ""},
		{`,"countdown":3600,"delay":1`, "delay", ""},
		{`,"task_id":"a"`, "id", ""},
		{`,"soft_time_limit":60`, "timeout", ""},
		{`,"kwargs":{"x":1}`, "args", ""},
		{`,"prioritty":9,"priority":1`, "", "prioritty"},
		{`,"meta":{"a":1}`, "", "meta"},
		{`,"extra":1,"data":2,"extra":3,"` + strings.Repeat("x", 100) + `":4`, "", "extra data " + strings.Repeat("x", 80) + "..."},
		{`,"a":1,"b":1,"c":1,"d":1,"e":1,"f":1,"g":1,"h":1,"prioritty":1`, "", "a b c d e f g h"}, // only eight fields are checked
	} {
		w := s.Do("POST", "/task", "{"+task+tt.more+"}")
		waited := s.Do("POST", "/task?wait=1s", "{"+task+tt.more+"}")
		batch := s.Do("POST", "/tasks/batch", "{\"tasks\":[{"+task+"},{"+task+tt.more+"}]}")
		if tt.meant == "" {
			var want []string
			for name := range strings.FieldsSeq(tt.warnings) {
				want = append(want, "ignored the unknown field "+name)
			}
			for _, w := range []*httptest.ResponseRecorder{w, waited, batch} {
				apitest.WantStatus(t, w, 200)
				if a := apitest.Decode(t, w); !slices.Equal(a.Warnings, want) {
					t.Errorf("%s: warnings %q, want %q", tt.more, a.Warnings, want)
				}
			}
			continue
		}
		apitest.WantStatus(t, w, 422)
		apitest.WantStatus(t, waited, 422)
		apitest.WantStatus(t, batch, 422)
		a, b := apitest.Decode(t, w), apitest.Decode(t, batch)
		if !strings.HasSuffix(a.Message, ": did you mean "+tt.meant+"?") || len(a.Faults(t)) != 1 || b.Faults(t)[0].Task == nil || *b.Faults(t)[0].Task != 1 {
			t.Errorf("%s: got %s and %s", tt.more, w.Body, batch.Body)
		}
	}
	apitest.WantStatus(t, s.Do("POST", "/task", "{"+task+"}"), 200)
	if w := s.Do("POST", "/task", "{"+task+"}"); strings.Contains(w.Body.String(), "warnings") {
		t.Errorf("warnings of another request: %s", w.Body)
	}
	for _, c := range [][3]string{
		{"/task", `{"tpye":"test.main.none","args":{}}`, "unknown field tpye: did you mean type?"},
		{"/task", `{"type":"test.main.none","arg":{}}`, "unknown field arg: did you mean args?"},
		{"/task", `{"type":"test.main.none","kwargs":{}}`, "unknown field kwargs: did you mean args?"},
		{"/tasks/batch", `{"task":[]}`, "unknown field task: did you mean tasks?"},
		{"/token", `{"User":"ann","password":"x"}`, "unknown field User: did you mean user?"},
		{"/token", `{"user":"ann","pasword":"x"}`, "unknown field pasword: did you mean password?"},
	} {
		w := s.Do("POST", c[0], c[1])
		apitest.WantStatus(t, w, 400)
		if a := apitest.Decode(t, w); a.Detail != c[2] || !strings.Contains(fmt.Sprint(a.Fields(t)), "Missing required parameter") {
			t.Errorf("%s: got %s, want the detail %q", c[1], w.Body, c[2])
		}
	}
}

// TestBatchOptionsOutside: options next to the list of tasks are refused, because they would apply
// to no task.
func TestBatchOptionsOutside(t *testing.T) {
	s := apitest.New()
	const tasks = `{"tasks":[{"type":"test.main.none","args":{}}],`
	for more, want := range map[string]string{
		`"retry":{"max_attempts":3}}`: `the field retry belongs in each task, not next to "tasks"`,
		`"countdown":5}`:              "unknown field countdown: did you mean delay?",
	} {
		w := s.Do("POST", "/tasks/batch", tasks+more)
		apitest.WantStatus(t, w, 422)
		if a := apitest.Decode(t, w); a.Message != want {
			t.Errorf("%s: got %s, want %q", more, w.Body, want)
		}
	}
	w := s.Do("POST", "/tasks/batch", tasks+`"note":"x"}`)
	apitest.WantStatus(t, w, 200)
	if a := apitest.Decode(t, w); !slices.Equal(a.Warnings, []string{"ignored the unknown field note"}) {
		t.Errorf("got %s", w.Body)
	}
}

package tasks_test

import (
	"encoding/json"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// TestExplain: GET /task/:id/explain says why a task has not started, and GET /task/:id gives the
// same reason.
func TestExplain(t *testing.T) {
	s := apitest.New()
	why := &fsm.Explanation{Reason: "no room", Advice: "Wait.", Nodes: []*fsm.NodeReason{{Node: "a", Reason: "is full"}}}
	for name, tt := range map[string]struct {
		task *fsm.Task
		want string // beginning of the reason
		more string // in the answer
	}{
		"pending":   {&fsm.Task{Status: fsm.Status_PENDING, Explanation: why}, "no room", `"advice":"Wait.","nodes":[{"node":"a","reason":"is full"}]`},
		"no leader": {&fsm.Task{Status: fsm.Status_PENDING}, "no leader answers", `"nodes":[]`},
		"started":   {&fsm.Task{Status: fsm.Status_STARTED, Attempt: 2, NodeBoot: &fsm.NodeBoot{Node: 7}}, "attempt 2 is on node ", ""},
		"silent":    {&fsm.Task{Status: fsm.Status_STARTED, Explanation: &fsm.Explanation{Reason: "a is silent"}}, "a is silent", ""},
		"finished":  {&fsm.Task{Status: fsm.Status_SUCCESS}, "has ended", ""},
	} {
		tt.task.CustomId, tt.task.Args = "a", []byte("{}")
		s.Tasks.Tasks["a"] = tt.task
		w := s.Do("GET", "/task/a/explain", "")
		apitest.WantStatus(t, w, 200)
		var got wire.Explanation
		if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || !strings.HasPrefix(got.Reason, tt.want) ||
			string(got.Status) != tt.task.Status.String() || !strings.Contains(w.Body.String(), tt.more) {
			t.Errorf("%s: got %s, %v, want %q and %s", name, w.Body, err, tt.want, tt.more)
		}
	}
	s.Tasks.Tasks["a"] = &fsm.Task{CustomId: "a", Args: []byte("{}"), Status: fsm.Status_PENDING, Explanation: why}
	if w := s.Do("GET", "/task/a", ""); !strings.Contains(w.Body.String(), `"pending_reason":"no room"`) {
		t.Errorf("got %s, want the same reason", w.Body)
	}
	apitest.WantStatus(t, s.Do("GET", "/task/b/explain", ""), 404)
}

func TestStack(t *testing.T) {
	s := apitest.New()
	running := &fsm.Task{CustomId: "a", Args: []byte("{}"), Status: fsm.Status_STARTED}
	s.Tasks.Tasks["a"] = running
	for _, tt := range []struct {
		stack  string
		task   *fsm.Task
		err    error
		status int
		want   string // in the answer
	}{
		{"Thread MainThread\n", running, nil, 200, "Thread MainThread\n"},
		{"", &fsm.Task{Status: fsm.Status_SUCCESS}, nil, 409, `"code":"not_running","id":"a","status":"SUCCESS"`},
		{"", running, fsm.ErrNoStack, 409, `"code":"no_stack"`},
		{"", nil, fsm.ErrNotFound, 404, `"code":"not_found"`},
	} {
		s.Tasks.OnStack = func(string) ([]byte, *fsm.Task, error) { return []byte(tt.stack), tt.task, tt.err }
		if w := s.Do("GET", "/task/a/stack", ""); w.Code != tt.status || !strings.Contains(w.Body.String(), tt.want) {
			t.Errorf("got %d, %s, want %d and %s", w.Code, w.Body, tt.status, tt.want)
		}
	}
	apitest.WantStatus(t, s.Do("GET", "/task/b/stack", ""), 404)
}

// TestCheckpointOnSilentNode: a task says that its node is silent and where it would continue, but not what it saved.
func TestCheckpointOnSilentNode(t *testing.T) {
	s := apitest.New()
	s.Tasks.Tasks["a"] = &fsm.Task{
		CustomId: "a", Args: []byte("{}"), Status: fsm.Status_STARTED, Release: "2", Explanation: &fsm.Explanation{Reason: "silent"},
		Saved: &fsm.Saved{
			Number: 7, Attempt: 2, TimeMs: apitest.Created, Value: []byte(`"private"`), Release: "1",
			Files: []*fsm.File{{Name: "private", Blob: &fsm.Blob{Size: 1000}}},
		},
	}
	w := s.Do("GET", "/task/a", "")
	text, got := w.Body.String(), apitest.DecodeAs[wire.Task](t, w)
	want := wire.Checkpoint{Number: 7, Attempt: 2, SavedAt: "2030-01-02T02:04:05.678Z", Size: 1009, Files: 1, Release: "1"}
	if got.Checkpoint == nil || *got.Checkpoint != want || got.Pending != "silent" || strings.Contains(text, "private") {
		t.Errorf("got %s, want the reason and %+v", text, want)
	}
}

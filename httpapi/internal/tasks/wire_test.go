package tasks_test

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/flows"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// TestTaskJSONMatchesWire checks the hand-written encoder against wire.Task: it writes no other
// fields, and each field of wire.Task occurs in some answer.
func TestTaskJSONMatchesWire(t *testing.T) {
	s := apitest.ReleaseSetup()
	s.Workflows.Workflows = oneStep{}
	failed, running, pending := fullTask(fsm.Status_FAILURE), fullTask(fsm.Status_STARTED), fullTask(fsm.Status_PENDING)
	running.Graph = nil // a task with a failed input shows no changes
	pending.Resources = &fsm.Resources{GpuShare: 250}
	retry := fullTask(fsm.Status_PENDING)
	retry.CustomId = fsm.RetryID(failed.ID())
	s.Tasks.Tasks = map[string]*fsm.Task{"failed": failed, "running": running, "pending": pending, retry.ID(): retry}
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{Tasks: []*fsm.Task{failed}}, nil }

	written := map[string]bool{}
	ask := func(method, target, body string, into any) {
		w := s.Do(method, target, body)
		text := w.Body.String()
		d := json.NewDecoder(w.Body)
		d.DisallowUnknownFields()
		if err := d.Decode(into); err != nil {
			t.Errorf("%s %s: got %s: %v", method, target, text, err)
		}
		noteFields(reflect.ValueOf(into), written)
	}
	for _, id := range []string{"failed", "running", "pending"} {
		ask("GET", "/task/"+id, "", new(wire.Task))
	}
	ask("POST", "/task", `{"type":"test.main.none","args":{},"ignored":1}`, new(wire.Task))
	ask("GET", "/task?fields=preview,retried_as", "", new(wire.TaskList))

	delete(written, "TaskList.NextCursor") // there is only one page
	for _, field := range slices.Sorted(maps.Keys(written)) {
		if !written[field] {
			t.Errorf("no answer has wire.%s; write it in taskjson.go, and give it a value in fullTask", field)
		}
	}
}

// noteFields adds the JSON fields of all structs in v to written. They become true if they have a value.
func noteFields(v reflect.Value, written map[string]bool) {
	switch v.Kind() {
	case reflect.Pointer:
		noteFields(v.Elem(), written)
	case reflect.Slice:
		for i := range v.Len() {
			noteFields(v.Index(i), written)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.Tag.Get("json") != "-" {
				name := v.Type().Name() + "." + f.Name
				written[name] = written[name] || !v.Field(i).IsZero()
				noteFields(v.Field(i), written)
			}
		}
	}
}

// fullTask returns a task with everything that the API can show.
func fullTask(status fsm.Status) *fsm.Task {
	key, other := fsm.Key{15: 1}, fsm.Key{15: 2}
	return &fsm.Task{
		Key: key[:], CustomId: key.String(), Type: "test.main.none", Args: []byte(`{}`), Status: status,
		FilesDeleted: true, Release: "script+old", Owner: "bob", Attempt: 2, NodeBoot: &fsm.NodeBoot{Node: 1},
		CreatedMs: 1, DueMs: 2, StartedMs: 3, AssignedMs: 4, FinishedMs: 5,
		Priority: 5, Tags: []string{"a"}, Where: "zone=eu", TimeoutMs: 1500,
		Expires: &fsm.Moment{AfterMs: 1000, AtMs: 1001}, Deadline: &fsm.Moment{AfterMs: 2000, AtMs: 2001},
		Resources: &fsm.Resources{CpuMilli: 500, Memory: 1 << 20, Gpus: 1, Concurrency: 2},
		Limit:     &fsm.Limit{Key: "k", Running: 1, Rate: &fsm.Rate{Tasks: 1, PerMs: 1000}},
		Retry: &fsm.Retry{
			MaxAttempts: 3, InitialMs: 100, Factor: 2, MaxMs: 900, Jitter: 0.1, On: &fsm.RetryOn{Failures: []string{"error"}},
		},
		Cache:    &fsm.TaskCache{Options: &fsm.Cache{}, Source: other[:]},
		Schedule: &fsm.ScheduleTick{Name: "nightly"}, Step: &fsm.StepRef{Workflow: other[:], Part: 1},
		Explanation: &fsm.Explanation{Reason: "busy"}, Progress: &fsm.Progress{Fraction: 0.5, Text: "half", Data: []byte(`1`)},
		Latest: true, Cancelled: true, Parent: "p", After: []string{"in", "a"}, OnAbort: &fsm.OnAbort{Type: "test.main.echo"},
		Graph:  &fsm.Graph{Inputs: 1, FailedInput: "in", Readers: 2, Held: &fsm.Held{}, Remakes: other[:]},
		Trace:  &fsm.Trace{Traceparent: "t", Tracestate: "a=1", Baggage: "b=2"},
		Reason: "error", Error: &fsm.Failure{Type: "E", Message: "m", Traceback: "t", Exception: `{}`},
		PastAttempts: []*fsm.PastAttempt{{Attempt: 1, Node: 1, StartMs: 1, EndMs: 2, Reason: "error", Message: "m"}},
		LostAfterMs:  60_000,
		Run:          "search", Calls: 3, Log: []byte("printed"),
		Usage: &fsm.Measured{EnvironmentUs: 1, ImportUs: 1, TransferUs: 1, ComputeUs: 1, CpuUs: 1, Memory: 1, Reads: "{}",
			GpuUs: 2, GpuBusyUs: 1, GpuMemory: 1},
		Saved: &fsm.Saved{Number: 1, Attempt: 1, TimeMs: 2, Files: []*fsm.File{{Blob: &fsm.Blob{Size: 1}}}, Release: "1"},

		Folder: make([]byte, 32), Program: true, Open: true,
		ResultFiles: []*fsm.File{{Blob: &fsm.Blob{Digest: make([]byte, 32), Size: 1}, Name: "c", Type: taskpacks.ChangesType}},
	}
}

// oneStep has a workflow with one step for every id.
type oneStep struct{ flows.Workflows }

func (oneStep) Workflow(string) (*fsm.Workflow, error) {
	return &fsm.Workflow{Steps: []*fsm.Step{{Name: "load"}}}, nil
}

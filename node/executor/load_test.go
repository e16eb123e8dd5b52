package executor

import (
	"errors"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/fsm/results"
)

// newStep returns the task of a workflow step that uses the result of another step as an argument.
func newStep(code string) *fsm.Task {
	task := newTask(1, code, 1)
	task.Step, task.Args = &fsm.StepRef{}, []byte(`{"x":{"$from":"a"}}`)
	return task
}

// TestStepInput checks that a step gets the results of other steps as arguments, or fails with a useful
// error.
func TestStepInput(t *testing.T) {
	for name, tt := range map[string]struct {
		results func(index uint64, args string, limit int) (*results.Filled, error)
		result  string
		message string // of the error
	}{
		"a number": {
			results: func(index uint64, args string, limit int) (*results.Filled, error) {
				return &results.Filled{JSON: []byte(strings.Replace(args, `{"$from":"a"}`, "5", 1))}, nil
			},
			result: `{"x":5}`,
		},
		"large": {
			results: func(index uint64, args string, limit int) (*results.Filled, error) {
				if limit < 64<<20 {
					return nil, results.ErrTooLarge
				}
				return &results.Filled{JSON: []byte(`{"x":6}`)}, nil
			},
			result: `{"x":6}`,
		},
		"too large": {
			results: func(uint64, string, int) (*results.Filled, error) { return nil, results.ErrTooLarge },
			message: "with the results of other tasks, the arguments have more than 67108864 bytes",
		},
		"nowhere": {
			results: func(uint64, string, int) (*results.Filled, error) { return nil, results.Wrong("the list is empty") },
			message: "the list is empty",
		},
		"of the wrong type": {
			results: func(uint64, string, int) (*results.Filled, error) {
				return &results.Filled{JSON: []byte(`{"x":"5"}`)}, nil
			},
			message: "the passed param x doesnt match the required type",
		},
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				h.results = tt.results
				h.assign(newStep("takes x"))
				h.wantReports(1, 0)
				f := h.finished[0]
				if string(f.Result) != tt.result || !strings.Contains(f.Error.GetMessage(), tt.message) {
					t.Errorf("reported %s, %v; want %s, %s", f.Result, f.Error, tt.result, tt.message)
				}
				if isWrong := tt.message != ""; f.Permanent != isWrong || f.Reason == fsm.ReasonInput != isWrong {
					t.Errorf("the reason is %q, permanent: %v", f.Reason, f.Permanent)
				}
				if !h.argsMemory.TryAcquire(maxArgsMemory) {
					t.Error("the memory for arguments is still in use")
				}
			})
		})
	}
}

// TestStepWaitsForResults: a step waits if the node cannot read the results it needs yet. The node may
// be behind the leader, or the nodes that have the results may be down.
func TestStepWaitsForResults(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		start := time.Now()
		h.results = func(index uint64, _ string, _ int) (*results.Filled, error) {
			if index != 9 {
				t.Errorf("it asks for results at log index %d, want 9", index)
			}
			if time.Since(start) < 3*time.Second {
				return nil, errors.New("not yet")
			}
			return &results.Filled{JSON: []byte(`{"x":5}`), Files: []*fsm.File{}}, nil
		}
		h.notify(9, newStep("takes x"))
		h.wantReports(0, 0)
		time.Sleep(3 * time.Second)
		h.wantReports(1, 0)
	})
}

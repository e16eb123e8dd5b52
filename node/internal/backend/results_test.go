package backend

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
)

// TestItemReaderContinues: a client that follows a task gets every item once, even if calls between
// nodes fail, a response ends in the middle of an item, or the attempt ends while its node does not
// answer. If the task starts again, the items start again, too.
func TestItemReaderContinues(t *testing.T) {
	yielded := `1` + "\n" + `"two"` + "\n" + `{"three":3}` + "\n"
	task := &fsm.Task{Attempt: 1, Status: fsm.Status_STARTED}
	var got strings.Builder
	calls := 0
	r := &itemReader{
		follow: true, lastOut: time.Now(),
		out:  func(attempt uint32, lines []byte) error { fmt.Fprintf(&got, "%d:%s", attempt, lines); return nil },
		task: func(context.Context) (*fsm.Task, error) { return task, nil },
		part: func(_ context.Context, _ *fsm.Task, at int64, _ time.Duration) (logPart, error) {
			if calls++; calls%2 == 0 {
				return logPart{}, errors.New("no connection")
			}
			return logPart{output: []byte(yielded[at : at+5]), next: at + 5}, nil
		},
		result: func(_ context.Context, t *fsm.Task) (io.ReadCloser, error) {
			return io.NopCloser(strings.NewReader(string(t.Result))), nil
		},
	}
	step := func(wantDone bool, want string) {
		t.Helper()
		got.Reset()
		if _, done, err := r.step(t.Context()); done != wantDone || err != nil || got.String() != want {
			t.Fatalf("step = %v, %v and passed %q, want %v and %q", done, err, got.String(), wantDone, want)
		}
	}
	step(false, "1:1\n")
	step(false, "1:\"two\"\n")
	task = &fsm.Task{Attempt: 2, Status: fsm.Status_STARTED}
	step(false, "2:2:1\n")
	task = &fsm.Task{Attempt: 2, Status: fsm.Status_SUCCESS, Result: []byte(`[1, "two", {"three": 3}]`)}
	step(true, "2:\"two\"\n{\"three\":3}\n")

	task = &fsm.Task{Attempt: 3, Status: fsm.Status_SUCCESS, Result: []byte(`5`)}
	if _, _, err := r.step(t.Context()); !errors.Is(err, httpapi.ErrNoItems) {
		t.Errorf("for a number: %v, want %v", err, httpapi.ErrNoItems)
	}
}

// TestItemsOfParts: for a step with parts, the items are the results of the parts. A client gets them in
// order, as soon as they are available.
func TestItemsOfParts(t *testing.T) {
	step := &fsm.Task{Status: fsm.Status_STARTED, Parts: &fsm.StepParts{Total: 4}}
	results := map[uint32]string{0: `{"a": 1}`, 2: `3`}
	var got strings.Builder
	r := &itemReader{
		follow: true, lastOut: time.Now(),
		out:  func(_ uint32, lines []byte) error { got.Write(lines); return nil },
		task: func(context.Context) (*fsm.Task, error) { return step, nil },
		partResult: func(_ context.Context, _ *fsm.Task, part uint32) ([]byte, error) {
			if result := results[part]; result != "" {
				return []byte(result), nil
			}
			return nil, nil
		},
	}
	next := func(wantDone bool, want string) {
		t.Helper()
		got.Reset()
		if _, done, err := r.step(t.Context()); done != wantDone || err != nil || got.String() != want {
			t.Fatalf("step = %v, %v and passed %q, want %v and %q", done, err, got.String(), wantDone, want)
		}
	}
	next(false, "{\"a\":1}\n")
	next(false, "")
	results[1] = "null" // this part has failed
	next(false, "null\n3\n")
	results[3], step = "4", &fsm.Task{Status: fsm.Status_FAILURE, Parts: step.Parts}
	next(true, "4\n")
}

func TestPartList(t *testing.T) {
	for _, results := range [][]string{nil, {"1"}, {`"` + strings.Repeat("x", 5000) + `"`, "2", "3"}} {
		l := &partList{total: uint32(len(results)), open: func(part uint32) (io.ReadCloser, error) {
			return io.NopCloser(strings.NewReader(results[part])), nil
		}}
		text, err := io.ReadAll(l)
		if want := "[" + strings.Join(results, ",") + "]"; err != nil || string(text) != want {
			t.Errorf("%d parts: got %.99s, %v, want %.99s", len(results), text, err, want)
		}
	}
	failing := &partList{total: 2, open: func(part uint32) (io.ReadCloser, error) {
		if part == 1 {
			return nil, fsm.ErrNotFound
		}
		return io.NopCloser(strings.NewReader("1")), nil
	}}
	if text, err := io.ReadAll(failing); !errors.Is(err, fsm.ErrNotFound) || string(text) != "[1" {
		t.Errorf("without the second part: got %s, %v", text, err)
	}
}

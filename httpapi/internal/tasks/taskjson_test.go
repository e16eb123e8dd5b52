package tasks_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/test/apitest"
)

func named(first byte, text string) *fsm.Blob {
	return &fsm.Blob{Digest: []byte{first, 31: 0}, Size: int64(len(text))}
}

// TestLargeTask: the answer is the same whether args and result are in the record or in a blob.
func TestLargeTask(t *testing.T) {
	key := fsm.Key{15: 1}
	task := func() *fsm.Task {
		return &fsm.Task{Key: key[:], Type: "test.main.echo", Args: []byte(`{"value":"x"}`), Result: []byte(`"x"`), Status: fsm.Status_SUCCESS, Attempt: 1}
	}
	id := task().ID()
	for name, change := range map[string]func(*fsm.Task){
		"args":   func(t *fsm.Task) { t.ArgsBlob, t.Args = named('a', string(t.Args)), nil },
		"result": func(t *fsm.Task) { t.ResultBlob, t.Result = named('r', string(t.Result)), nil },
		"both": func(t *fsm.Task) {
			t.ArgsBlob, t.Args = named('a', string(t.Args)), nil
			t.ResultBlob, t.Result = named('r', string(t.Result)), nil
		},
		"args of a failure": func(t *fsm.Task) { t.ArgsBlob, t.Args, t.Status = named('a', string(t.Args)), nil, fsm.Status_FAILURE },
	} {
		t.Run(name, func(t *testing.T) {
			s := apitest.New()
			open := s.Blobs(map[byte]string{'a': `{"value":"x"}`, 'r': `"x"`})
			inline, large := task(), task()
			change(large)
			inline.Status = large.Status
			s.Tasks.Tasks[id] = inline
			want := s.Do("GET", "/task/"+id, "")
			apitest.WantStatus(t, want, 200)
			s.Tasks.Tasks[id] = large
			got := s.Do("GET", "/task/"+id, "")
			apitest.WantStatus(t, got, 200)
			if got.Body.String() != want.Body.String() || got.Header().Get("Content-Type") != "application/json" {
				t.Errorf("got %s, want %s", got.Body, want.Body)
			}
			if length := got.Header().Get("Content-Length"); length != fmt.Sprint(got.Body.Len()) {
				t.Errorf("Content-Length is %s, but the body has %d bytes", length, got.Body.Len())
			}
			if open() != 0 {
				t.Errorf("%d blobs were not closed", open())
			}
		})
	}
}

// TestLargeTaskMissing: if no node has the blob, the answer is a 503. The answer to a submission
// has the id of the task anyway.
func TestLargeTaskMissing(t *testing.T) {
	s := apitest.New()
	open := s.Blobs(map[byte]string{'r': `"x"`})
	key := fsm.Key{15: 1}
	task := &fsm.Task{Key: key[:], Status: fsm.Status_SUCCESS, ArgsBlob: named('a', "{}"), ResultBlob: named('r', `"x"`)}
	s.Tasks.Tasks[task.ID()] = task
	w := s.Do("GET", "/task/"+task.ID(), "")
	apitest.WantStatus(t, w, 503)
	if a := apitest.Decode(t, w); a.Code != "no_blob" || w.Header().Get("Retry-After") == "" || strings.Contains(a.Message, "not on this node") {
		t.Errorf("got %+v", a)
	}
	s.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) { return task, nil }
	apitest.WantStatus(t, s.Do("GET", "/task/"+task.ID()+"?wait=1s", ""), 503)
	w = s.Do("POST", "/task?wait=1s", `{"type":"test.main.none","args":{}}`)
	apitest.WantStatus(t, w, 202)
	if a := apitest.Decode(t, w); a.ID == "" {
		t.Errorf("got %+v, want an id", a)
	}
	if open() != 0 {
		t.Errorf("%d blobs were not closed", open())
	}
}

// TestLargeTaskCutShort: if a blob ends too early, the client gets an error. HEAD has no body.
func TestLargeTaskCutShort(t *testing.T) {
	s := apitest.New()
	s.Blobs(map[byte]string{'a': "{}"})
	key := fsm.Key{15: 1}
	task := &fsm.Task{Key: key[:], Status: fsm.Status_PENDING, ArgsBlob: named('a', "{} and more")}
	s.Tasks.Tasks[task.ID()] = task
	server := httptest.NewServer(s)
	defer server.Close()
	resp, err := http.Get(server.URL + "/task/" + task.ID())
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := io.ReadAll(resp.Body); err != io.ErrUnexpectedEOF {
		t.Errorf("read a truncated answer: got %v, want %v", err, io.ErrUnexpectedEOF)
	}
	head, err := http.Head(server.URL + "/task/" + task.ID())
	if err != nil {
		t.Fatal(err)
	}
	head.Body.Close()
	if head.ContentLength < 20 {
		t.Errorf("HEAD announces %d bytes", head.ContentLength)
	}
}

// TestSubmitTooMuch: if the queue refuses a task as too large, the answer is a 413 with the queue's
// message.
func TestSubmitTooMuch(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) { return nil, tooMuch{} }
	w := s.Do("POST", "/tasks/batch", `{"tasks":[{"type":"test.main.none","args":{}}]}`)
	apitest.WantStatus(t, w, 413)
	if a := apitest.Decode(t, w); a.Code != "too_large" || a.Message != "send it in parts" {
		t.Errorf("got %+v", a)
	}
	s.Tasks.OnSubmit = func(context.Context, *fsm.Submit) (*fsm.Outcome, error) { return nil, fsm.ErrDiskFull }
	w = s.Do("POST", "/task", `{"type":"test.main.none","args":{}}`)
	apitest.WantStatus(t, w, 503)
	if a := apitest.Decode(t, w); a.Code != "disk_full" || strings.Contains(a.Message, "node  ") {
		t.Errorf("got %+v", a)
	}
}

type tooMuch struct{}

func (tooMuch) Code() string  { return "too_large" }
func (tooMuch) Error() string { return "send it in parts" }

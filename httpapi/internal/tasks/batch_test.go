package tasks_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

func TestBatch(t *testing.T) {
	s := apitest.New()
	w := s.Do("POST", "/tasks/batch", `{"tasks":[1,2],"note":[[]],"tasks":[
		{"type":"test.main.add","args":{"x":1,"y":2},"priority":4},
		{"type":"test.main.none","args":{ },"id":"mine","tags":["t"]} ]}`, "Idempotency-Key", "k")
	apitest.WantStatus(t, w, 200)
	a := apitest.Decode(t, w)
	sub := s.Tasks.Submits[0]
	if len(s.Tasks.Submits) != 1 || len(sub.Tasks) != 2 || sub.IdempotencyKey != "k" {
		t.Fatalf("submits: %v", s.Tasks.Submits)
	}
	if want := tasks.IDsOf(sub.Tasks); !slices.Equal(a.IDs, want) || a.IDs[1] != "mine" {
		t.Errorf("ids: got %q, want %q", a.IDs, want)
	}
	if n := sub.Tasks[0]; n.Priority != 4 || string(n.Args) != `{"x":1,"y":2}` || n.Type != "test.main.add" {
		t.Errorf("first task: %v", n)
	}
	if n := sub.Tasks[1]; string(n.Args) != `{ }` || n.Tags[0] != "t" {
		t.Errorf("second task: %v", n)
	}
}

func TestBatchSize(t *testing.T) {
	s := apitest.New()
	apitest.WantStatus(t, s.Do("POST", "/tasks/batch", apitest.BatchOf(10_000, `{"type":"test.main.none","args":{}}`)), 200)
	ids := map[string]bool{}
	for _, id := range tasks.IDsOf(s.Tasks.Submits[0].Tasks) {
		ids[id] = true
	}
	if len(ids) != 10_000 {
		t.Errorf("%d different ids, want 10000", len(ids))
	}
	apitest.WantStatus(t, s.Do("POST", "/tasks/batch", apitest.BatchOf(10_001, `{"type":"test.main.none","args":{}}`)), 413)
}

func TestBatchBadBody(t *testing.T) {
	s := apitest.New()
	for _, body := range []string{`{}`, `{"tasks":5}`, `{"tasks":null}`, `{"tasks":{}}`, `{"tasks":[]}`, `[]`, `{"tasks":[{}`, `{"tasks":[{"type":}]}`} {
		w := s.Do("POST", "/tasks/batch", body)
		apitest.WantStatus(t, w, 400)
		a := apitest.Decode(t, w)
		if text := a.Fields(t)["tasks"]; a.Message != "Input payload validation failed" || !strings.HasPrefix(text, "You need to inform tasks") {
			t.Errorf("%s: %s", body, w.Body)
		}
	}
}

// TestBatchRefused: the first invalid task decides the status, and the answer lists all invalid
// tasks.
func TestBatchRefused(t *testing.T) {
	s := apitest.New()
	const good = `{"type":"test.main.add","args":{"x":1,"y":2}}`
	for _, tt := range []struct {
		bad    string
		status int
		param  string
	}{
		{`7`, 400, "type"},
		{`{"type":"test.main.add"}`, 400, "args"},
		{`{"type":"nope","args":{}}`, 404, ""},
		{`{"type":"test.main.secret","args":{}}`, 401, ""},
		{`{"type":"test.main.add","args":{"x":1}}`, 422, "y"},
		{`{"type":"test.main.add","args":{"x":1,"y":2},"priority":12}`, 422, "priority"},
	} {
		w := s.Do("POST", "/tasks/batch", `{"tasks":[`+good+`,`+tt.bad+`,`+good+`,{"type":"other","args":{}}]}`)
		apitest.WantStatus(t, w, tt.status)
		a := apitest.Decode(t, w)
		list := a.Faults(t)
		if len(list) != 2 || list[0].Task == nil || *list[0].Task != 1 || *list[1].Task != 3 {
			t.Errorf("%s: %s", tt.bad, w.Body)
			continue
		}
		if list[0].Param != tt.param || list[0].Message == "" || a.Message == "" {
			t.Errorf("%s: %s", tt.bad, w.Body)
		}
	}
	if len(s.Tasks.Submits) > 0 {
		t.Error("a refused batch was submitted")
	}
	w := s.Do("POST", "/tasks/batch", apitest.BatchOf(500, `{"type":"test.main.add","args":{"z":1}}`))
	apitest.WantStatus(t, w, 422)
	a := apitest.Decode(t, w)
	if n := len(a.Faults(t)); n != 100 {
		t.Errorf("%d faults listed, want 100", n)
	}
}

func TestBatchUnknownOutcome(t *testing.T) {
	s := apitest.New()
	var ids []string
	s.Tasks.OnSubmit = func(_ context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
		ids = tasks.IDsOf(s.Tasks)
		return nil, fmt.Errorf("call: %w", fsm.ErrUnknown)
	}
	w := s.Do("POST", "/tasks/batch", apitest.BatchOf(3, `{"type":"test.main.none","args":{}}`))
	apitest.WantStatus(t, w, 503)
	if a := apitest.Decode(t, w); !slices.Equal(a.IDs, ids) || len(ids) != 3 {
		t.Errorf("ids: got %q, want %q", a.IDs, ids)
	}
}

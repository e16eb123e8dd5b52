package tasks_test

import (
	"errors"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// TestItems checks the lines of GET /task/:id/items.
func TestItems(t *testing.T) {
	s := apitest.New()
	s.Tasks.OnItems = func(id string, follow bool, out func(uint32, []byte) error) (*fsm.Task, error) {
		failed := &fsm.Task{Status: fsm.Status_FAILURE, Error: &fsm.Failure{Type: "ValueError", Message: "no"}}
		switch id {
		case "restarts":
			return failed, errors.Join(out(1, []byte("1\n{\"a\":2}\n")), out(2, nil), out(2, []byte("\n")), out(2, []byte("1\n")))
		case "running":
			return &fsm.Task{Status: fsm.Status_STARTED}, nil
		case "late number":
			return nil, errors.Join(out(1, []byte("\n")), tasks.ErrNoItems)
		case "number":
			return nil, tasks.ErrNoItems
		}
		return nil, fsm.ErrNotFound
	}
	for id, want := range map[string]struct {
		status int
		body   string
	}{
		"restarts": {200, `{"item":1}` + "\n" + `{"item":{"a":2}}` + "\n" + `{"attempt":2}` + "\n\n" + `{"item":1}` + "\n" +
			`{"status":"FAILURE","error":{"type":"ValueError","message":"no"}}` + "\n"},
		"running": {200, `{"status":"STARTED"}` + "\n"},
		"late%20number": {200, "\n" + `{"status":"SUCCESS","code":"no_items",` +
			`"message":"This task did not return a list. GET /task/late number has its result."}` + "\n"},
		"number": {409, ""},
		"absent": {404, ""},
	} {
		w := s.Do("GET", "/task/"+id+"/items?follow=1", "")
		if w.Code != want.status || want.body != "" && w.Body.String() != want.body {
			t.Errorf("%s: got %d, %q; want %d, %q", id, w.Code, w.Body, want.status, want.body)
		}
	}
}

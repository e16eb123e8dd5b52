package httpapi

import (
	"context"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// TestDeleteTask checks who can delete which tasks.
func TestDeleteTask(t *testing.T) {
	s := newSetup(func(o *Options) { o.Anonymous = AnonymousNone })
	ann := s.accounts.add(t, "ann", nil, nil)
	boss := s.accounts.add(t, "boss", []string{auth.TasksRead, auth.TasksWrite}, nil)
	eve := s.accounts.add(t, "eve", []string{auth.TasksRead}, nil)
	for _, tt := range []struct {
		name, token string
		change      func(*fsm.Task)
		err         error
		status      int
		text        string
	}{
		{"own", ann, func(*fsm.Task) {}, nil, 200, `{"id":"a","status":"DELETED"}`},
		{"with the scope", boss, func(*fsm.Task) {}, nil, 200, "DELETED"},
		{"deleted by the first try", ann, func(*fsm.Task) {}, fsm.ErrNotFound, 200, "DELETED"},
		{"without the scope", eve, func(*fsm.Task) {}, nil, 403, "To delete it, you need the `tasks:write` scope"},
		{"running", ann, func(t *fsm.Task) { t.Status = fsm.Status_STARTED }, nil, 409, "cancel it first"},
		{"of a workflow", ann, func(t *fsm.Task) { t.Step = &fsm.StepRef{} }, fsm.ErrInvalid, 409, "belongs to a workflow"},
		{"running again", ann, func(*fsm.Task) {}, fsm.ErrUnfinished, 409, "cancel it first"},
		{"in doubt", ann, func(*fsm.Task) {}, fsm.ErrUnknown, 503, `"code":"unknown"`},
		{"upgrade", ann, func(*fsm.Task) {}, fsm.ErrUpgradeNeeded, 409, "upgrade_needed"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			task := &fsm.Task{CustomId: "a", Owner: "ann", Status: fsm.Status_FAILURE}
			tt.change(task)
			s.tasks.tasks["a"], s.tasks.delete = task, func(_ context.Context, id string) error { return tt.err }
			w := s.do("DELETE", "/task/a", "", "Authorization", tt.token)
			wantStatus(t, w, tt.status)
			if !strings.Contains(w.Body.String(), tt.text) {
				t.Errorf("got %s, want %q", w.Body, tt.text)
			}
		})
	}
	wantStatus(t, s.do("DELETE", "/task/none", "", "Authorization", ann), 404)
	wantStatus(t, s.do("DELETE", "/task/a", ""), 401)
}

// TestDeleteMany checks that tasks that cannot be deleted are skipped, with the reason.
func TestDeleteMany(t *testing.T) {
	s := listed(newSetup(), endedAs("a", func(*fsm.Task) {}), endedAs("step", func(*fsm.Task) {}), endedAs("bobs", func(t *fsm.Task) { t.Owner = "bob" }))
	s.tasks.delete = func(_ context.Context, id string) error {
		if id == "step" {
			return fsm.ErrInvalid
		}
		return nil
	}
	token := s.accounts.add(t, "ann", []string{auth.TasksRead}, nil)
	for _, task := range []string{"a", "step"} {
		s.tasks.tasks[task].Owner = "ann"
	}
	w := s.do("POST", "/tasks/delete?type=test.*", "", "Authorization", token)
	wantStatus(t, w, 200)
	a := decodeAs[wire.DeletedMany](t, w)
	if a.Deleted != 1 || len(a.Skipped) != 2 || a.NextCursor != "c2" || !strings.Contains(w.Body.String(), "belongs to a workflow") {
		t.Errorf("got %s", w.Body)
	}
	if got := s.tasks.filter.Statuses; len(got) != 3 || got[0] != fsm.Status_SUCCESS {
		t.Errorf("deletes tasks that are %v", got)
	}
	wantStatus(t, s.do("POST", "/tasks/delete?status=PENDING", "", "Authorization", token), 400)
}

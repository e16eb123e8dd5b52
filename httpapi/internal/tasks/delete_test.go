package tasks_test

import (
	"context"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// TestDeleteTask checks who can delete which tasks.
func TestDeleteTask(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous = access.AnonymousNone })
	ann := s.Accounts.Add(t, "ann", nil, nil)
	boss := s.Accounts.Add(t, "boss", []string{auth.TasksRead, auth.TasksWrite}, nil)
	eve := s.Accounts.Add(t, "eve", []string{auth.TasksRead}, nil)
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
			s.Tasks.Tasks["a"], s.Tasks.OnDelete = task, func(_ context.Context, id string) error { return tt.err }
			w := s.Do("DELETE", "/task/a", "", "Authorization", tt.token)
			apitest.WantStatus(t, w, tt.status)
			if !strings.Contains(w.Body.String(), tt.text) {
				t.Errorf("got %s, want %q", w.Body, tt.text)
			}
		})
	}
	apitest.WantStatus(t, s.Do("DELETE", "/task/none", "", "Authorization", ann), 404)
	apitest.WantStatus(t, s.Do("DELETE", "/task/a", ""), 401)
}

// TestDeleteMany checks that tasks that cannot be deleted are skipped, with the reason.
func TestDeleteMany(t *testing.T) {
	s := listed(apitest.New(), apitest.EndedAs("a", func(*fsm.Task) {}), apitest.EndedAs("step", func(*fsm.Task) {}), apitest.EndedAs("bobs", func(t *fsm.Task) { t.Owner = "bob" }))
	s.Tasks.OnDelete = func(_ context.Context, id string) error {
		if id == "step" {
			return fsm.ErrInvalid
		}
		return nil
	}
	token := s.Accounts.Add(t, "ann", []string{auth.TasksRead}, nil)
	for _, task := range []string{"a", "step"} {
		s.Tasks.Tasks[task].Owner = "ann"
	}
	w := s.Do("POST", "/tasks/delete?type=test.*", "", "Authorization", token)
	apitest.WantStatus(t, w, 200)
	a := apitest.DecodeAs[wire.DeletedMany](t, w)
	if a.Deleted != 1 || len(a.Skipped) != 2 || a.NextCursor != "c2" || !strings.Contains(w.Body.String(), "belongs to a workflow") {
		t.Errorf("got %s", w.Body)
	}
	if got := s.Tasks.Filter.Statuses; len(got) != 3 || got[0] != fsm.Status_SUCCESS {
		t.Errorf("deletes tasks that are %v", got)
	}
	apitest.WantStatus(t, s.Do("POST", "/tasks/delete?status=PENDING", "", "Authorization", token), 400)
}

// TestDeleteFiles checks whose files a caller can delete.
func TestDeleteFiles(t *testing.T) {
	var got []string
	s := apitest.New(func(o *httpapi.Options) {
		o.Anonymous = access.AnonymousNone
		o.Catalog = &apitest.FakeCatalog{ByKey: map[string]*taskpacks.Spec{"p.call.f": {RunsCode: true}}}
		o.Do = func(_ context.Context, c *fsm.Command) (*fsm.Outcome, error) {
			for _, stays := range c.GetFilesDelete().GetTasks() {
				got = append(got, stays.Id+string(stays.Args)+string(stays.Result))
			}
			return &fsm.Outcome{Count: uint64(len(got))}, nil
		}
	})
	ann, eve := s.Accounts.Add(t, "ann", nil, nil), s.Accounts.Add(t, "eve", []string{auth.TasksRead}, nil)
	for id, change := range map[string]func(*fsm.Task){
		"own":    func(*fsm.Task) {},
		"bobs":   func(t *fsm.Task) { t.Owner = "bob" },
		"failed": func(t *fsm.Task) { t.Status = fsm.Status_FAILURE },
		"step":   func(t *fsm.Task) { t.Step = &fsm.StepRef{} },
		"plain":  func(t *fsm.Task) { t.CustomId, t.ResultFiles = "", nil },
		"call":   func(t *fsm.Task) { t.CustomId, t.Type, t.ResultFiles = "", "p.call.f", nil },
	} {
		task := &fsm.Task{CustomId: id, Owner: "ann", Status: fsm.Status_SUCCESS, ResultFiles: []*fsm.File{{}}}
		task.Args, task.Result = []byte(`{"call":"2","data":{}}`), []byte(`{"value":",\"data\":","data":"`+strings.Repeat("x", 9000)+`"}`)
		change(task)
		s.Tasks.Tasks[id] = task
	}
	const path, all = "/tasks/files/delete", `{"ids":["none","bobs","failed","step","plain","own","call"]}`
	apitest.WantStatus(t, s.Do("POST", path, all, "Authorization", eve), 403)
	apitest.WantStatus(t, s.Do("POST", path, `{"ids":[]}`, "Authorization", ann), 400)
	w := s.Do("POST", path, all, "Authorization", ann)
	want := `own call{"value":",\"data\":"}`
	if apitest.WantStatus(t, w, 200); strings.Join(got, " ") != want || !strings.Contains(w.Body.String(), `"tasks":2`) {
		t.Errorf("got the answer %s after deleting the files of %q, want %s", w.Body, got, want)
	}
}

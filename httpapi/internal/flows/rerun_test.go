package flows_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// TestRerunScript: a failed step of a script runs again with the same code if there is no newer
// version. It will probably fail again, so the answer has a warning.
func TestRerunScript(t *testing.T) {
	catalog := apitest.NewCatalog()
	s := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	m := apitest.WithState(t, s)
	m.Install(catalog, "script+1", map[string]string{"test.main.none": "a"})
	id := s.Start(t, `{"steps":[{"name":"load","type":"test.main.none","release":"script+1"}]}`)
	m.Run(id, 0, ``)
	w := s.Do("POST", "/workflows/"+id+"/rerun", "")
	if apitest.WantStatus(t, w, 200); !strings.Contains(w.Body.String(), "the step load runs the same version of its script again") {
		t.Errorf("got %s, want a warning", w.Body)
	}
}

func TestRerun(t *testing.T) {
	catalog := apitest.NewCatalog()
	s := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	m := apitest.WithState(t, s)
	m.Install(catalog, "1", map[string]string{"test.main.none": "a", "test.main.echo": "b", "test.main.hypot": "c"})
	id := s.Start(t, `{"steps":[
		{"name":"load","type":"test.main.none"},
		{"name":"map","type":"test.main.echo","each":{"$from":"load"},"args":{"value":{"$item":""}}},
		{"name":"join","type":"test.main.hypot","args":{"x":{"$from":"map"},"y":1}},
		{"name":"other","type":"test.main.none"}]}`)
	if w := s.Do("POST", "/workflows/"+id+"/rerun", ""); w.Code != 409 || apitest.Decode(t, w).Code != wire.CodeUnfinished {
		t.Errorf("rerun of a running workflow: got %d, %s", w.Code, w.Body)
	}
	m.Run(id, 0, `[1,2]`)
	m.RunParts(id, 1, `1`, ``)
	m.Skip(id, 2)
	m.Run(id, 3, `1`)

	// Only the failed part runs again, on the new release.
	m.Install(catalog, "2", map[string]string{"test.main.none": "a", "test.main.echo": "b2", "test.main.hypot": "c"})
	before := s.Workflow(t, id)
	if got := s.Rerun(t, id, ""); !slices.Equal(got, []string{"map", "join"}) {
		t.Errorf("after a failure, %v run again", got)
	}
	after := s.Workflow(t, id)
	if got, want := after.Statuses(), "STARTED: load SUCCESS, map SCHEDULED, join SCHEDULED, other SUCCESS"; got != want || after.Reruns != 1 {
		t.Errorf("after %d reruns: got %s, want %s", after.Reruns, got, want)
	}
	if after.Steps[0].Task != before.Steps[0].Task || after.Steps[1].Task == before.Steps[1].Task {
		t.Errorf("the tasks are %+v, before they were %+v", after.Steps, before.Steps)
	}
	task, err := m.Task(after.Steps[1].Task)
	if err != nil || task.Release != "2" || fsm.Key(task.Parts.GetEarlier()).String() != before.Steps[1].Task {
		t.Errorf("the task that runs again is %v, %v", task, err)
	}
	m.RunParts(id, 1, `1`, `2`)
	m.Run(id, 2, `3`)

	for _, test := range []struct {
		body string
		want []string
	}{
		{`{"only":"failed"}`, []string{}},
		{`{"only":"changed"}`, []string{}}, // map has already run with this code
		{`{"from":"join"}`, []string{"join"}},
	} {
		if got := s.Rerun(t, id, test.body); !slices.Equal(got, test.want) {
			t.Errorf("%s: %v run again, want %v", test.body, got, test.want)
		}
	}
	m.Run(id, 2, `3`)
	m.Install(catalog, "3", map[string]string{"test.main.none": "a", "test.main.echo": "b3", "test.main.hypot": "c"})
	if got := s.Rerun(t, id, `{"only":"changed"}`); !slices.Equal(got, []string{"map", "join"}) {
		t.Errorf("after a change of echo, %v run again", got)
	}
	if task, err = m.Task(s.Workflow(t, id).Steps[1].Task); err != nil || task.Parts != nil {
		t.Errorf("after a change, some parts keep their results: %v, %v", task, err)
	}
}

func TestRerunFaults(t *testing.T) {
	catalog := apitest.NewCatalog()
	s := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	m := apitest.WithState(t, s)
	m.Install(catalog, "1", nil)
	id := s.Start(t, `{"steps":[{"name":"load","type":"test.main.echo","args":{"value":1}},{"name":"b","type":"test.main.none","after":["load"]}]}`)
	m.Run(id, 0, ``)
	m.Skip(id, 1)
	for body, want := range map[string]string{
		`{"from":"laod"}`:                 `there is no step "laod"; did you mean "load"?`,
		`{"from":"load","only":"failed"}`: `Send {"from": STEP}, {"only": "failed"} or {"only": "changed"}.`,
		`{"only":"all"}`:                  `Send {"from": STEP}, {"only": "failed"} or {"only": "changed"}.`,
		`{"steps":["load"]}`:              `Cannot read the body: unknown field "steps"; the fields are from, only`,
	} {
		if a := apitest.Decode(t, s.Do("POST", "/workflows/"+id+"/rerun", body)); a.Message != want {
			t.Errorf("%s: got %q, want %q", body, a.Message, want)
		}
	}
	m.Install(catalog, "2", nil)
	catalog.ByKey["test.main.echo"].Params[0].Type.Kind = taskpacks.KindStr
	w := s.Do("POST", "/workflows/"+id+"/rerun", "")
	if apitest.WantStatus(t, w, 422); !strings.Contains(apitest.Decode(t, w).Message, "step load: its args do not fit the current release of its pack") {
		t.Errorf("with another type of argument: got %s", w.Body)
	}
	delete(catalog.ByKey, "test.main.echo")
	if w := s.Do("POST", "/workflows/"+id+"/rerun", ""); w.Code != 422 || !strings.Contains(w.Body.String(), "doesnt exist") {
		t.Errorf("without the function: got %d, %s", w.Code, w.Body)
	}
}

// TestTasksOfWorkflow: a task shows which step of a workflow it belongs to, and lists can filter by
// step. Such a task cannot be retried on its own.
func TestTasksOfWorkflow(t *testing.T) {
	s := apitest.New()
	m := apitest.WithState(t, s)
	id := s.Start(t, `{"steps":[{"name":"load","type":"test.main.none"},{"name":"map","type":"test.main.none","each":[1,2]}]}`)
	m.RunParts(id, 1, `1`, ``)
	var page struct {
		Items []struct {
			ID, Status, Workflow, Step string
			Part                       *int
		}
	}
	w := s.Do("GET", "/task?workflow="+id+"&step=map", "")
	apitest.WantStatus(t, w, 200)
	if err := json.Unmarshal(w.Body.Bytes(), &page); err != nil || len(page.Items) != 3 {
		t.Fatalf("got %s, %v", w.Body, err)
	}
	part, step := page.Items[0], page.Items[2]
	if part.Workflow != id || part.Step != "map" || *part.Part != 1 || part.Status != "FAILURE" || step.Part != nil {
		t.Errorf("got the part %+v and the step %+v", part, step)
	}
	w = s.Do("POST", "/task/"+part.ID+"/retry", "")
	if apitest.WantStatus(t, w, 409); !strings.Contains(apitest.Decode(t, w).Message, "pytasks workflow rerun "+id+" --from map") {
		t.Errorf("retry of a part: got %s", w.Body)
	}
	w = s.Do("POST", "/tasks/retry?workflow="+id, "")
	if apitest.WantStatus(t, w, 200); !strings.Contains(w.Body.String(), `"retried":0`) || !strings.Contains(w.Body.String(), "is a step of a workflow") {
		t.Errorf("retry of all tasks of a workflow: got %s", w.Body)
	}
	for query, want := range map[string]int{"workflow=" + id + "&step=mpa": 400, "step=map": 400, "workflow=" + fsm.Key{}.String(): 404} {
		if w := s.Do("GET", "/task?"+query, ""); w.Code != want {
			t.Errorf("%s: got %d, %s; want %d", query, w.Code, w.Body, want)
		}
	}
}

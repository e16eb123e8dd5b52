package site_test

import (
	"context"
	"strings"
	"sync"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
)

// TestCancelWhatIsShown: "Cancel all" uses the filters that are set when the user clicks, even if the
// list still shows other tasks.
func TestCancelWhatIsShown(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.LoopbackOnly = true })
	token := strings.TrimPrefix(s.Accounts.Add(t, "ann", []string{auth.TasksRead, auth.TasksWrite}, nil), "Bearer ")
	tasks := map[string]*fsm.Task{}
	for id, taskType := range map[string]string{"a": "lab.main.train", "b": "test.main.echo"} {
		tasks[id] = apitest.EndedAs(id, func(t *fsm.Task) { t.Type, t.Status, t.Owner = taskType, fsm.Status_STARTED, "" })
	}
	var mu sync.Mutex
	var cancelled []string
	found := func(f fsm.Filter) (list []*fsm.Task) {
		for _, task := range tasks {
			if f.Type == "" || f.Type == "*train*" && task.Type == "lab.main.train" {
				list = append(list, task)
			}
		}
		return list
	}
	s.Tasks.OnList = func(f fsm.Filter) (fsm.Page, error) { return fsm.Page{Tasks: found(f)}, nil }
	s.Tasks.OnCount = func(f fsm.Filter) (counts fsm.StatusCounts, err error) {
		counts.Tasks[fsm.Status_STARTED] = len(found(f))
		return counts, nil
	}
	s.Tasks.OnCancel = func(_ context.Context, id string) (*fsm.Outcome, error) {
		mu.Lock()
		defer mu.Unlock()
		cancelled = append(cancelled, id)
		return &fsm.Outcome{Status: fsm.Status_REVOKED}, nil
	}

	p, server := openWithToken(t, s, token)
	p.Goto(server.URL + "/?signed-in#tasks?status=STARTED")
	p.Until(`document.querySelectorAll("main tbody tr").length === 2`)
	p.Fill("input[name=type]", "train")
	p.ClickNamed("button", "Cancel all")
	p.Until(`document.querySelector("dialog").innerText.includes("Running, type contains “train”")`)
	p.ClickNamed("button", "Cancel 1 task")
	p.Until(`document.querySelector("dialog").innerText.includes("1 of 1 cancelled.")`)
	mu.Lock()
	defer mu.Unlock()
	if len(cancelled) != 1 || cancelled[0] != "a" {
		t.Errorf("cancelled %v, want only a", cancelled)
	}
	p.CheckConsoleAndRequests()
}

// TestListedNumbers: the list shows arguments as they were written, even if JavaScript has no such number.
func TestListedNumbers(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.LoopbackOnly = true })
	token := strings.TrimPrefix(s.Accounts.Add(t, "ann", []string{auth.TasksRead}, nil), "Bearer ")
	task := apitest.EndedAs("a", func(t *fsm.Task) {
		t.Status, t.Error, t.Args = fsm.Status_SUCCESS, nil, []byte(`{"seed":3544790567247868102,"rates":[1.0,1e400]}`)
	})
	s.Tasks.OnList = func(fsm.Filter) (fsm.Page, error) { return fsm.Page{Tasks: []*fsm.Task{task}}, nil }
	s.Tasks.OnCount = func(fsm.Filter) (counts fsm.StatusCounts, err error) {
		counts.Tasks[fsm.Status_SUCCESS] = 1
		return counts, nil
	}

	p, server := openWithToken(t, s, token)
	p.Goto(server.URL + "/?signed-in#tasks")
	got := p.Until(`document.querySelector("main tbody tr").innerText.match(/seed=.*/)`)
	if want := "seed=3544790567247868102, rates=[1.0,1e400]"; !strings.Contains(got, want) {
		t.Errorf("got the row %q, want %q", got, want)
	}
	p.CheckConsoleAndRequests()
}

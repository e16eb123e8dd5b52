package site_test

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/packs"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/node/test/browser"
)

// TestRunAgainKeepsOptions: the form for running a task again submits it with the options of the earlier one.
func TestRunAgainKeepsOptions(t *testing.T) {
	p := browser.Open(t)
	for id, options := range map[string]string{
		"all": `"retry":{"max_attempts":4,"on":["ConnectionError","timeout"],"initial":7,"factor":3,"max":90,"jitter":0},
			"limit":{"key":"db","running":3,"rate":"10/m"},"expires":"10m","deadline":"2999-01-02T15:04:05Z","cache":"7d",
			"priority":7,"timeout":1.5,"tags":["a","b"],"where":{"zone":"eu"},"cpu":0.5,"memory":"1GB"`,
		"once": `"retry":{"max_attempts":2,"on":[]},"deadline":30,"cache":true`,
	} {
		// The page of the case before is still open, and reads the tasks of its own server.
		s := apitest.New(func(o *httpapi.Options) { o.Packs, o.LoopbackOnly = addPack{}, true })
		apitest.WantStatus(t, s.Do("POST", "/task", `{"type":"test.main.add","args":{"x":1,"y":2},`+options+`}`), 200)
		want := s.Tasks.Last(t)
		s.Tasks.Tasks[id] = &fsm.Task{
			Key: want.Key, CustomId: id, Type: want.Type, Args: want.Args, Status: fsm.Status_FAILURE, Priority: want.Priority,
			Retry: want.Retry, Limit: want.Limit, Expires: want.Expires, Deadline: want.Deadline, TimeoutMs: want.TimeoutMs,
			Cache: &fsm.TaskCache{Options: want.Cache}, Tags: want.Tags, Where: want.Where, Resources: want.Resources,
		}
		s.Tasks.OnWait = func(context.Context, string) (*fsm.Task, error) { return s.Tasks.Tasks[id], nil }
		server := httptest.NewServer(s)
		defer server.Close()
		p.Goto(server.URL + "/?" + id + "#run/test.main.add?from=" + id)
		p.ClickNamed("button", "Run")
		p.Until(`/failure|failed/i.test(document.querySelector(".result")?.textContent)`)
		got := proto.CloneOf(s.Tasks.Last(t))
		if string(got.Key) == string(want.Key) {
			t.Fatal("the form has submitted nothing")
		}
		if got.Key = want.Key; !proto.Equal(got, want) {
			t.Errorf("%s: got\n%v\nwant\n%v", id, got, want)
		}
	}
}

// addPack has the task test.main.add.
type addPack struct{ packs.Packs }

func (addPack) List() []wire.Pack {
	schema := `{"type":"object","properties":{"x":{"type":"integer"},"y":{"type":"integer"}},"required":["x","y"]}`
	return []wire.Pack{{Name: "test", Tasks: []wire.PackTask{{Type: "test.main.add", Schema: []byte(schema)}}}}
}

// TestFindTaskByBeginning: the dashboard completes generated ids, but none that a user chose.
func TestFindTaskByBeginning(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Packs, o.LoopbackOnly = addPack{}, true })
	const generated = "019b6f2e-0000-7000-8000-000000000001"
	key, _ := fsm.ParseKey(generated)
	for _, id := range []string{"", "order-123", "12345", "019b6f2e-mine", "abcdef01-0000-7000-8000-000000000000"} {
		task := &fsm.Task{Key: key[:], CustomId: id, Type: "test.main.add", Args: []byte("{}"), Status: fsm.Status_SUCCESS}
		s.Tasks.Tasks[task.ID()] = task
	}
	s.Tasks.OnList = func(f fsm.Filter) (page fsm.Page, err error) {
		for id, task := range s.Tasks.Tasks {
			if strings.HasPrefix(id, f.Prefix) {
				page.Tasks = append(page.Tasks, task)
			}
		}
		return page, nil
	}
	s.Tasks.OnLog = func(string, bool, func([]byte) error) error { return nil }
	server := httptest.NewServer(s)
	defer server.Close()
	p := browser.Open(t)
	for _, text := range []string{"order-12", "1234", "abcdef01"} {
		p.Goto(server.URL + "/#task/" + text)
		p.Until(`document.querySelector("main").textContent.includes("There is no task with the id ` + text + `.")`)
	}
	p.Goto(server.URL + "/#task/019b6f2e")
	p.Until(`location.hash === "#task/` + generated + `"`)
}

// TestDashboardIgnoresFiles: the dashboard reads .pytasksignore like the command line.
func TestDashboardIgnoresFiles(t *testing.T) {
	server := httptest.NewServer(apitest.New(func(o *httpapi.Options) { o.Packs, o.LoopbackOnly = addPack{}, true }))
	defer server.Close()
	p := browser.Open(t)
	p.Goto(server.URL + "/#run")
	got := p.Eval(`(async () => {
		const { withoutIgnored } = await import(new URL("lib/ignore.js", document.querySelector("script[src]").src));
		const rules = "\ufeff# secrets\r\n.env*\r\n!.env.example\r\n/data/\r\nsub/**/[!x].csv\r\n";
		const names = ".pytasksignore .env .env.example data/a main.py sub/.env.local sub/data/x.csv sub/data/y.csv";
		const files = names.split(" ").map((name) => ({ path: "pack/" + name, content: new Blob([rules]) }));
		return (await withoutIgnored(files)).map(({ path }) => path.slice(5)).join(" ");
	})()`)
	if want := ".pytasksignore .env.example main.py sub/data/x.csv"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

package packs

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"pytasks/httpapi/event"
	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/test/harness"
)

const exactPack = `
import math
from pytasks import task

@task(exact=True)
def make(name: str):
    return {
        "pairs": ((1, math.inf), (2, 3)), "inf": math.inf, "empty": (), "large": bytes(1 << 20),
        "many": [(i, "x") for i in range(3000)], "lookalike": {"$pytasks": "tuple", "value": [1]},
    }[name]

@task(exact=True)
def same(value):
    return value

@task(exact=True, cache=True)
def show(value):
    return repr(value)[:60]

@task
def total(*numbers: int, **factors: float) -> str:
    return "%d %r" % (sum(numbers), factors)
`

const (
	tupleTag = `{"$pytasks":"tuple","value":[1,2]}`
	infTag   = `{"$pytasks":"float","value":null,"as":"float","text":"inf"}`
)

var exactValues = []string{wire.ValuesHeader, wire.ValuesExact}

// TestTags sends values with tags through a cluster, and looks at them in the ways that do not need Python.
func TestTags(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3)
	if a := ps[2].Request(200, "GET", "/ping", "", exactValues...); a.Header.Get(wire.ValuesHeader) == "" {
		t.Error("a new cluster is ready, but takes no tags yet")
	}
	ps[0].CLI("pack", "install", harness.WriteFolder(t, "v", "main.py", exactPack), "--addr", ps[0].URL)
	ps.WaitPackReady("v", 3)
	for name, test := range map[string]func(*testing.T, *harness.Process){
		"plain view": testPlainView, "cache": testCacheOfTags, "workflows": testTagsInWorkflows,
		"schedules": testTagsInSchedules, "command line": testTagsInCLI,
	} {
		t.Run(name, func(t *testing.T) { test(t, ps[1]) })
	}
}

func runWith(t *testing.T, p *harness.Process, taskType, args string, headers ...string) (task client.Task) {
	t.Helper()
	if err := json.Unmarshal(p.Request(200, "POST", "/run/"+taskType+"?wait=30s", args, headers...).Body, &task); err != nil {
		t.Fatal(err)
	}
	return task
}

func testPlainView(t *testing.T, p *harness.Process) {
	const pairs = `[[1,null],[2,3]]`
	task := runWith(t, p, "v.main.make", `{"name":"pairs"}`)
	for path, want := range map[string]string{
		"/task/" + task.ID:            `"result":` + pairs,
		"/task?fields=result":         `"result":` + pairs,
		"/task/" + task.ID + "/items": `{"item":[1,null]}` + "\n" + `{"item":[2,3]}`,
	} {
		harness.CheckContains(t, string(p.Request(200, "GET", path, "").Body), want)
	}
	harness.CheckContains(t, string(p.Request(200, "POST", "/tasks/wait", `{"ids":["`+task.ID+`"]}`).Body), pairs)
	err := p.ReadEvents(t.Context(), "0-0", func(e *event.Event) bool {
		if e.Task == task.ID && e.Result != nil && string(e.Result) != pairs {
			t.Errorf("the event has the result %s, want %s", e.Result, pairs)
		}
		return e.Task != task.ID || e.Result == nil
	})
	if err != nil {
		t.Error(err)
	}
	if got := runWith(t, p, "v.main.make", `{"name":"many"}`).Result; !strings.HasSuffix(string(got), `[2999,"x"]]`) {
		t.Errorf("a result on disk ends in %s", got[max(0, len(got)-100):])
	}

	// Without the header, what looks like a tag is data, for packs of all kinds.
	for _, taskType := range []string{"v.main.same", "test.main.echo"} {
		if got := runWith(t, p, taskType, `{"value":`+tupleTag+`}`).Result; string(got) != tupleTag {
			t.Errorf("%s returned %s, want %s", taskType, got, tupleTag)
		}
	}
	if got := runWith(t, p, "test.main.echo", `{"value":`+tupleTag+`}`, exactValues...).Result; string(got) != `[1,2]` {
		t.Errorf("a Go pack got %s, want the plain view", got)
	}
}

func testCacheOfTags(t *testing.T, p *harness.Process) {
	for _, cached := range []bool{false, true} {
		for value, want := range map[string]string{tupleTag: "(1, 2)", `[1,2]`: "[1, 2]", infTag: "inf", `null`: "None"} {
			task := runWith(t, p, "v.main.show", `{"value":`+value+`}`, exactValues...)
			if string(task.Result) != `"`+want+`"` || task.Cached != cached {
				t.Errorf("%s: got %s, cached: %v; want %s, %v", value, task.Result, task.Cached, want, cached)
			}
		}
	}
}

func testTagsInWorkflows(t *testing.T, p *harness.Process) {
	const show, whole = `"type":"v.main.show",`, `"args":{"value":{"$from":"a"}}`
	for _, tt := range []struct{ made, step, want string }{
		{"pairs", show + whole, `"((1, inf), (2, 3))"`},
		{"pairs", show + `"args":{"value":{"$from":"a","path":"/0/1"}}`, `"inf"`},
		{"pairs", show + `"args":{"value":{"$pytasks":"tuple","value":[{"$from":"a","path":"/1"}]}}`, `"((2, 3),)"`},
		{"pairs", show + `"each":{"$from":"a"},"args":{"value":{"$item":"/1"}}`, `["inf","3"]`},
		{"pairs", show + `"each":` + tupleTag + `,"args":{"value":{"$item":""}}`, `["1","2"]`},
		{"pairs", `"type":"v.main.same","each":{"$from":"a"},"args":{"value":{"$item":""}}},` +
			`{"name":"c",` + show + `"args":{"value":{"$from":"b"}}`, `"[(1, inf), (2, 3)]"`},
		{"many", show + `"args":{"value":{"$from":"a","path":"/2999"}}`, `"(2999, 'x')"`},
		{"lookalike", show + `"args":{"value":{"$from":"a","path":"/value"}}`, `"result":"[1]"`},
		{"inf", show + `"if":{"$from":"a"},` + whole, `"inf"`},
		{"empty", show + `"if":{"$from":"a"},` + whole, "SKIPPED"},
		{"large", show + whole, `"b'\\x00`},
		{"large", show + `"args":{"value":{"$from":"a","path":"/0"}}`, "cannot look into this bytes"},
		{"large", show + `"each":{"$from":"a"},"args":{"value":1}`, "cannot look into this bytes"},
		{"pairs", `"type":"test.main.echo","args":{"value":[{"$from":"a","path":"/1"}]}`, `"result":[[2,3]]`},
		{"inf", `"type":"test.main.echo",` + whole, "is not written in Python"},
	} {
		body := fmt.Sprintf(`{"steps":[{"name":"a","type":"v.main.make","args":{"name":%q}},{"name":"b",%s}]}`, tt.made, tt.step)
		if got := p.Request(200, "POST", "/workflows?wait=30s", body, exactValues...).Body; !strings.Contains(string(got), tt.want) {
			t.Errorf("%s, then %s: got %.2000s, want %s", tt.made, tt.step, got, tt.want)
		}
	}
}

func testTagsInSchedules(t *testing.T, p *harness.Process) {
	schedule := func(value string) string {
		return `{"name":"s","cron":"@yearly","task":{"type":"v.main.show","args":{"value":` + value + `}}}`
	}
	p.Request(200, "POST", "/schedules", schedule(tupleTag))
	harness.CheckContains(t, string(p.Request(200, "POST", "/schedules/s/run?wait=30s", "").Body), `"result":"{'$pytasks'`)

	pairs := func(n int) string { return "[" + strings.Repeat(tupleTag+",", n) + "0]" }
	p.Request(413, "POST", "/schedules", schedule(pairs(12_000)), exactValues...)
	p.Request(200, "POST", "/schedules", schedule(pairs(10_000)), exactValues...) // only its plain view fits in 64 KiB
	harness.CheckContains(t, string(p.Request(200, "GET", "/schedules/s", "").Body), `{"value":[[1,2],[1,2],`)
	harness.CheckContains(t, string(p.Request(200, "POST", "/schedules/s/run?wait=30s", "").Body), `"result":"[(1, 2), (1, 2), `)
}

func testTagsInCLI(t *testing.T, p *harness.Process) {
	cli := func(args ...string) string { return p.CLI(append(args, "--addr", p.URL)...) }
	harness.CheckContains(t, cli("run", "v.main.make", "name=pairs", "--wait"), "\n[[1,null],[2,3]]\n", "((1,inf),(2,3))")
	harness.CheckContains(t, cli("run", "v.main.total", "numbers=[1,2]", "scale=0.5", "--wait"), `"3 {'scale': 0.5}"`)

	id := runWith(t, p, "v.main.same", `{"value":[`+tupleTag+`,`+infTag+`]}`, exactValues...).ID
	harness.CheckContains(t, cli("task", "get", id), `{"value":[(1,2),inf]}`)
	harness.CheckContains(t, cli("task", "get", id, "--json"), `"result":[[1,2],null]`)
	harness.CheckContains(t, cli("task", "retry", id, "--wait"), "[(1,2),inf]")

	id = runWith(t, p, "v.main.make", `{"name":"large"}`).ID
	harness.CheckContains(t, cli("task", "get", id), "pytasks task files "+id+" --save")
	harness.CheckContains(t, cli("task", "files", id), "value.bin", "(result)")
}

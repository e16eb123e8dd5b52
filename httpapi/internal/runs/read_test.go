package runs_test

import (
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// TestProgress follows a program with ten calls, which it sends in three chunks.
func TestProgress(t *testing.T) {
	c := newCluster(t)
	ann := c.ann
	apitest.WantStatus(t, ann.send("GET /runs/r", ""), 404)
	first := ann.submit(`"run":"r","calls":4`)
	ann.wantRun(wire.RunRunning, wire.RunCounts{Waiting: 4})
	ask[wire.Run](ann, "PUT /runs/r", `{"total":10,"seconds":8}`)
	subtask := c.start(first).submit(`"run":"another","calls":7`)
	if got := ann.wantRun(wire.RunRunning, wire.RunCounts{Total: 10, Running: 4, Waiting: 6, Unsent: 6}); got.Subtasks != (wire.RunCounts{Waiting: 1}) {
		t.Errorf("the subtasks are %+v, want one that waits", got.Subtasks)
	}

	c.end(subtask, fsm.Status_FAILURE)
	c.end(first, fsm.Status_SUCCESS)
	got := ann.wantRun(wire.RunRunning, wire.RunCounts{Total: 10, Done: 4, Waiting: 6, Unsent: 6})
	if want := got.Seconds * 6 / 4; got.Seconds < 8 || got.Left < want-0.1 || got.Left > want+0.1 {
		t.Errorf("after %v s, %v s are left; want %v", got.Seconds, got.Left, want)
	}
	c.ahead = 5 * time.Second
	if got := ask[wire.Run](ann, "GET /runs/r", "").Pending; !strings.Contains(got, "program") {
		t.Errorf("the reason is %q, want that the program sends nothing", got)
	}
	c.ahead = time.Minute
	got = ann.wantRun(wire.RunStopped, wire.RunCounts{Total: 10, Done: 4, Waiting: 6, Unsent: 6})
	if retry := ask[wire.Retried](ann, "POST /runs/r/retry", ""); len(retry.Warnings) != 1 || got.Pending == "" {
		t.Errorf("the run says %q, and a retry %q; want both to say that calls were not sent", got.Pending, retry.Warnings)
	}

	c.ahead = 0
	for _, id := range ann.submitMany(2, `"run":"r","calls":3`) {
		c.end(id, fsm.Status_SUCCESS)
	}
	ask[wire.RunCancellation](ann, "POST /runs/r/cancel", "") // too late to change anything
	got = ann.wantRun(wire.RunSuccess, wire.RunCounts{Total: 10, Done: 10})
	if u := got.Usage; got.Left != 0 || u.CPU != 2 || u.PeakMemory != 1<<20 || u.Phases.Computing != 0.004 ||
		got.Subtasks != (wire.RunCounts{Total: 1, Failed: 1}) || !slices.Equal(got.Types, []string{"test.main.none"}) {
		t.Errorf("the finished run is %+v", got)
	}
}

// TestReportedCalls checks how the numbers of a program add to those of its one task, which has two calls.
func TestReportedCalls(t *testing.T) {
	c := newCluster(t)
	c.end(c.ann.submit(`"run":"r","calls":2`), fsm.Status_SUCCESS)
	for _, tt := range []struct {
		report, status string
		calls          wire.RunCounts
	}{
		{`{}`, wire.RunSuccess, wire.RunCounts{Total: 2, Done: 2}},
		{`{"total":1}`, wire.RunSuccess, wire.RunCounts{Total: 2, Done: 2}},
		{`{"total":5,"reused":3}`, wire.RunSuccess, wire.RunCounts{Total: 5, Done: 5, Reused: 3}},
		{`{"total":3,"failed":1}`, wire.RunFailure, wire.RunCounts{Total: 3, Done: 2, Failed: 1}},
		{`{"total":5,"dropped":9}`, wire.RunCancelled, wire.RunCounts{Total: 5, Done: 2, Cancelled: 3}},
		{`{"total":5,"dropped":1}`, wire.RunRunning, wire.RunCounts{Total: 5, Done: 2, Cancelled: 1, Waiting: 2, Unsent: 2}},
		{`{"correction":{"done":-1,"failed":1,"running":-1}}`,
			wire.RunFailure, wire.RunCounts{Total: 2, Done: 1, Failed: 1}},
		{`{"start":true}`, wire.RunRunning, wire.RunCounts{}},
	} {
		if got := ask[wire.Run](c.ann, "PUT /runs/r", tt.report); got.Status != tt.status || got.Calls != tt.calls {
			t.Errorf("%s: got %s with %+v, want %s with %+v", tt.report, got.Status, got.Calls, tt.status, tt.calls)
		}
	}
}

// TestList checks the order and the filters of GET /runs, and GET /usage.
func TestList(t *testing.T) {
	c := newCluster(t)
	ann, bob, eve := c.ann, c.user("bob"), c.user("eve", auth.TasksRead)
	ask[wire.Run](ann, "PUT /runs/running", `{"total":1,"seconds":30}`)
	ask[wire.Run](ann, "PUT /runs/older", `{"total":1,"reused":1,"seconds":20}`)
	ask[wire.Run](ann, "PUT /runs/newer", `{"total":1,"failed":1,"seconds":10}`)
	c.end(bob.submit(`"run":"bobs"`), fsm.Status_SUCCESS)
	c.end(bob.submit(`"priority":1`), fsm.Status_SUCCESS)
	c.end(ann.submit(`"priority":1`), fsm.Status_SUCCESS)
	for _, tt := range []struct {
		by          caller
		query, want string
	}{
		{ann, "", "running newer older"}, {bob, "", "bobs"}, {eve, "", "running bobs newer older"},
		{eve, "owner=bob", "bobs"}, {eve, "status=success", "bobs older"},
		{ann, "limit=2", "running newer and more"}, {ann, "limit=3", "running newer older"},
	} {
		list := ask[wire.RunList](tt.by, "GET /runs?"+tt.query, "")
		var got []string
		for _, r := range list.Items {
			got = append(got, r.Name)
		}
		if list.More {
			got = append(got, "and more")
		}
		if got := strings.Join(got, " "); got != tt.want {
			t.Errorf("?%s: got %q, want %q", tt.query, got, tt.want)
		}
	}
	for by, want := range map[caller]string{bob: "bob 2 1;", eve: "ann 1 0.5;bob 2 1;"} {
		got := ""
		for _, u := range ask[wire.UsageList](by, "GET /usage", "").Users {
			got += fmt.Sprint(u.Owner, " ", u.Tasks, " ", u.Usage.CPU, ";")
		}
		if got != want {
			t.Errorf("the tasks and CPU seconds are %q, want %q", got, want)
		}
	}
}

// TestTasksOfRun checks the filter run, and the timeline. Each user has their own names.
func TestTasksOfRun(t *testing.T) {
	c := newCluster(t)
	ann, eve := c.ann, c.user("eve", auth.TasksRead)
	first := ann.submit(`"run":"r","calls":3`)
	eves := eve.submit(`"run":"r"`)
	ann.submit(`"run":"other"`)
	second := ann.submit(`"run":"r"`)
	for query, want := range map[string][]string{"run=r": {eves}, "run=r&owner=ann": {second, first}, "run=none": nil} {
		var got []string
		for _, task := range ask[struct{ Items []wire.Task }](eve, "GET /task?"+query, "").Items {
			got = append(got, task.ID)
		}
		if !slices.Equal(got, want) {
			t.Errorf("?%s: got %v, want %v", query, got, want)
		}
	}

	if got := ask[wire.Timeline](ann, "GET /runs/r/timeline", ""); got.Bottleneck != nil || len(got.Workers) > 0 {
		t.Errorf("before any task has run, the timeline is %+v", got)
	}
	c.end(first, fsm.Status_FAILURE)
	c.end(eves, fsm.Status_SUCCESS)
	got := ask[wire.Timeline](ann, "GET /runs/r/timeline", "")
	if got.Bottleneck == nil || got.More || len(got.Workers) != 1 || got.Workers[0].Node != "ada" || len(got.Workers[0].Spans) != 1 {
		t.Fatalf("the timeline is %+v, want one span on ada", got)
	}
	if s := got.Workers[0].Spans[0]; s.Task != first || s.Tasks != 1 || s.Calls != 3 || s.Failed != 1 {
		t.Errorf("the span is %+v, want the failed task %s", s, first)
	}
	if got := ask[wire.Timeline](ann, "GET /runs/r/timeline?width=0", ""); got.Bottleneck == nil || len(got.Workers) > 0 {
		t.Errorf("without a width, the timeline is %+v, want only the bottleneck", got)
	}
}

// TestNamesStayText sends names that mean something in URLs, JSON or HTML.
func TestNamesStayText(t *testing.T) {
	c := newCluster(t)
	for _, name := range []string{`<b>"a" & \ 'b'`, "50% + a?b=c#d", "%2F", "...", " ", strings.Repeat("😀", wire.MaxRunName)} {
		text, _ := json.Marshal(name)
		id, path := c.ann.submit(`"run":`+string(text)), "/runs/"+url.PathEscape(name)
		run, task := ask[wire.Run](c.ann, "PUT "+path, `{}`), ask[wire.Task](c.ann, "GET /task/"+id, "")
		cancelled := ask[wire.RunCancellation](c.ann, "POST "+path+"/cancel", "").Cancelled
		if run.Name != name || run.Calls.Waiting != 1 || task.Run != name || cancelled != 1 {
			t.Errorf("%q: got the run %+v, a task of %q, and %d cancelled tasks", name, run, task.Run, cancelled)
		}
	}
}

func TestBadRequests(t *testing.T) {
	c := newCluster(t)
	c.ann.submit(`"run":"r"`)
	for _, request := range []string{
		"GET /runs?status=PENDING", "GET /runs?limit=0", "GET /runs?limit=1001", "GET /runs?limit=x",
		"GET /runs/r/timeline?from=-1", "GET /runs/r/timeline?to=NaN", "GET /runs/r/timeline?to=Inf", "GET /runs/r/timeline?from=x",
		"GET /runs/r/timeline?width=-1", "GET /runs/r/timeline?width=4001", "GET /runs/r/timeline?width=1.5",
		"GET /runs/r/resume?cursor=x", "GET /runs/r/resume?owner=bob", "PUT /runs/r?owner=bob {}",
		`PUT /runs/r {"total":-1}`, `PUT /runs/r {"reused":1000000000001}`, `PUT /runs/r {"seconds":1e300}`,
		`PUT /runs/r {"total":"1"}`, `PUT /runs/r []`, `PUT /runs/r `,
		"PUT /runs/a%0Ab {}", "PUT /runs/%FF {}", "PUT /runs/.. {}", "PUT /runs/" + strings.Repeat("r", wire.MaxRunName+1) + " {}",
	} {
		parts := append(strings.SplitN(request, " ", 3), "")
		if w := c.ann.send(parts[0]+" "+parts[1], parts[2]); w.Code != 400 {
			t.Errorf("%s: got %d %s, want 400", request, w.Code, w.Body)
		}
	}
	for _, request := range []string{"GET /runs/x/timeline", "GET /runs/x/resume", "POST /runs/x/cancel", "POST /runs/x/retry"} {
		if w := c.ann.send(request, ""); w.Code != 404 {
			t.Errorf("%s: got %d %s, want 404", request, w.Code, w.Body)
		}
	}
	if got := ask[wire.RunList](c.ann, "GET /runs", "").Items; len(got) != 1 {
		t.Errorf("the runs are %+v, want only r", got)
	}
}

// TestBelowLevel4 checks that everything about runs is refused during an upgrade, and that other tasks still work.
func TestBelowLevel4(t *testing.T) {
	c := newCluster(t)
	c.state.level = fsm.Level3
	for request, body := range map[string]string{
		"GET /runs": "", "GET /runs/r": "", "PUT /runs/r": "{}", "GET /runs/r/timeline": "", "GET /runs/r/resume": "",
		"POST /runs/r/cancel": "", "POST /runs/r/retry": "", "GET /usage": "", "POST /task": taskWith(`"run":"r"`),
	} {
		if w := c.ann.send(request, body); w.Code != 409 || apitest.Decode(t, w).Code != wire.CodeUpgradeNeeded {
			t.Errorf("%s: got %d %s, want 409", request, w.Code, w.Body)
		}
	}
	c.ann.submit(`"calls":2`)
}

// keyed returns the options of a task of the run r with one resume key for each letter.
func keyed(letters string) string {
	var keys []string
	for _, letter := range letters {
		keys = append(keys, string(letter)+strings.Repeat("A", wire.ResumeKeyLen-1))
	}
	text, _ := json.Marshal(keys)
	return `"run":"r","resume_keys":` + string(text)
}

// wantResumable checks the first letters of the keys that a program gets when it starts the run r again.
func (c caller) wantResumable(want string) {
	c.t.Helper()
	got := ""
	for _, task := range ask[wire.ResumableTasks](c, "GET /runs/r/resume", "").Items {
		for _, key := range task.Keys {
			got += key[:1]
		}
	}
	if got != want {
		c.t.Fatalf("got the keys %q, want %q", got, want)
	}
}

// TestResume checks which tasks a program gets when it starts again.
func TestResume(t *testing.T) {
	c := newCluster(t)
	ann := c.ann
	c.end(ann.submit(keyed("ab")), fsm.Status_SUCCESS)
	failed := ann.submit(keyed("c"))
	c.end(failed, fsm.Status_FAILURE)
	c.start(ann.submit(keyed("d")))
	ann.submit(keyed("e"))
	ask[wire.Task](ann, "POST /task/"+ann.submit(keyed("x"))+"/cancel", "")
	ann.submit(`"run":"r"`)
	c.user("bob").submit(keyed("y"))
	ask[wire.Run](ann, "PUT /runs/r", `{"start":true}`)
	ann.wantResumable("edcab")

	retry := ask[wire.Task](ann, "POST /task/"+failed+"/retry", "").ID
	ann.wantResumable("cedcab")
	if got := ask[wire.ResumableTasks](ann, "GET /runs/r/resume", "").Items[0]; got.ID != retry || got.Status != "PENDING" {
		t.Errorf("the newest task is %+v, want the pending retry %s", got, retry)
	}
}

// TestResumeAfterChanges checks that a program gets no result of other code, or of other variables.
func TestResumeAfterChanges(t *testing.T) {
	c := newCluster(t)
	ann := c.ann
	install := func(release string) {
		c.install(release, map[string]string{"test.main.none": "unchanged"})
		c.catalog.ByKey["test.main.none"].Secrets = []string{"KEY"}
	}
	set := func(name string) {
		c.must(&fsm.Command{Kind: &fsm.Command_EnvPut{EnvPut: &fsm.EnvPut{Name: name, Pack: "test", Sealed: []byte("new")}}})
	}
	install("1")
	c.end(ann.submit(keyed("a")), fsm.Status_SUCCESS)
	follower := ann.submit(keyed("f") + `,"release":"latest"`)
	ann.wantResumable("fa")

	install("2")
	c.must(&fsm.Command{Kind: &fsm.Command_Tick{Tick: &fsm.Tick{Limit: 10}}})
	c.end(follower, fsm.Status_SUCCESS)
	c.end(ann.submit(keyed("b")), fsm.Status_SUCCESS)
	ann.wantResumable("b")

	install("1")
	ann.wantResumable("a") // the follower has run on release 2
	set("UNUSED")
	ann.wantResumable("a")
	set("KEY")
	ann.wantResumable("")
	ann.submit(keyed("c"))
	ann.wantResumable("c")
	delete(c.catalog.ByKey, "test.main.none")
	ann.wantResumable("")
}

// TestResumeScript checks the tasks of scripts, whose keys name their version. A retry on another version has a
// result that does not belong to those keys.
func TestResumeScript(t *testing.T) {
	c := newCluster(t)
	ann, old, changed := c.ann, "script+old", "script+new"
	c.install(old, nil)
	c.install(changed, nil)
	same, other := ann.submit(keyed("a")+`,"release":"`+old+`"`), ann.submit(keyed("b")+`,"release":"`+old+`"`)
	c.end(same, fsm.Status_FAILURE)
	c.end(other, fsm.Status_FAILURE)
	ask[wire.Task](ann, "POST /task/"+same+"/retry", "")
	ask[wire.Task](ann, "POST /task/"+other+"/retry?release="+url.QueryEscape(changed), "")
	ann.wantResumable("aba")
}

// TestResumeAnyRelease checks that only a caller who may send code leaves results for other versions of a script.
// Those outlive their release, but not a change of their variables.
func TestResumeAnyRelease(t *testing.T) {
	c := newCluster(t)
	coder, release := c.user("coder", auth.TasksWrite, auth.PacksWrite), `,"release":"script+old"`
	c.install("script+old", nil)
	for _, spec := range c.catalog.ByKey {
		spec.Secrets = []string{"KEY"}
	}
	c.ann.submit(keyed("a") + release)
	coder.submit(keyed("b") + release)
	c.state.level = fsm.Level4
	coder.submit(keyed("c") + release)
	if got := ask[wire.ResumableTasks](c.ann, "GET /runs/r/resume", "").Items[0]; got.AnyRelease {
		t.Errorf("got %+v, want a task that only its own release can use", got)
	}
	clear(c.catalog.ByKey)
	c.ann.wantResumable("")
	coder.wantResumable("b")
	c.must(&fsm.Command{Kind: &fsm.Command_EnvPut{EnvPut: &fsm.EnvPut{Name: "KEY", Pack: "test", Sealed: []byte("new")}}})
	coder.wantResumable("")
}

// TestResumePages reads more keys than fit on one page.
func TestResumePages(t *testing.T) {
	c := newCluster(t)
	want := c.ann.submitMany(52, keyed(strings.Repeat("k", wire.MaxResumeKeys)))
	first := ask[wire.ResumableTasks](c.ann, "GET /runs/r/resume", "")
	second := ask[wire.ResumableTasks](c.ann, "GET /runs/r/resume?cursor="+first.NextCursor, "")
	var got []string
	for _, task := range append(first.Items, second.Items...) {
		got = append(got, task.ID)
	}
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) || second.NextCursor != "" {
		t.Errorf("the pages have %d and %d tasks, want each of %d once", len(first.Items), len(second.Items), len(want))
	}
}

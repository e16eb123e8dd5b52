package runs_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

// TestCancelAndRetry stops a run with tasks in every state, and lets it go on.
func TestCancelAndRetry(t *testing.T) {
	c := newCluster(t)
	ann, bob := c.ann, c.user("bob")
	ask[wire.Run](ann, "PUT /runs/r", `{"total":12}`)
	ids := ann.submitMany(4, `"run":"r","calls":2`)
	c.end(ids[0], fsm.Status_SUCCESS)
	c.end(ids[1], fsm.Status_FAILURE)
	subtask := c.start(ids[2]).submit(`"priority":1`)
	bob.submit(`"run":"r"`)
	outside := ann.submit(`"priority":1`)

	for _, want := range []int{3, 0} {
		if got := ask[wire.RunCancellation](ann, "POST /runs/r/cancel", "").Cancelled; got != want {
			t.Errorf("cancelled %d tasks, want %d", got, want)
		}
	}
	late := ask[wire.Task](ann, "POST /task", taskWith(`"run":"r","calls":4`))
	if late.Status != "REVOKED" {
		t.Errorf("a late task is %s, want REVOKED", late.Status)
	}
	for _, id := range []string{ids[2], ids[3], subtask, late.ID} {
		if got := ask[wire.Task](ann, "GET /task/"+id, "").Reason; got != fsm.ReasonRunCancelled {
			t.Errorf("task %s has the reason %q, want %q", id, got, fsm.ReasonRunCancelled)
		}
	}
	ann.wantRun(wire.RunCancelled, wire.RunCounts{Total: 12, Done: 2, Failed: 2, Cancelled: 8})
	bob.wantRun(wire.RunRunning, wire.RunCounts{Waiting: 1})
	c.end(outside, fsm.Status_SUCCESS)

	retries := ask[wire.Retried](ann, "POST /runs/r/retry", "").IDs
	if again := ask[wire.Retried](ann, "POST /runs/r/retry", ""); len(retries) != 4 || again.Retried != 0 {
		t.Fatalf("retried %d tasks, and then %d; want the 4 that are not subtasks, and then none", len(retries), again.Retried)
	}
	ann.wantRun(wire.RunRunning, wire.RunCounts{Total: 12, Done: 2, Waiting: 10})
	c.end(retries[0], fsm.Status_FAILURE)
	for _, id := range append(retries[1:], ask[wire.Retried](ann, "POST /runs/r/retry", "").IDs...) {
		c.end(id, fsm.Status_SUCCESS)
	}
	ann.wantRun(wire.RunSuccess, wire.RunCounts{Total: 12, Done: 12})
}

// TestRetryLatestStart checks that a retry leaves out the tasks of earlier starts, and that a start ends a cancel.
func TestRetryLatestStart(t *testing.T) {
	c := newCluster(t)
	c.ann.submit(`"run":"r"`)
	ask[wire.RunCancellation](c.ann, "POST /runs/r/cancel", "")
	ask[wire.Run](c.ann, "PUT /runs/r", `{"start":true}`)
	c.end(c.ann.submit(`"run":"r"`), fsm.Status_FAILURE)
	ask[wire.Retried](c.ann, "POST /runs/r/retry", "")
	c.ann.wantRun(wire.RunRunning, wire.RunCounts{Waiting: 1})
}

// TestRetryRunOfTask retries a run whose program is itself a task. Its calls have a parent, but are no subtasks.
func TestRetryRunOfTask(t *testing.T) {
	c := newCluster(t)
	c.end(c.start(c.ann.submit(`"priority":1`)).submit(`"run":"r"`), fsm.Status_FAILURE)
	ask[wire.Retried](c.ann, "POST /runs/r/retry", "")
	c.ann.wantRun(wire.RunRunning, wire.RunCounts{Waiting: 1})
}

// TestRetryByOther checks that another user's retry of a task stays out of both users' runs.
func TestRetryByOther(t *testing.T) {
	c := newCluster(t)
	id, root := c.ann.submit(keyed("a")), c.user("root", auth.Admin)
	c.end(id, fsm.Status_FAILURE)
	ask[wire.Task](root, "POST /task/"+id+"/retry", "")
	c.ann.wantRun(wire.RunFailure, wire.RunCounts{Total: 1, Failed: 1})
	apitest.WantStatus(t, root.send("GET /runs/r", ""), 404)

	if got := ask[wire.Count](c.ann, "GET /tasks/count?run=r&retried=false", ""); got.Total != 1 {
		t.Errorf("the run has %d tasks without a retry, want 1", got.Total)
	}
	got := ask[wire.Retried](c.ann, "POST /runs/r/retry", "")
	if got.Retried != 0 || len(got.Skipped) != 1 || !strings.Contains(got.Skipped[0].Message, "has already retried") {
		t.Errorf("got %+v, want the reason why nothing was queued", got)
	}
}

// TestColleagueLeavesRetry checks that a user who may see and run everything cannot use up the retry of another
// user's task: not by asking for it, and not by taking its id.
func TestColleagueLeavesRetry(t *testing.T) {
	c := newCluster(t)
	bob, eve := c.user("bob"), c.user("eve", auth.TasksRead, auth.PacksWrite)
	c.must(&fsm.Command{Kind: &fsm.Command_UserPut{UserPut: &fsm.UserPut{Name: "eve", PasswordHash: "x"}}})
	id := bob.submit(`"run":"r"`)
	c.end(id, fsm.Status_FAILURE)

	if w := eve.send("POST /task/"+id+"/retry", ""); w.Code != 403 || !strings.Contains(w.Body.String(), "belongs to bob") {
		t.Errorf("got %d %s, want a refusal that names bob", w.Code, w.Body)
	}
	if got := ask[wire.Retried](eve, "POST /tasks/retry?all=true", ""); got.Retried != 0 || len(got.Skipped) != 1 {
		t.Errorf("got %+v, want that bob's task was skipped", got)
	}
	eve.submit(`"id":"` + fsm.RetryID(id) + `"`)
	if got := ask[wire.Count](bob, "GET /tasks/count?retried=false", ""); got.Total != 1 {
		t.Errorf("bob has %d tasks without a retry, want 1", got.Total)
	}

	retries := ask[wire.Retried](bob, "POST /runs/r/retry", "").IDs
	if len(retries) != 1 {
		t.Fatalf("got the retries %v, want one", retries)
	}
	bob.wantRun(wire.RunRunning, wire.RunCounts{Waiting: 1})
	if got := ask[wire.Task](bob, "GET /task/"+id, "").RetriedAs; got != retries[0] {
		t.Errorf("the task was retried as %q, want %q", got, retries[0])
	}
	if got := ask[wire.Task](bob, "POST /task/"+id+"/retry", "").ID; got != retries[0] {
		t.Errorf("a second request got %q, want the same retry %q", got, retries[0])
	}
}

// TestRetryOfNothing checks that a retry that queues no task says why.
func TestRetryOfNothing(t *testing.T) {
	c := newCluster(t)
	wantReason := func(want string) {
		t.Helper()
		got := ask[wire.Retried](c.ann, "POST /runs/r/retry", "")
		if got.Retried != 0 || len(got.Warnings) != 1 || !strings.Contains(got.Warnings[0], want) {
			t.Errorf("got %+v, want a warning with %q", got, want)
		}
	}
	c.end(c.ann.submit(`"run":"r"`), fsm.Status_SUCCESS)
	wantReason("no failed or cancelled calls")
	failed := c.ann.submit(`"run":"r"`)
	c.end(failed, fsm.Status_FAILURE)
	c.must(&fsm.Command{Kind: &fsm.Command_TaskDelete{TaskDelete: &fsm.TaskDelete{Id: failed}}})
	wantReason("were deleted")
}

// TestManyTasks cancels and retries more tasks than a page has.
func TestManyTasks(t *testing.T) {
	const n = 1100
	c := newCluster(t)
	c.ann.submitMany(n, `"run":"r"`)
	if got := ask[wire.RunCancellation](c.ann, "POST /runs/r/cancel", "").Cancelled; got != n {
		t.Errorf("cancelled %d tasks, want %d", got, n)
	}
	c.ann.wantRun(wire.RunCancelled, wire.RunCounts{Total: n, Cancelled: n})
	if got := ask[wire.Retried](c.ann, "POST /runs/r/retry", ""); got.Retried != n || len(got.IDs) != 1000 || got.NextCursor != "" {
		t.Errorf("retried %d tasks, with %d ids and the cursor %q; want %d with 1000 ids", got.Retried, len(got.IDs), got.NextCursor, n)
	}
	c.ann.wantRun(wire.RunRunning, wire.RunCounts{Waiting: n})
}

// TestAccess checks what each caller may do with ann's run. A refused request must change nothing.
func TestAccess(t *testing.T) {
	for _, mode := range []access.Anonymous{access.AnonymousNone, access.AnonymousSubmit, access.AnonymousRead} {
		c := newCluster(t, func(o *httpapi.Options) { o.Anonymous = mode })
		c.ann.submit(`"run":"r"`)
		ifRead := func(yes, no int) int { return map[bool]int{true: yes, false: no}[mode == access.AnonymousRead] }
		for name, tt := range map[string]struct {
			by                          caller
			read, cancel, retry, report int // a report is about the caller's own run
		}{
			"ann":                {c.ann, 200, 200, 200, 200},
			"her read-only key":  {c.key(&fsm.ApiKey{ReadOnly: true}), 200, 403, 403, 403},
			"her key for alerts": {c.key(&fsm.ApiKey{Scopes: []string{auth.MetricsRead}}), 403, 403, 403, 403},
			"her task":           {c.start(c.ann.submit(`"priority":1`)), 200, 403, 403, 403},
			"a user":             {c.user("bob"), ifRead(200, 403), 403, 403, 200},
			"a reader":           {c.user("eve", auth.TasksRead), 200, 403, 403, 200},
			"a writer":           {c.user("will", auth.TasksWrite), ifRead(200, 403), ifRead(200, 403), 403, 200},
			"an operator":        {c.user("olga", auth.TasksRead, auth.TasksWrite), 200, 200, 403, 200},
			"anonymous":          {caller{c, ""}, ifRead(200, 401), 401, 401, 401},
			"an invalid token":   {caller{c, "Bearer bad"}, 401, 401, 401, 401},
		} {
			for _, r := range []struct {
				request, body string
				want          int
			}{
				{"GET /runs?owner=ann", "", tt.read}, {"GET /runs/r?owner=ann", "", tt.read},
				{"GET /runs/r/timeline?owner=ann", "", tt.read}, {"GET /task?run=r&owner=ann", "", tt.read},
				{"POST /runs/r/cancel?owner=ann", "", tt.cancel}, {"POST /runs/r/retry?owner=ann", "", tt.retry},
				{"PUT /runs/r", `{"start":true}`, tt.report},
			} {
				before, _ := c.state.Run("ann", "r")
				w := tt.by.send(r.request, r.body)
				if w.Code != r.want {
					t.Errorf("anonymous %s: %s by %s: got %d %s, want %d", mode, r.request, name, w.Code, w.Body, r.want)
				}
				after, _ := c.state.Run("ann", "r")
				if mayChange := name == "ann" || w.Code == 200 && strings.Contains(r.request, "cancel"); !mayChange && !proto.Equal(after.Run, before.Run) {
					t.Errorf("anonymous %s: %s by %s has changed %v to %v", mode, r.request, name, before.Run, after.Run)
				}
			}
		}
	}
}

// TestAnonymousRun checks that a run without an owner is not everybody's. Whoever knows the id of such a task can read
// it, so a user without tasks:read must not get the ids from its timeline.
func TestAnonymousRun(t *testing.T) {
	c := newCluster(t, func(o *httpapi.Options) { o.Anonymous = access.AnonymousSubmit })
	anonymous, eve := caller{c, ""}, c.user("eve", auth.TasksRead)
	c.end(anonymous.submit(`"run":"r"`), fsm.Status_FAILURE)
	anonymous.submit(`"run":"r"`)
	before := c.state.Applied()
	for _, request := range []string{"GET /runs/r", "GET /runs/r/timeline", "POST /runs/r/cancel", "POST /runs/r/retry"} {
		if w := c.ann.send(request+"?owner=", ""); w.Code != 403 || c.state.Applied() != before {
			t.Errorf("%s: got %d %s, want 403 and no change", request, w.Code, w.Body)
		}
	}
	runs, usage := ask[wire.RunList](c.ann, "GET /runs", ""), ask[wire.UsageList](c.ann, "GET /usage", "")
	if len(runs.Items)+len(usage.Users) > 0 {
		t.Errorf("ann sees %+v and %+v, want nothing", runs, usage)
	}
	apitest.WantStatus(t, eve.send("POST /runs/r/retry?owner=", ""), 403)
	if got := ask[wire.RunCancellation](eve, "POST /runs/r/cancel?owner=", "").Cancelled; got != 1 {
		t.Errorf("a reader has cancelled %d tasks, want 1", got)
	}
}

// TestPassedOn uses a run through nodes without the log. Subtasks must join the run there, too.
func TestPassedOn(t *testing.T) {
	for kind, upstream := range map[string]func(*cluster) http.Handler{
		"light":   func(c *cluster) http.Handler { return httpapi.ForLightNodes(c.Raw) },
		"invited": func(c *cluster) http.Handler { return c.Tunnel("n1", c.state) },
	} {
		t.Run(kind, func(t *testing.T) {
			c := newCluster(t, func(o *httpapi.Options) { o.Upstream = apitest.Through(nil) })
			c.Accounts.ByName["ann"].Epoch = 0 // as in the records of her tasks, because the state does not know her
			ann := caller{c, c.Accounts.Sign(t, &auth.Claims{Sub: "ann", Scopes: []string{auth.TasksWrite}})}
			entrance := apitest.New(func(o *httpapi.Options) {
				o.Upstream, o.Node, o.Invited = apitest.Through(upstream(c)), "ada", kind == "invited"
				o.Users, o.Keys = c.Accounts, keysOf{set: c.Accounts.Keys}
				o.OnStop = func(func()) func() bool { return func() bool { return true } }
			})
			c.Handler, entrance.Tasks.Tasks, entrance.Tasks.OnSubmit = entrance.Handler, c.Tasks.Tasks, c.Tasks.OnSubmit

			ask[wire.Run](ann, "PUT /runs/r", `{"start":true,"total":1}`)
			task := c.start(ann.submit(keyed("a")))
			task.submit(`"priority":1`)
			task.submit(`"limit":{"key":"k","running":1}`) // a light node queues other tasks itself
			if got := ann.wantRun(wire.RunRunning, wire.RunCounts{Total: 1, Running: 1}).Subtasks; got.Waiting != 2 {
				t.Errorf("the subtasks are %+v, want two that wait", got)
			}
			ann.wantResumable("a")
			for request, want := range map[string]string{"GET /runs": `"r"`, "GET /runs/r/timeline": `"running":true`, "GET /usage": "users"} {
				if w := ann.send(request, ""); w.Code != 200 || !strings.Contains(w.Body.String(), want) {
					t.Errorf("%s: got %d %s, want %s", request, w.Code, w.Body, want)
				}
			}
			ask[wire.RunCancellation](ann, "POST /runs/r/cancel", "")
			ann.wantRun(wire.RunCancelled, wire.RunCounts{Total: 1, Cancelled: 1})
			ask[wire.Retried](ann, "POST /runs/r/retry", "")
			ann.wantRun(wire.RunRunning, wire.RunCounts{Total: 1, Waiting: 1})
		})
	}
}

// keysOf has the signing keys of another node.
type keysOf struct {
	httpapi.Keys
	set *auth.KeySet
}

func (k keysOf) Set() *auth.KeySet { return k.set }

func TestFetchedAndKeptUntil(t *testing.T) {
	const keep, mark = 720 * time.Hour, `{"fetched":true}`
	c := newCluster(t, func(o *httpapi.Options) { o.KeepRuns = keep })
	if got := c.ann.send("PUT /runs/r", mark).Code; got != http.StatusNotFound {
		t.Errorf("got %d for an unknown run, want 404", got)
	}
	ask[wire.Run](c.ann, "PUT /runs/r", `{"start":true,"total":3,"reused":3}`)
	c.state.level = fsm.Level4
	if got := ask[wire.Run](c.ann, "PUT /runs/r", mark); got.Fetched || !got.KeptUntil.IsZero() || got.Calls.Done != 3 {
		t.Errorf("got %+v at level 4, want 3 calls, no mark and no time", got)
	}
	c.state.level = fsm.Level5
	got := ask[wire.Run](c.ann, "PUT /runs/r", mark)
	if !got.Fetched || got.KeptUntil.Sub(got.StartedAt) != keep || got.Calls.Done != 3 {
		t.Errorf("got %+v, want 3 calls, the mark and 30 days", got)
	}
}

// TestReportParallel: the number is bounded, and left out below the level that stores it.
func TestReportParallel(t *testing.T) {
	c := newCluster(t)
	c.must(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level6}}})
	for _, n := range []string{"-1", "2000000000000"} {
		apitest.WantStatus(t, c.ann.send("PUT /runs/r", `{"parallel":`+n+`}`), 400)
	}
	for level, want := range map[uint32]int64{fsm.Level5: 0, fsm.Level6: 8} {
		c.state.level = level
		apitest.WantStatus(t, c.ann.send("PUT /runs/r", `{"total":9,"parallel":8}`), 200)
		if r, err := c.state.State.Run("ann", "r"); err != nil || r.Program.Parallel != want {
			t.Errorf("at level %d, got %v and %v, want %d", level, r, err, want)
		}
	}
}

// TestActiveProgram: a run whose calls have all succeeded is a success only if its program has seen that.
func TestActiveProgram(t *testing.T) {
	c := newCluster(t)
	c.must(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level6}}})
	c.state.level = fsm.Level6
	done := wire.RunCounts{Total: 4, Done: 4}
	ask[wire.Run](c.ann, "PUT /runs/r", `{"total":4,"active":true}`)
	c.end(c.ann.submit(`"run":"r","calls":4`), fsm.Status_SUCCESS)
	c.ann.wantRun(wire.RunRunning, done)
	c.ahead = time.Minute
	c.ann.wantRun(wire.RunStopped, done)
	ask[wire.Run](c.ann, "PUT /runs/r", `{"total":4}`)
	c.ann.wantRun(wire.RunSuccess, done)
}

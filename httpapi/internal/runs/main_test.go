package runs_test

import (
	"context"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

func TestMain(m *testing.M) { apitest.Main(m) }

// cluster is an API in front of a real state. Tests apply the commands that a leader and a node would send.
type cluster struct {
	*apitest.Setup
	t       *testing.T
	state   *state
	catalog *apitest.FakeCatalog
	install func(release string, code map[string]string) // of the pack test
	ahead   time.Duration                                // how far the API's clock is ahead of the state's
	ann     caller                                       // has the scope tasks:write

	mu    sync.Mutex // held during apply, because the API cancels tasks in parallel
	apply func(*fsm.Command) *fsm.Outcome
}

// state is a state whose level can be set.
type state struct {
	*fsm.State
	level uint32
}

func (s *state) Level() uint32 { return s.level }

// reader implements httpapi.Runs.
type reader struct{ *state }

func (r reader) Run(_ context.Context, owner, name string, _ rest.Consistency) (*fsm.RunState, error) {
	return r.State.Run(owner, name)
}

func (r reader) Runs(_ context.Context, match func(owner, name string) bool, _ rest.Consistency) ([]*fsm.RunState, error) {
	return r.State.Runs(match)
}

func (r reader) Scan(_ context.Context, f fsm.Filter, _ rest.Consistency, found func(*fsm.Task) bool) (string, error) {
	return r.State.Scan(f, found)
}

// newCluster returns a cluster that allows anonymous callers nothing, unless change says otherwise.
func newCluster(t *testing.T, change ...func(*httpapi.Options)) *cluster {
	c := &cluster{t: t, state: &state{level: fsm.MaxLevel}}
	c.Setup = apitest.New(append([]func(*httpapi.Options){func(o *httpapi.Options) {
		o.State, o.Runs, o.Do, o.Anonymous = c.state, reader{c.state}, c.do, access.AnonymousNone
		o.Now, c.catalog = func() time.Time { return time.Now().Add(c.ahead) }, o.Catalog.(*apitest.FakeCatalog)
	}}, change...)...)
	m := apitest.WithState(t, c.Setup)
	c.state.State, c.apply = m.State, m.Apply
	c.install = func(release string, code map[string]string) { m.Install(c.catalog, release, code) }
	c.Tasks.OnCount = m.Count
	c.Tasks.OnSubmit = func(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
		return c.do(ctx, &fsm.Command{Kind: &fsm.Command_Submit{Submit: s}})
	}
	c.Tasks.OnCancel = func(ctx context.Context, id string) (*fsm.Outcome, error) {
		return c.do(ctx, &fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: id}}})
	}
	c.ann = c.user("ann", auth.TasksWrite)
	return c
}

func (c *cluster) do(ctx context.Context, cmd *fsm.Command) (*fsm.Outcome, error) {
	if a := fsm.ActorFrom(ctx); a != nil { // the state does not know the fake users, so it cannot check them
		cmd.Actor = &fsm.Actor{User: a.User}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	out := c.apply(cmd)
	return out, out.Code.Err()
}

func (c *cluster) must(cmd *fsm.Command) {
	c.t.Helper()
	if out := c.apply(cmd); out.Code != fsm.Code_OK {
		c.t.Fatalf("%v: got %v", cmd, out)
	}
}

func (c *cluster) task(id string) *fsm.Task {
	c.t.Helper()
	t, err := c.state.Task(id)
	if err != nil {
		c.t.Fatal(err)
	}
	return t
}

// start assigns a task to the node, and returns a caller with the task's token.
func (c *cluster) start(id string) caller {
	c.t.Helper()
	c.must(&fsm.Command{Kind: &fsm.Command_Assign{Assign: &fsm.Assign{
		Key: c.task(id).Key, Attempt: 1, NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1},
	}}})
	t := proto.CloneOf(c.task(id))
	t.OwnerEpoch = c.Accounts.ByName[t.Owner].GetEpoch()
	c.Tasks.Tasks[id] = t
	return caller{c, "Bearer task-" + id}
}

// end runs a task, which computes for a millisecond and then has this status.
func (c *cluster) end(id string, status fsm.Status) {
	c.t.Helper()
	if c.task(id).Status != fsm.Status_STARTED {
		c.start(id)
	}
	f := &fsm.Finish{
		Key: c.task(id).Key, Attempt: 1, Result: []byte(`1`),
		Usage: &fsm.Measured{Worker: 1, ComputeUs: 1000, CpuUs: 500_000, Memory: 1 << 20},
	}
	if status == fsm.Status_FAILURE {
		f.Error, f.Reason = &fsm.Failure{Type: "ValueError"}, fsm.ReasonError
	}
	c.must(&fsm.Command{Kind: &fsm.Command_Finish{Finish: f}})
}

// caller sends requests with an Authorization header, or none if that is empty.
type caller struct {
	*cluster
	header string
}

// user adds a user who may submit the tasks of the pack test.
func (c *cluster) user(name string, scopes ...string) caller {
	return caller{c, c.Accounts.Add(c.t, name, scopes, []string{"test.*"})}
}

// key gives ann an API key.
func (c *cluster) key(key *fsm.ApiKey) caller {
	var text string
	text, key.Hash = auth.NewAPIKey("ann")
	ann := c.Accounts.ByName["ann"]
	ann.ApiKeys = append(ann.ApiKeys, key)
	return caller{c, "Bearer " + text}
}

// send sends a request such as "GET /runs".
func (c caller) send(request, body string) *httptest.ResponseRecorder {
	method, target, _ := strings.Cut(request, " ")
	return c.Do(method, target, body, "Authorization", c.header)
}

// ask returns the answer to a request that must succeed.
func ask[T any](c caller, request, body string) T {
	c.t.Helper()
	w := c.send(request, body)
	apitest.WantStatus(c.t, w, 200)
	return apitest.DecodeAs[T](c.t, w)
}

// taskWith returns the JSON of a task with some options.
func taskWith(options string) string {
	return fmt.Sprintf(`{"type":"test.main.none","args":{},%s}`, options)
}

// submit returns the id of a new task with these options.
func (c caller) submit(options string) string {
	c.t.Helper()
	return ask[wire.Task](c, "POST /task", taskWith(options)).ID
}

// submitMany returns the ids of n new tasks with these options.
func (c caller) submitMany(n int, options string) []string {
	c.t.Helper()
	return ask[struct{ IDs []string }](c, "POST /tasks/batch", apitest.BatchOf(n, taskWith(options))).IDs
}

// wantRun checks the status and the calls of the caller's run r, and returns the run.
func (c caller) wantRun(status string, calls wire.RunCounts) wire.Run {
	c.t.Helper()
	got := ask[wire.Run](c, "GET /runs/r", "")
	if got.Status != status || got.Calls != calls {
		c.t.Fatalf("the run is %s with %+v, want %s with %+v", got.Status, got.Calls, status, calls)
	}
	return got
}

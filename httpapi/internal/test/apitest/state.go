package apitest

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/fsm"
	"pytasks/httpapi/internal/rest"
	"pytasks/taskpacks"
)

// Install installs a release of the pack test. code has the code of each function.
func (m *testState) Install(catalog *FakeCatalog, release string, code map[string]string) {
	m.t.Helper()
	m.Apply(&fsm.Command{Kind: &fsm.Command_PackPut{PackPut: &fsm.PackPut{
		Name: "test", Release: release, Digest: make([]byte, 32), Kind: "python",
	}}})
	specs := map[string]*taskpacks.Spec{}
	for name, old := range NewCatalog().ByKey {
		spec := *old
		spec.Code = code[name]
		specs[name] = &spec
	}
	if catalog.Others == nil {
		catalog.Others = map[string]map[string]*taskpacks.Spec{}
	}
	catalog.Release, catalog.ByKey, catalog.Others[release] = release, specs, specs
}

// testState is a real replicated state without a cluster: tests apply the commands that a leader would.
// It implements Workflows.
type testState struct {
	*fsm.State
	t        *testing.T
	log      *fsm.FSM
	index    uint64
	Commands []*fsm.Command // that the API sent
}

// WithState makes an API use a real state instead of fakes.
func WithState(t *testing.T, s *Setup) *testState {
	t.Helper()
	state, err := fsm.Open(fsm.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = state.Close() })
	m := &testState{State: state, t: t, log: state.FSM()}
	m.Apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.MaxLevel}}})
	m.Apply(&fsm.Command{Kind: &fsm.Command_NodeUp{NodeUp: &fsm.NodeUp{Id: "n1", Name: "ada", Boot: 1, Slots: 1}}})
	s.Workflows.Workflows = m
	s.Tasks.OnTask = func(_ context.Context, id string) (*fsm.Task, error) { return m.Task(id) }
	s.Tasks.OnList = m.List
	s.Tasks.result = func(*fsm.Task) (io.ReadCloser, error) { return nil, fsm.ErrNoBlob }
	return m
}

// Apply applies a command in a log entry of its own.
func (m *testState) Apply(c *fsm.Command) *fsm.Outcome {
	m.t.Helper()
	m.index++
	data, err := fsm.EncodeEntry(&fsm.Entry{NowMs: time.Now().UnixMilli(), Commands: []*fsm.Command{c}})
	if err != nil {
		m.t.Fatal(err)
	}
	return m.log.Apply(&raft.Log{Index: m.index, Type: raft.LogCommand, Data: data}).([]*fsm.Outcome)[0]
}

// do applies a command of the API.
func (m *testState) do(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	if a := fsm.ActorFrom(ctx); a != nil { // the state does not know the fake users, so it cannot check them
		c.Actor = &fsm.Actor{User: a.User, Addr: a.Addr}
	}
	m.Commands = append(m.Commands, c)
	out := m.Apply(c)
	return out, out.Code.Err()
}

func (m *testState) StartWorkflow(ctx context.Context, w *fsm.WorkflowStart) (*fsm.Outcome, error) {
	return m.do(ctx, &fsm.Command{Kind: &fsm.Command_WorkflowStart{WorkflowStart: w}})
}

func (m *testState) CancelWorkflow(ctx context.Context, id string) (*fsm.Outcome, error) {
	k, _ := fsm.ParseKey(id)
	return m.do(ctx, &fsm.Command{Kind: &fsm.Command_WorkflowCancel{WorkflowCancel: &fsm.WorkflowCancel{Key: k[:]}}})
}

func (m *testState) RerunWorkflow(ctx context.Context, r *fsm.WorkflowRerun) (*fsm.Outcome, error) {
	return m.do(ctx, &fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: r}})
}

func (m *testState) ReadWorkflow(_ context.Context, id string, _ rest.Consistency) (*fsm.WorkflowState, error) {
	return m.WorkflowState(id)
}

func (m *testState) WaitWorkflow(_ context.Context, id string) (*fsm.WorkflowState, error) {
	return m.WorkflowState(id)
}

func (m *testState) ListWorkflows(_ context.Context, f fsm.WorkflowFilter, _ rest.Consistency) (fsm.WorkflowPage, error) {
	return m.State.ListWorkflows(f)
}

// Run runs a step of a workflow. The step fails if result is empty.
func (m *testState) Run(id string, step int, result string) {
	m.t.Helper()
	w, err := m.WorkflowState(id)
	if err != nil {
		m.t.Fatal(err)
	}
	key := w.Steps[step].Task
	m.Apply(&fsm.Command{Kind: &fsm.Command_StepRun{StepRun: &fsm.StepRun{Key: key}}})
	m.Finish(key, result)
}

// RunParts runs a step with one part for each result. A part fails if its result is empty.
func (m *testState) RunParts(id string, step int, results ...string) {
	m.t.Helper()
	w, err := m.WorkflowState(id)
	if err != nil {
		m.t.Fatal(err)
	}
	first := fsm.NewKeyRange(time.Now())
	run := &fsm.StepRun{Key: w.Steps[step].Task, FirstKey: first[:], Total: uint32(len(results)), Until: uint32(len(results))}
	for i := range results {
		run.NewParts = append(run.NewParts, &fsm.NewPart{Part: uint32(i), Args: []byte(`{}`)})
	}
	m.Apply(&fsm.Command{Kind: &fsm.Command_StepRun{StepRun: run}})
	for i, result := range results {
		key := first.At(uint32(i))
		m.Finish(key[:], result)
	}
}

// Finish runs a task. It fails if the result is empty.
func (m *testState) Finish(key []byte, result string) {
	m.t.Helper()
	boot := &fsm.NodeBoot{Node: 1, Boot: 1}
	m.Apply(&fsm.Command{Kind: &fsm.Command_Assign{Assign: &fsm.Assign{Key: key, Attempt: 1, NodeBoot: boot}}})
	f := &fsm.Finish{Key: key, Attempt: 1, Result: []byte(result), Permanent: true}
	if result == "" {
		f.Error, f.Reason = &fsm.Failure{Type: "ValueError", Message: "no"}, fsm.ReasonError
	}
	if out := m.Apply(&fsm.Command{Kind: &fsm.Command_Finish{Finish: f}}); out.Code != fsm.Code_OK {
		m.t.Fatalf("finish a task: %v", out.Code)
	}
}

// Skip skips a step.
func (m *testState) Skip(id string, step int) {
	m.t.Helper()
	w, err := m.WorkflowState(id)
	if err != nil {
		m.t.Fatal(err)
	}
	m.Apply(&fsm.Command{Kind: &fsm.Command_StepEnd{StepEnd: &fsm.StepEnd{Key: w.Steps[step].Task, Skipped: true}}})
}

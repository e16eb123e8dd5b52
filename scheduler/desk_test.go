package scheduler

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"pytasks/fsm"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeCluster applies entries to the state at once and records the notices to nodes.
type fakeCluster struct {
	state *fsm.State

	propose  func(ctx context.Context) error // called before an entry is applied; may be nil
	probe    func(id string) (uint64, error) // nil means that every node runs its first boot
	pressure map[string]uint8                // by node id
	silent   map[string]time.Duration        // how long gossip has reported a node as failed, by node id

	nonvoters []string // ids of non-voters

	mu      sync.Mutex
	index   uint64                             // guarded by mu
	entries []*fsm.Entry                       // guarded by mu
	nudges  map[string][]*fsm.AssignmentNotice // by node id; guarded by mu
	probes  []string                           // guarded by mu
}

func (c *fakeCluster) Propose(ctx context.Context, data []byte) (any, uint64, error) {
	if c.propose != nil {
		if err := c.propose(ctx); err != nil {
			return nil, 0, err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	e, err := fsm.DecodeEntry(data)
	if err != nil {
		return nil, 0, err
	}
	c.entries = append(c.entries, e)
	c.index++
	return c.state.FSM().Apply(&raft.Log{Index: c.index, Type: raft.LogCommand, Data: data}), c.index, nil
}

func (c *fakeCluster) Probe(ctx context.Context, id string) (uint64, error) {
	c.mu.Lock()
	c.probes = append(c.probes, id)
	c.mu.Unlock()
	if c.probe == nil {
		return 1, nil
	}
	return c.probe(id)
}

// probed returns how often nodes were probed.
func (c *fakeCluster) probed() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.probes)
}

func (c *fakeCluster) NotifyAssigned(id string, n *fsm.AssignmentNotice) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nudges[id] = append(c.nudges[id], n)
}

func (c *fakeCluster) FailedFor(id string) time.Duration { return c.silent[id] }

func (c *fakeCluster) Pressure(id string) uint8 { return c.pressure[id] }

func (c *fakeCluster) IsVoter(id string) bool { return !slices.Contains(c.nonvoters, id) }

// count returns how many of the proposed commands match.
func (c *fakeCluster) count(is func(*fsm.Command) bool) int {
	n := 0
	for _, cmd := range c.commands() {
		if is(cmd) {
			n++
		}
	}
	return n
}

// commands returns the proposed commands in order.
func (c *fakeCluster) commands() []*fsm.Command {
	c.mu.Lock()
	defer c.mu.Unlock()
	var cmds []*fsm.Command
	for _, e := range c.entries {
		cmds = append(cmds, e.Commands...)
	}
	return cmds
}

// desk is a scheduler with a state of its own and the nodes n1, n2, ...
type desk struct {
	*Scheduler
	t       testing.TB
	state   *fsm.State
	cluster *fakeCluster
	now     func() time.Time
	keys    byte // number of keys made so far
}

// newDesk returns a desk. Its nodes have the given slots and can run the packs p and q.
func newDesk(t testing.TB, cfg Config, slots ...uint32) *desk {
	t.Helper()
	d := &desk{t: t, cluster: &fakeCluster{nudges: map[string][]*fsm.AssignmentNotice{}, pressure: map[string]uint8{}}, now: cfg.Now}
	if d.now == nil {
		d.now = time.Now
	}
	var err error
	d.state, err = fsm.Open(fsm.Config{Dir: t.TempDir(), Observe: func(c fsm.Changes) {
		if d.Scheduler != nil {
			d.Observe(c)
		}
	}})
	if err != nil {
		t.Fatal(err)
	}
	d.cluster.state = d.state
	cfg.State, cfg.Cluster = d.state, d.cluster
	if cfg.Packs == nil {
		cfg.Packs = func(n *fsm.Node) []string { return strings.Split(string(n.Packs), ",") }
	}
	d.Scheduler = New(cfg)
	for i, n := range slots {
		d.apply(nodeUp(i+1, n))
	}
	return d
}

// close closes the state.
func (d *desk) close() {
	if err := d.state.Close(); err != nil {
		d.t.Errorf("Close: %v", err)
	}
}

// term returns a leader that does not run its loop: the test calls its methods. The test needs fake
// time, or on a busy machine the cluster's time would advance and heartbeats would get too old.
func (d *desk) term() *term {
	if _, isTest := d.t.(*testing.T); isTest && time.Now().Year() > 2000 {
		d.t.Fatal("this test reads the real clock; use synctest.Test or runWithFakeTime")
	}
	t := newTerm(d.Scheduler, 1)
	d.Scheduler.term.Store(t)
	for _, n := range d.state.Nodes() {
		d.beat(n.Number)
	}
	return t
}

// beat sends a heartbeat of a node.
func (d *desk) beat(number uint32) {
	d.t.Helper()
	n := d.state.Node(number)
	if err := d.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: number, Boot: n.Boot}}); err != nil {
		d.t.Fatalf("heartbeat of %s: %v", n.Name, err)
	}
}

// apply writes commands to the log, as if another leader had.
func (d *desk) apply(cmds ...*fsm.Command) []*fsm.Outcome {
	d.t.Helper()
	data, err := fsm.EncodeEntry(&fsm.Entry{NowMs: d.now().UnixMilli(), Commands: cmds})
	if err != nil {
		d.t.Fatal(err)
	}
	resp, _, err := (&fakeClusterDirect{d.cluster}).Propose(d.t.Context(), data)
	if err != nil {
		d.t.Fatal(err)
	}
	return resp.([]*fsm.Outcome)
}

// fakeClusterDirect writes to the log without calling fakeCluster.propose.
type fakeClusterDirect struct{ *fakeCluster }

func (c *fakeClusterDirect) Propose(_ context.Context, data []byte) (any, uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.index++
	return c.state.FSM().Apply(&raft.Log{Index: c.index, Type: raft.LogCommand, Data: data}), c.index, nil
}

// task returns a new task of a type, changed by opts.
func (d *desk) task(taskType string, opts ...func(*fsm.NewTask)) *fsm.NewTask {
	d.keys++
	key := fsm.Key{14: 1, 15: d.keys}
	n := &fsm.NewTask{Key: key[:], Type: taskType, Args: []byte(`{}`), Priority: fsm.DefaultPriority}
	for _, opt := range opts {
		opt(n)
	}
	return n
}

// queue submits each task with a command of its own and returns their keys.
func (d *desk) queue(tasks ...*fsm.NewTask) []fsm.Key {
	d.t.Helper()
	var keys []fsm.Key
	for _, n := range tasks {
		keys = append(keys, fsm.Key(n.Key))
		d.apply(submit(n))
	}
	return keys
}

// record returns a task's record, which must exist.
func (d *desk) record(k fsm.Key) *fsm.Task {
	d.t.Helper()
	task, err := d.state.TaskByKey(k)
	if err != nil || task == nil {
		d.t.Fatalf("TaskByKey(%s) = %v, %v", k, task, err)
	}
	return task
}

// is checks the status of tasks.
func (d *desk) is(want fsm.Status, keys ...fsm.Key) {
	d.t.Helper()
	for _, k := range keys {
		if got := d.record(k).Status; got != want {
			d.t.Fatalf("task %d is %v, want %v", k[15], got, want)
		}
	}
}

func keysOf(tasks ...*fsm.NewTask) []fsm.Key {
	var keys []fsm.Key
	for _, n := range tasks {
		keys = append(keys, fsm.Key(n.Key))
	}
	return keys
}

func prio(p uint32) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Priority = p } }
func delayed(d time.Duration) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.DelayMs = d.Milliseconds() }
}
func retries(r *fsm.Retry) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Retry = r } }
func placed(node uint32) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.NodeBoot = &fsm.NodeBoot{Node: node, Boot: 1} }
}
func argsOf(text string) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Args = []byte(text) } }

func submit(tasks ...*fsm.NewTask) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_Submit{Submit: &fsm.Submit{Tasks: tasks}}}
}

func finish(k fsm.Key, attempt uint32, run time.Duration) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_Finish{Finish: &fsm.Finish{Key: k[:], Attempt: attempt, Result: []byte("1"), RunUs: run.Microseconds()}}}
}

func fail(k fsm.Key, attempt uint32) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_Finish{Finish: &fsm.Finish{
		Key: k[:], Attempt: attempt, Reason: fsm.ReasonError, Error: &fsm.Failure{Type: "Error", Message: "no"}, RunUs: 1000,
	}}}
}

func nodeUp(number int, slots uint32) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_NodeUp{NodeUp: &fsm.NodeUp{
		Id: fmt.Sprintf("id%d", number), Name: fmt.Sprintf("n%d", number), Boot: 1, Slots: slots, Packs: []byte("p,q"),
	}}}
}

func isNodeDown(c *fsm.Command) bool { return c.GetNodeDown() != nil }
func isTick(c *fsm.Command) bool     { return c.GetTick() != nil }
func isPurge(c *fsm.Command) bool    { return c.GetPurge() != nil }

// leadWith returns a new leader that reads another State.
func (d *desk) leadWith(s State) *term {
	d.Scheduler.state = fullStateOf(s)
	return d.term()
}

// runWithFakeTime is t.Run in a bubble of package synctest.
func runWithFakeTime(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// amounts returns some CPUs, memory in GB, and GPUs.
func amounts(cpus, memory float64, gpus int64) fsm.Amounts {
	return fsm.Amounts{CPU: int64(1000 * cpus), Memory: int64(1e9 * memory), GPUs: gpus}
}

// bigNode registers a node with some resources.
func bigNode(number int, has fsm.Amounts) *fsm.Command {
	c := nodeUp(number, 1)
	c.GetNodeUp().Resources = resources(has)
	return c
}

func resources(a fsm.Amounts) *fsm.Resources {
	return &fsm.Resources{CpuMilli: uint32(a.CPU), Memory: a.Memory, Gpus: uint32(a.GPUs)}
}

func needing(a fsm.Amounts) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.Resources = resources(a) }
}

func where(text string) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Where = text } }

// label sets a label of a node. The value "-" removes it.
func label(node uint32, key, value string) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_NodeLabel{NodeLabel: &fsm.NodeLabel{
		NodeBoot: &fsm.NodeBoot{Node: node}, Labels: []*fsm.Label{{Key: key, Value: value, Removed: value == "-"}},
	}}}
}

// teach lets the leader see a task of some type take some time.
func (d *desk) teach(t *term, taskType string, takes time.Duration) {
	key := fsm.NewKey(time.Now())
	d.apply(submit(&fsm.NewTask{Key: key[:], Type: taskType, NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}}))
	t.flight.remove(t.build([]*request{asked(finish(key, 1, takes))}))
	d.apply(finish(key, 1, takes))
}

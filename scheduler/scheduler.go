package scheduler

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
	"pytasks/scheduler/internal/explanations"
	"pytasks/scheduler/internal/placement"
	"pytasks/scheduler/internal/schedules"
	"pytasks/scheduler/workflows"
)

// Cluster connects the scheduler to the log and the other nodes.
type Cluster interface {
	// Propose writes an entry to the log. It returns the outcomes, []*fsm.Outcome, and the entry's
	// index once this node has applied the entry. fsm.ErrNoLeader means that the entry was not
	// written. After any other error, it may have been written.
	Propose(ctx context.Context, entry []byte) (response any, index uint64, err error)
	// Probe asks a node for its current boot. It returns ErrNotRunning if no process of the node is
	// running.
	Probe(ctx context.Context, id string) (boot uint64, err error)
	// NotifyAssigned tells a node about its new tasks. It does not wait, and the message may be
	// lost.
	NotifyAssigned(id string, n *fsm.AssignmentNotice)
	// FailedFor returns for how long gossip has reported a node as failed, 0 if it does not. It must not
	// shorten a lease: the node may still have reached the previous leader.
	FailedFor(id string) time.Duration
	// Pressure returns the load of a node's machine, 0 to 255, as gossip reports it.
	Pressure(id string) uint8
	// IsVoter reports whether a node votes. Log entries must reach the disks of most voters.
	IsVoter(id string) bool
}

// Reachability is a Cluster that knows which nodes the others cannot connect to. These get no tasks.
type Reachability interface {
	IsUnreachable(id string) bool
}

// ErrNotRunning means that certainly no process of a node is running.
var ErrNotRunning = errors.New("no process of the node is running")

// Config configures a Scheduler.
type Config struct {
	State   State
	Cluster Cluster
	// Blobs has the large results of steps of workflows.
	Blobs workflows.Blobs
	// Packs returns the packs that a node can run according to its record, as fsm.PackKey.
	Packs func(n *fsm.Node) []string
	// RefusedPacks returns the releases that a node will not get; it prepares all others. nil means none.
	RefusedPacks func(n *fsm.Node) []string
	// Schedules knows the times and tasks of schedules. nil means that the leader ignores them.
	Schedules Schedules
	// KeepFinished is how long finished tasks are kept. 0 means 24 hours.
	KeepFinished time.Duration
	// KeepRuns is how long a named run and its tasks are kept after its last change. Less than KeepFinished means that.
	KeepRuns time.Duration
	// MaxFinished and MaxFinishedBytes limit the finished tasks, and separately those that unfinished
	// workflows keep. The users who have most lose their oldest. 0 means 1,000,000 tasks and 4 GiB.
	MaxFinished      int
	MaxFinishedBytes int64
	// MaxFileBytes limits the files of finished tasks in the same way. 0 means that only the disks limit them.
	MaxFileBytes int64
	// MaxKeys and MaxKeyBytes limit the Idempotency-Keys that are kept, in addition to their age.
	// The users who have most lose their oldest. 0 means 1,000,000 keys and 512 MiB.
	MaxKeys     int
	MaxKeyBytes int64
	// MaxEventBytes limits the events that are kept. They are also deleted with their tasks. 0
	// means 64 MiB, which is enough for a million tasks.
	MaxEventBytes int64
	// KeepAudit is how long audit records are kept. 0 means forever.
	KeepAudit time.Duration
	// MaxAuditBytes limits each class of the audit log: submitted and cancelled tasks, and
	// everything else. 0 means unlimited.
	MaxAuditBytes int64
	// MaxQueued and MaxQueuedBytes limit the unfinished tasks and their arguments. Submit is
	// refused at the limit, unless its user has less than an fsm.Share. 0 means 500,000 tasks and 1 GiB.
	MaxQueued      int
	MaxQueuedBytes int64
	// Lease is how long a node may be silent before its tasks are requeued, unless they have longer leases
	// of their own. 0 means fsm.MinLease.
	Lease time.Duration
	// Self is the id of this node. WarmProcesses returns how many of its processes could start a task from a
	// queue at once if they were free. nil means none.
	Self          string
	WarmProcesses func(fsm.QueueKey) int
	// Registered reports whether the cluster has registered this boot of the node. nil means no.
	Registered func() bool
	// Now returns the time of this node's clock. The leader uses it until other nodes have reported
	// theirs. nil means time.Now.
	Now      func() time.Time
	Logger   *slog.Logger
	Registry prometheus.Registerer
	// Fault is called at points where tests break the node. nil means that it is not called.
	Fault fsm.Fault
}

func (c Config) withDefaults() Config {
	c.KeepFinished = cmp.Or(c.KeepFinished, 24*time.Hour)
	c.Lease = cmp.Or(c.Lease, fsm.MinLease)
	c.MaxFinished = cmp.Or(c.MaxFinished, 1_000_000)
	c.MaxFinishedBytes = cmp.Or(c.MaxFinishedBytes, 4<<30)
	c.MaxKeys = cmp.Or(c.MaxKeys, 1_000_000)
	c.MaxKeyBytes = cmp.Or(c.MaxKeyBytes, 512<<20)
	c.MaxEventBytes = cmp.Or(c.MaxEventBytes, 64<<20)
	c.MaxQueued = cmp.Or(c.MaxQueued, 500_000)
	c.MaxQueuedBytes = cmp.Or(c.MaxQueuedBytes, 1<<30)
	if c.Now == nil {
		c.Now = time.Now
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return c
}

// Scheduler does the leader's work. Any goroutine may call its methods, on any node. On a follower
// they do nothing or return fsm.ErrNoLeader.
type Scheduler struct {
	cfg          Config
	state        fullState
	portions     Portions
	metrics      *metrics
	term         atomic.Pointer[term]        // nil on a follower
	newestEntry  atomic.Pointer[appliedTime] // nil until an entry was applied
	suspendedFor time.Duration               // how long this machine had been suspended when New was called
}

// New returns a scheduler. It does nothing until Lead is called.
func New(cfg Config) *Scheduler {
	cfg = cfg.withDefaults()
	s := &Scheduler{
		cfg: cfg, state: fullStateOf(cfg.State), portions: portionsOf(cfg.State),
		metrics: newMetrics(cfg.Registry), suspendedFor: Suspended(),
	}
	if cfg.Registry != nil {
		cfg.Registry.MustRegister(&queueCollector{s}, &sicknessCollector{s})
	}
	return s
}

// Lead does the leader's work until ctx ends.
func (s *Scheduler) Lead(ctx context.Context, number uint64) error {
	t := newTerm(s, number)
	s.term.Store(t)
	defer s.term.Store(nil)
	return t.run(ctx)
}

// Time returns the cluster's time in ms, counted from the newest log entry. It returns 0 if this
// process has not belonged to the cluster since then: before it is registered, a process applies
// entries that are older than its start. After the machine was suspended, it is not known how long
// ago the entry was applied.
func (s *Scheduler) Time() int64 {
	newest := s.newestEntry.Load()
	if newest == nil || s.cfg.Registered == nil || !s.cfg.Registered() || Suspended()-s.suspendedFor > time.Second {
		return 0
	}
	return newest.now + time.Since(newest.at).Milliseconds()
}

// Do writes commands to the log and returns one outcome for each. The queues of all nodes call it
// on the leader.
func (s *Scheduler) Do(ctx context.Context, cmds []*fsm.Command) ([]*fsm.Outcome, error) {
	t := s.term.Load()
	if t == nil {
		return nil, fsm.ErrNoLeader
	}
	return t.do(ctx, cmds)
}

// Heartbeat records a heartbeat of a node. It returns fsm.ErrStale if this boot of the node is not
// registered, or was declared down. The node must then stop its tasks and register again.
func (s *Scheduler) Heartbeat(h *fsm.Heartbeat) error {
	t := s.term.Load()
	if t == nil {
		return fsm.ErrNoLeader
	}
	// Do this first. Once most nodes have sent a heartbeat, the cluster's time follows their
	// clocks, unless one of them has already reported that time.
	if boot, ok := t.earlierBoots[h.NodeBoot.GetNode()]; ok && boot == h.NodeBoot.GetBoot() && h.TimeMs != 0 {
		t.clock.continueFrom(h.TimeMs)
	}
	more, err := t.workers.heartbeat(h)
	// Fifty borrowed machines must not outvote the clocks of the cluster's own.
	if err == nil && h.ClockMs != 0 && !s.state.Node(h.NodeBoot.GetNode()).GetTemporary() {
		t.clock.addSample(h.NodeBoot.GetNode(), h.ClockMs)
	}
	if more {
		t.notify() // tasks may be waiting for it
	}
	return err
}

// Suspect makes the leader check whether a node's process is still running. Call it when a
// connection to the node broke or gossip reports it as failed.
func (s *Scheduler) Suspect(id string) {
	if t := s.term.Load(); t != nil {
		t.suspect(id)
	}
}

// Observe receives the changes of the state; see fsm.Config.Observe.
func (s *Scheduler) Observe(c fsm.Changes) {
	// Ignore the time of an entry that is far behind our own count. Either this node is catching
	// up, or the leader has just started and does not know the time yet.
	if now := s.state.Now(); s.Time()-now <= maxDrift.Milliseconds() {
		s.newestEntry.Store(&appliedTime{now, time.Now()})
	}
	if c.Packs || c.Reset {
		s.metrics.forget(s.state.Packs())
	}
	t := s.term.Load()
	if t == nil {
		return
	}
	if c.Packs || c.Nodes || c.Reset {
		t.packsChanged.Store(true)
	}
	t.agenda.Observe(c)
	if c.Nodes {
		t.workers.refresh()
	}
	t.workers.observe(c.Tasks)
	t.workflows.Observe(c)
	for _, ch := range c.Tasks {
		s.metrics.observe(ch)
	}
	for _, ch := range c.Workflows {
		s.metrics.observeWorkflow(ch)
	}
	t.notify()
}

// Progress returns the progress of an attempt, as its node last reported it. It returns nil if the
// node reported none, the attempt has ended, or this node is not the leader.
func (s *Scheduler) Progress(key fsm.Key, attempt uint32) *fsm.Progress {
	t := s.term.Load()
	if t == nil {
		return nil
	}
	a, status, ok := s.state.CurrentAttempt(key)
	if !ok || status != fsm.Status_STARTED || a.Attempt != attempt {
		return nil
	}
	return t.workers.progress(a)
}

// Explain says why a task has not started yet, or stays on a node that does not answer. It returns nil
// for other tasks, or if this node is not the leader.
func (s *Scheduler) Explain(task *fsm.Task) *fsm.Explanation {
	t := s.term.Load()
	if t == nil {
		return nil
	}
	if full := t.holdOf(task); full != nil {
		return &fsm.Explanation{Reason: fsm.HeldBack + t.whyFull(task.Owner, full)}
	}
	leader := explanations.Leader{
		State: s.state, NowMs: t.peekNow(), Paused: t.isPaused(),
		Silence: t.silenceOf, GivesWay: t.givesWay, Pinned: t.whyPinned, WhyWaits: t.workflows.WhyWaits,
		Fits: func(task *fsm.Task) (fsm.QueueKey, []placement.Fit) {
			return t.placer.Fits(t.workers.list(), time.Now(), task)
		},
	}
	return leader.Explain(task)
}

// WhyNoNode says why no live node could run a task, even if it had nothing else to do. It returns ""
// if one could.
func WhyNoNode(nodes []*fsm.Node, where string, needs fsm.Amounts) string {
	return explanations.WhyNoNode(nodes, where, needs)
}

// State is the part of fsm.State that the scheduler reads.
type State interface {
	Applied() uint64
	Nodes() []*fsm.Node
	Node(number uint32) *fsm.Node
	Load() map[uint32]fsm.Load
	Running(number uint32) int
	Assigned(number uint32) []fsm.Assignment
	PendingCounts() map[fsm.QueueKey]int
	HasQueue(key fsm.QueueKey) (ok bool, special int)
	PendingLines(queue fsm.QueueKey) []*fsm.Line
	FirstPending(queue fsm.QueueKey) (fsm.PendingTask, bool)
	VisitPending(line *fsm.Line, after uint64, visit func(fsm.PendingTask) bool)
	NextOfKey(p fsm.PendingTask) (fsm.PendingTask, bool)
	LimitsOf(k fsm.Key) []fsm.LimitUse
	TypeLimits() []fsm.LimitUse
	TaskByKey(k fsm.Key) (*fsm.Task, error)
	RepeatedSubmit(c *fsm.Command) (*fsm.Outcome, error)
	CurrentAttempt(k fsm.Key) (fsm.Assignment, fsm.Status, bool)
	NextDue() (ms int64, ok bool)
	HasDelayed() bool
	WaitingSince() (ms int64, err error)
	Oldest() (finishedMs, keyMs int64)
	AuditUsage() (oldestMs, bytes int64)
	IdempotencyKeys() (count int, bytes int64)
	FileUsage() (bytes, uploadMs int64)
	EventUsage() (bytes int64)
	Counts() fsm.Counts
	Workflow(id string) (*fsm.Workflow, error)
	UnfinishedWorkflows() []fsm.Key
	Part(step *fsm.Task, part uint32) (*fsm.Task, error)
	PartCounts(step *fsm.Task) (unfinished, failed int)
	Packs() []*fsm.Pack
	Schedules() []*fsm.Schedule
	User(name string) *fsm.User
	Now() int64
	ClockOffset() int64
	Level() uint32
	CheckLevel(c *fsm.Command) error
}

// Portions is a State that knows what each user has, as fsm.State does. With any other State, the scheduler
// treats all users as one.
type Portions interface {
	Queued(owner string) fsm.Portion
	Queues(owner string) (ready, all fsm.Portion)
	Pinned(owner string) (p fsm.Portion, newest fsm.Key)
	Kept() fsm.Usage
	UncountedEvents() (index uint64)
}

func portionsOf(s State) Portions {
	if p, ok := s.(Portions); ok {
		return p
	}
	return oneUser{s}
}

// oneUser implements Portions for a State that has only totals.
type oneUser struct{ State }

func allOf(u fsm.Usage) fsm.Portion { return fsm.Portion{Own: u, Total: u, Users: 1} }

func (s oneUser) Queued(string) fsm.Portion {
	c := s.Counts()
	return allOf(fsm.Usage{Count: int64(c.Live), Bytes: c.LiveBytes})
}

func (s oneUser) Queues(string) (ready, all fsm.Portion) {
	_, special := s.HasQueue(fsm.QueueKey{})
	return allOf(fsm.Usage{Count: int64(len(s.PendingCounts()))}), allOf(fsm.Usage{Count: int64(special)})
}

func (s oneUser) Pinned(string) (fsm.Portion, fsm.Key) { return fsm.Portion{}, fsm.Key{} }

func (s oneUser) Kept() fsm.Usage {
	c := s.Counts()
	files, _ := s.FileUsage()
	return fsm.Usage{Count: int64(c.Finished), Bytes: c.FinishedBytes, FileBytes: files}
}

func (s oneUser) UncountedEvents() uint64 { return 0 }

// fullState has the methods that fsm.State got after State was released. State cannot get new methods,
// because programs implement it.
type fullState interface {
	State
	placement.State
	schedules.State
	explanations.State
	UnusedEnvironment(sinceMs int64) (pack, release string)
	WithInputs(t *fsm.Task) *fsm.Task
	promiseState
}

// promiseState is a State that counts promised results. Their limits hold for it even if it is no fullState.
type promiseState interface {
	Run(owner, name string) (*fsm.RunState, error)
	Promised(owner string) (p fsm.Portion, runs int)
	IsPromised(owner, name string) bool
	LargestPromised(owner string, n int, size func(fsm.Usage) int64) []string
}

func fullStateOf(s State) fullState {
	if full, ok := s.(fullState); ok {
		return full
	}
	if promises, ok := s.(promiseState); ok {
		return basicState{s, promises}
	}
	return basicState{s, noPromises{}}
}

// basicState implements fullState for any State. It is slower, and returns nil for what it cannot know.
type basicState struct {
	State
	promiseState
}

func (s basicState) AppendLineHeads(heads []fsm.LineHead, queue fsm.QueueKey) []fsm.LineHead {
	for _, line := range s.PendingLines(queue) {
		heads = append(heads, fsm.LineHead{Line: line}) // zero is a lower bound for any place and order
	}
	return heads
}

func (s basicState) Schedule(name string) *fsm.Schedule {
	for _, schedule := range s.Schedules() {
		if schedule.Name == name {
			return schedule
		}
	}
	return nil
}

// NodeLoadByPriority counts all tasks as most urgent, so that none is overtaken.
func (s basicState) NodeLoadByPriority(number uint32) fsm.Load {
	load := fsm.Load{}
	for work, n := range s.Load()[number] {
		work.Priority = math.MaxUint8
		load[work] += n
	}
	return load
}

func (basicState) UnusedEnvironment(int64) (_, _ string)   { return "", "" }
func (basicState) StartableLines() map[*fsm.Line]int       { return nil }
func (basicState) ExplainAfter(*fsm.Task) *fsm.Explanation { return nil }
func (basicState) EqualTask(*fsm.Task) (*fsm.Task, error)  { return nil, nil }

func (basicState) ReadiedBy([]*fsm.Task) ([]*fsm.Task, bool) { return nil, false }
func (basicState) WithInputs(t *fsm.Task) *fsm.Task          { return t }

// noPromises is the promiseState of a State without runs.
type noPromises struct{}

func (noPromises) Run(_, _ string) (*fsm.RunState, error)                      { return nil, fsm.ErrNotFound }
func (noPromises) Promised(string) (fsm.Portion, int)                          { return fsm.Portion{}, 0 }
func (noPromises) IsPromised(_, _ string) bool                                 { return false }
func (noPromises) LargestPromised(string, int, func(fsm.Usage) int64) []string { return nil }

package executor

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"log/slog"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/node/internal/socket"
	"pytasks/taskpacks"
	"pytasks/taskpacks/transcript"
)

const (
	// LeaderTimeout is how long a node starts attempts without hearing from a leader, and keeps those
	// with the shortest lease running. It is fsm.StopAfter(fsm.MinLease).
	LeaderTimeout = 10 * time.Second
	// checkEvery is how often Run looks for attempts that are stuck or overdue, or whose leases have ended.
	checkEvery = 250 * time.Millisecond
)

// Config configures an Executor. All fields are required, except EndsAt, FinishAll, Checkpoint, Values, Folders,
// Level and Fault.
type Config struct {
	Node      string        // name of this node
	URL       string        // of this node's API, for tasks that call it
	Capacity  fsm.Amounts   // what the node has for tasks
	GPUs      []string      // names of its GPUs, as many as in Capacity
	Timeout   time.Duration // for attempts of tasks that set no timeout
	MaxArgs   int64         // maximum size of the arguments of a step with all results in them, in bytes of JSON
	MaxResult int64         // maximum size of a result, in bytes of JSON
	MaxInline int           // larger results, in bytes of JSON, are stored as blobs
	EndsAt    time.Time     // when the time limit of the node stops all attempts; zero means never

	Funcs    Funcs
	Secrets  Secrets
	Blobs    Blobs
	Files    Files
	Results  Results
	Reporter Reporter
	Values   Values // without it, tasks with inputs fail, and all results are stored durably
	// Folders returns the folder of a task when this node has it. The error may be fsm.ErrValueLost or fsm.ErrDiskFull.
	// If it is nil, tasks with a folder fail.
	Folders func(context.Context, *fsm.Task) (Folder, error)
	// WatchOutside is like outside.Disk.NewWatch. It is nil if tasks can read only their own files and the system's.
	WatchOutside func(own []string, standsAlone bool) taskpacks.OutsideWatch
	// ChangedOutside is outside.Disk.Changed. It may be nil if no node has WatchOutside.
	ChangedOutside func(ctx context.Context, described string) string
	// AllHideFiles reports whether every node has fsm.Isolation.HidesFiles.
	AllHideFiles func() bool
	// FinishAll reports small results together; see fsm.Queue.FinishAll. If it is nil, Reporter gets each one.
	FinishAll func(context.Context, []*fsm.Finish) error
	// Checkpoint copies the blobs of a checkpoint to a majority, and commits it. It retries like a Reporter.
	Checkpoint func(context.Context, *fsm.Checkpoint) error
	// Begin confirms that an attempt is about to run, or extends its lease; see fsm.Queue.Begin.
	Begin func(context.Context, *fsm.Begin) error
	// Account returns taskpacks.Call.Account for the owner of a task and their epoch. It may be nil.
	Account func(user string, epoch uint64) string
	Applied func() uint64 // returns the last log index that this node's state has applied
	Now     func() int64  // returns the cluster's time, see fsm.State.Now
	Level   func() uint32 // returns the cluster level; nil means the highest
	Logger  *slog.Logger
	Fault   fsm.Fault // injects faults in tests
}

// Funcs finds the code of tasks.
type Funcs interface {
	// Func returns the code of a task type in a release of its pack. A permanent error (see
	// taskpacks.Permanent) fails the attempt. After any other error the attempt goes back to the
	// queue, because this node does not have the code yet.
	Func(taskType, release string) (*taskpacks.Func, error)
}

// Secrets has the environment variables that people set for tasks.
type Secrets interface {
	// Secrets returns the values of these variables for a task type as "KEY=value". The errors are
	// like those of Funcs. A variable that is not set is a permanent error, but only once this node
	// has applied the log up to index, where the task was assigned.
	Secrets(ctx context.Context, index uint64, taskType string, names []string) ([]string, error)
	// Known returns the values that the code of a task type may know although it does not declare
	// them: a process runs many tasks of a pack, and its modules may keep what one of them got.
	Known(taskType string) []string
}

// Blobs stores arguments and results that are too large for the log.
type Blobs interface {
	// Load returns the content of a blob. It fetches the blob from another node if necessary.
	Load(ctx context.Context, b *fsm.Blob) ([]byte, error)
	// Save stores content on this node's disk.
	Save(content []byte) (*fsm.Blob, error)
}

// Reporter writes what happened to an attempt to the log. Both methods retry until the cluster has
// committed or rejected the report, or until ctx ends.
type Reporter interface {
	// Finish reports the result or the error of an attempt.
	Finish(ctx context.Context, f *fsm.Finish) error
	// Requeue puts an attempt back in the queue.
	Requeue(ctx context.Context, r *fsm.Requeue) error
}

// Executor runs attempts. It is safe for concurrent use.
type Executor struct {
	cfg Config
	log *slog.Logger

	base            context.Context     // parent of the context of every attempt
	stop            context.CancelFunc  // ends base
	argsMemory      *semaphore.Weighted // limits the bytes of large arguments in memory
	progressChanged chan struct{}       // capacity 1
	lendingChanged  chan struct{}       // capacity 1
	wake            chan struct{}       // capacity 1: Run has attempts to check again
	wg              sync.WaitGroup      // attempts and reports
	monitor         socket.Monitor

	mu                sync.Mutex
	boot              *fsm.NodeBoot        // the registered boot of this node; nil until Register
	attempts          map[fsm.Key]*attempt // all attempts on this node
	waiting           []*attempt           // the attempts that have not started, in order
	prefetches        []prefetch           // of attempts that have not begun to run
	overtakes         int                  // how many attempts have come with a higher priority than waiting ones
	room              room                 // free resources of this node
	gathered          gathered             // results that wait for more
	failing           failing              // the latest failures in a row
	lastStart         time.Time            // when an attempt last started
	lastLeaderContact time.Time            // Contact.Sent of the last contact
	lastVerified      time.Time            // the same for the last one with Contact.Verified
	returnIndex       uint64               // leaderApplied when the node last came back; earlier assignments may have moved
	applied           uint64               // the latest result of Config.Applied that canStart has seen
	leaderApplied     uint64               // highest log index that a leader said it had applied
	idle              chan struct{}        // closed when attempts becomes empty; nil if nobody waits for that
	idleSince         time.Time            // when an attempt last ended, or the node registered
	stopping          chan struct{}        // closed by AnnounceStop
	checking          bool                 // Run checks the attempts, or has been woken to do so
	recentLogs        []*attempt           // whose code has returned, oldest first; see keepLog
	leaving           bool                 // Leave was called
	running, closed   bool                 // Run was called; Close was called
}

// New returns an executor. It accepts attempts immediately, and runs them once Run is called.
func New(cfg Config) *Executor {
	e := &Executor{
		cfg: cfg, log: cfg.Logger.With("component", "executor"), argsMemory: semaphore.NewWeighted(maxArgsMemory),
		progressChanged: make(chan struct{}, 1), lendingChanged: make(chan struct{}, 1),
		attempts: map[fsm.Key]*attempt{}, room: newRoom(cfg.Capacity, cfg.GPUs),
		wake: make(chan struct{}, 1), stopping: make(chan struct{}), idleSince: time.Now(),
	}
	e.room.hasLevel = e.hasLevel
	e.lastVerified = time.Now() // no leader counts a lease from before this boot
	e.base, e.stop = context.WithCancel(context.Background())
	return e
}

// Run starts running attempts. Until ctx ends, it also requeues attempts that are stuck behind long
// ones, stops those whose leases have ended, and fails those whose code does not stop after its
// timeout. Call Close to stop the attempts.
func (e *Executor) Run(ctx context.Context) error {
	e.begin()
	var check <-chan time.Time // nil while there are no attempts, so that an idle node sleeps
	for {
		select {
		case <-e.wake:
		case <-check:
			e.checkLeases()
			e.requeueStuck()
			e.failOverdue()
		case <-ctx.Done():
			return nil
		}
		if check = nil; e.keepChecking() {
			check = time.After(checkEvery)
		}
	}
}

// keepChecking reports whether there are attempts. If not, the next one wakes Run.
func (e *Executor) keepChecking() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.checking = len(e.attempts) > 0
	return e.checking
}

// hasLevel reports whether the cluster has reached a level.
func (e *Executor) hasLevel(level uint32) bool { return e.cfg.Level == nil || e.cfg.Level() >= level }

// begin starts the attempts that arrived before Run was called.
func (e *Executor) begin() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.running = true
	e.startAttempts()
}

// Close cancels all running code and reports whether it has returned within the given time. It is
// safe to call twice.
func (e *Executor) Close(within time.Duration) bool {
	e.mu.Lock()
	e.closed = true
	e.waiting = nil
	e.mu.Unlock()
	e.stop()
	done := make(chan struct{})
	go func() { e.wg.Wait(); close(done) }()
	select {
	case <-done:
		return true
	case <-time.After(within):
		return false
	}
}

// Register sets the boot under which this node is registered. Only tasks that are assigned to that
// boot are accepted.
func (e *Executor) Register(boot *fsm.NodeBoot) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.boot == nil {
		e.idleSince = time.Now()
	}
	e.boot = boot
}

// canStart reports whether an attempt may start now. If this node was cut off or suspended, its
// state may still show assignments that ended long ago. So no attempt starts without recent contact
// with a leader, and an attempt that only the state shows must wait until the state has caught up
// with that leader. An attempt from a notice waits only for the variables, unless the notice is
// from before the node came back. mu is held.
func (e *Executor) canStart(a *attempt) bool {
	needed := e.leaderApplied
	if a.noticeIndex > e.returnIndex {
		needed = a.envIndex
	}
	if needed > e.applied { // asking waits for the entry that is being applied
		e.applied = e.cfg.Applied()
	}
	return e.hasContact() && e.applied >= needed
}

// AcceptNotice accepts assignments directly from the leader. It ignores those that this node's
// state has already applied, because Observe has handled them.
func (e *Executor) AcceptNotice(n *fsm.AssignmentNotice) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.cfg.Applied() >= n.Index {
		return
	}
	for _, t := range n.Tasks {
		e.accept(t, n)
	}
	e.startAttempts()
}

// Observe must be called after each change of the state. It accepts tasks that were assigned to
// this node and drops those that were taken away from it.
func (e *Executor) Observe(c fsm.Changes) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.boot == nil {
		return
	}
	for _, ch := range c.Tasks {
		t := ch.New
		switch {
		case t.Status == fsm.Status_STARTED && e.assignedHere(t):
			e.accept(t, nil)
		case ch.Old != nil && ch.Old.Status == fsm.Status_STARTED && ch.Old.NodeBoot.GetNode() == e.boot.Node:
			e.drop(fsm.Key(t.Key), ch.Old.Attempt)
		}
	}
	e.startAttempts()
}

// Resync replaces the attempts on this node with those in assigned. It must be called after a
// snapshot has replaced the state. Attempts that the leader assigned after the snapshot's index
// stay.
func (e *Executor) Resync(index uint64, assigned []*fsm.Task) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.applied = 0
	current := map[fsm.Key]uint32{}
	for _, t := range assigned {
		if e.assignedHere(t) {
			current[fsm.Key(t.Key)] = t.Attempt
		}
	}
	for k, a := range e.attempts {
		if current[k] != a.task.Attempt && a.noticeIndex <= index {
			e.drop(k, a.task.Attempt)
		}
	}
	for _, t := range assigned {
		e.accept(t, nil)
	}
	e.startAttempts()
}

// assignedHere reports whether a task is assigned to this boot of this node. mu is held.
func (e *Executor) assignedHere(t *fsm.Task) bool {
	return t.NodeBoot.Is(e.boot)
}

// accept adds an attempt to those that wait, unless this node has it already. notice is nil if the
// state shows the assignment. Call startAttempts afterwards. mu is held.
func (e *Executor) accept(t *fsm.Task, notice *fsm.AssignmentNotice) {
	if !e.assignedHere(t) || e.closed {
		return
	}
	k := fsm.Key(t.Key)
	if a := e.attempts[k]; a != nil {
		if a.task.Attempt >= t.Attempt {
			e.stopIfCancelled(a, t)
			return
		}
		e.drop(k, a.task.Attempt)
	}
	code, _ := e.cfg.Funcs.Func(t.Type, t.Release) // prepare handles the error
	a := &attempt{
		task: t, args: t.Args, files: t.Files, saved: t.Saved.GetValue(), items: &taskpacks.Items{},
		group: groupOf(t, code), callsReady: code != nil && code.CallsReady, inWorker: code != nil && code.InWorker,
		accepted:    time.Now(),
		noticeIndex: notice.GetIndex(), envIndex: notice.GetEnvIndex(), lease: lease{length: t.Lease()},
	}
	if t.Program {
		a.output = new(transcript.Transcript)
	}
	if t.Open {
		a.inbox = newInbox()
	}
	e.attempts[k] = a
	e.addWaiting(a)
	e.stopIfCancelled(a, t)
	if !e.checking {
		e.checking = true
		loops.Notify(e.wake)
	}
}

// drop cancels an attempt of a task, and earlier ones. Its outcome is not reported. mu is held.
func (e *Executor) drop(k fsm.Key, number uint32) {
	a := e.attempts[k]
	if a == nil || a.task.Attempt > number {
		return
	}
	a.dropped = true
	if a.cancel != nil {
		a.cancel()
	}
	delete(e.attempts, k)
	if len(e.attempts) > 0 {
		return
	}
	e.idleSince = time.Now()
	if e.idle != nil {
		close(e.idle)
		e.idle = nil
	}
}

// tokenPrefix is how the tokens of tasks begin.
const tokenPrefix = "task-"

// newToken returns the token with which the code of an attempt can call the cluster. It contains
// the key of the task, so that TaskOf finds it among the attempts. It ends with the attempt, and no
// other node knows it.
//
// newToken returns "" for code without a network, and for a task that was not submitted by a user
// of the cluster: that one may do what everyone may do without a token.
func (e *Executor) newToken(a *attempt, code *taskpacks.Func) string {
	if code.Offline || a.task.OwnerEpoch == 0 {
		return ""
	}
	token := tokenPrefix + rand.Text() + "-" + fsm.Key(a.task.Key).String()
	e.mu.Lock()
	defer e.mu.Unlock()
	a.token = token
	return token
}

func (e *Executor) accountOf(t *fsm.Task) string {
	if e.cfg.Account == nil {
		return t.Owner
	}
	return e.cfg.Account(t.Owner, t.OwnerEpoch)
}

// TaskOf returns the running task to which a token belongs. It returns nil if the token is not
// valid, or if its attempt has ended. ok is false if it is not the token of a task at all.
func (e *Executor) TaskOf(token string) (t *fsm.Task, ok bool) {
	rest, ok := strings.CutPrefix(token, tokenPrefix)
	if !ok {
		return nil, false
	}
	_, id, _ := strings.Cut(rest, "-")
	key, _ := fsm.ParseKey(id)
	e.mu.Lock()
	defer e.mu.Unlock()
	a := e.attempts[key]
	if a == nil || a.state != attemptRunning || subtle.ConstantTimeCompare([]byte(a.token), []byte(token)) != 1 {
		return nil, true
	}
	a.hasCalled.Store(true)
	return a.task, true
}

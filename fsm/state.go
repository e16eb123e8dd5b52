package fsm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster/disk"
	"pytasks/fsm/internal/ready"
	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/runs"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

const (
	// The memtable is written to the store when it is this old, or full. Most tasks should be
	// finished by then, because an unfinished one is written twice.
	flushAge = 200 * time.Millisecond
	// While one memtable is written, the next may grow to maxBehind times the usual size. Then
	// Apply waits for the disk.
	maxBehind = 4
	// flushHang is how long a write may take before the node stops because its disk hangs.
	flushHang = 10 * time.Second
)

// Config configures a State.
type Config struct {
	// Dir is the directory for the state's files. It must exist.
	Dir string
	// Observe is called after each log entry, in order, by the goroutine that applies. It must be
	// quick, and may read the State. nil means no observer.
	Observe func(Changes)
	// Logger receives the state's log messages. nil means none.
	Logger *slog.Logger
	// BootID returns an id that changes each time the machine starts, nil if unknown. The default
	// reads it from the kernel.
	BootID func() []byte
	// Fatal is called when the store can no longer be written, a write hangs, or the store is
	// damaged. The node must then stop. Fatal must not wait for the State. The default panics.
	Fatal func(error)
	// MachineLoad measures how busy the machine is, so that a lack of CPU is not taken for a write that
	// hangs: see disk.ReadLoad. nil means that the machine is never overloaded.
	MachineLoad func() disk.Load
	// Fault is called at points where tests break the node. nil means that it is not called.
	Fault Fault
}

// Fault is a hook for tests. The code calls it at named points where a crash would do the most
// harm, and a test makes it crash, wait or return an error there. It is nil in production.
type Fault func(point string) error

// At calls f, unless it is nil.
func (f Fault) At(point string) error {
	if f == nil {
		return nil
	}
	return f(point)
}

// Changes describes what one log entry changed.
type Changes struct {
	Index       uint64
	Tasks       []Change
	Nodes       bool // a node's record changed
	Packs       bool // a pack's record changed
	Users       bool // a user's record changed
	SigningKeys bool // the signing keys changed
	// SecretRotation is set if a rotation of the cluster secret began, continued or ended.
	SecretRotation bool
	Schedules      bool     // a schedule's record changed
	ScheduleNames  []string // of those records, unless Reset is set
	Workflows      []WorkflowChange
	Reset          bool    // a snapshot replaced the whole state
	Webhooks       bool    // a webhook's record changed
	Authority      bool    // the certificate authority changed
	Deleted        bool    // a user has deleted a task
	Freed          []*Blob // blobs that have lost a reference; they may have others
}

// Change is one change of a task's record. Old is nil for a new task.
type Change struct {
	Old, New *Task
}

// WorkflowChange is one change of a workflow's record. Old is nil for a new workflow. If only a
// step of the workflow has ended, Old and New are the same.
type WorkflowChange struct {
	Old, New *Workflow
}

// State is the replicated state: tasks, nodes, packs, users and everything else that the cluster
// remembers. The records are in a bbolt file, the store. The latest changes are in a memtable until
// they are written to the store. Small indexes of the unfinished tasks are in memory as well.
//
// All goroutines may read the state. They see all log entries up to Applied. Records never change,
// so callers must not change them either.
type State struct {
	cfg   Config
	mark  *storeMark
	write func(*tables.Memtable, *store.DB) error // replaced by tests

	mu             sync.RWMutex
	contents                                   // guarded by mu
	flushDone      chan struct{}               // guarded by mu; closed when the last flush has ended
	level          atomic.Uint32               // changed with mu held
	restores       atomic.Uint64               // how often a restore has replaced the store; changed with mu held
	appliedChanged chan struct{}               // guarded by mu; closed when applied grows, if hasWaiters
	hasWaiters     bool                        // guarded by mu; a goroutine waits for appliedChanged
	crashed        bool                        // guarded by mu; the store is no longer written, see SimulateCrash
	broken         atomic.Pointer[brokenError] // why nothing more is applied or written; nil if nothing is wrong

	publishing sync.Mutex              // held from a change until the observer has seen it; taken before mu
	excerpt    atomic.Pointer[excerpt] // nil unless the node is without the log; changed with both locks held
	awaited    chan struct{}           // capacity 1; see Awaited
	subscribed subscriptions           // guarded by mu

	decoder record.Decoder // for FSM.Apply, which raft calls from one goroutine
	waiters finishWaiters
	wake    chan struct{} // to the flusher, capacity 1
	stop    chan struct{}
	wg      sync.WaitGroup
	closed  sync.Once
}

// Open opens the state in cfg.Dir, or creates an empty one. If the store is damaged, or may have
// lost writes because the machine went down, Open discards it. The log and its snapshots rebuild
// it.
func Open(cfg Config) (*State, error) {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Fatal == nil {
		cfg.Fatal = func(err error) { panic(err) }
	}
	if cfg.BootID == nil {
		cfg.BootID = bootID
	}
	if cfg.Observe == nil {
		cfg.Observe = func(Changes) {}
	}
	s := &State{
		cfg: cfg, mark: &storeMark{filepath.Join(cfg.Dir, "state.mark"), cfg.BootID}, write: (*tables.Memtable).Write,
		wake: make(chan struct{}, 1), stop: make(chan struct{}), awaited: make(chan struct{}, 1),
	}
	s.waiters.byKey, s.waiters.all = map[Key][]*FinishWatch{}, map[*FinishWatch]struct{}{}
	s.waiters.byID = map[string][]*FinishWatch{}
	reason, err := s.mark.check()
	if err != nil {
		return nil, err
	}
	if reason == nil {
		reason = store.Verify(s.path(), tables.StoreBuckets)
	}
	if reason != nil {
		if err := s.discard(reason); err != nil {
			return nil, err
		}
	}
	if err := s.mark.write(cfg.BootID()); err != nil {
		return nil, err
	}
	err = s.open()
	if errors.Is(err, store.ErrDamaged) { // the pages were whole, but some record was not
		if err = s.discard(err); err == nil {
			err = s.open()
		}
	}
	if err != nil {
		return nil, err
	}
	_ = s.Trim() // load has read the whole store; if Trim fails, that only costs memory
	s.wg.Go(s.flusher)
	return s, nil
}

// open opens the store and reads the parts that the state keeps in memory.
func (s *State) open() error {
	db, err := store.Open(s.path(), tables.StoreBuckets)
	if err != nil {
		return err
	}
	use, err := s.load(db)
	if err != nil {
		return errors.Join(err, db.Close())
	}
	use()
	return nil
}

func (s *State) path() string { return s.cfg.Dir + "/state.db" }

// view calls f with a read transaction. mu is held.
func (s *State) view(f func(tx store.Tx) error) error {
	if broken := s.broken.Load(); broken != nil && errors.Is(broken, store.ErrDamaged) {
		return broken
	}
	return s.reportDamage(s.db.View(f))
}

// Close writes everything to disk and marks the store as complete. It is safe to call twice.
func (s *State) Close() error {
	var err error
	s.closed.Do(func() {
		close(s.stop)
		s.wg.Wait()
		if err = s.flush(); errors.Is(err, store.ErrDamaged) {
			err = nil // Fatal was called already
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		err = errors.Join(err, s.db.Sync(), s.db.Close())
		if err == nil && !s.crashed && s.broken.Load() == nil {
			err = s.mark.write([]byte(cleanMark))
		}
	})
	return err
}

// SimulateCrash leaves the files as a killed process does: changes that are not in the store yet
// are never written, and the store is not marked as complete. The state itself keeps working in
// memory until Close. Only tests use it.
func (s *State) SimulateCrash() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaitFlush()
	s.crashed = true
}

// Applied returns the index of the last log entry that reads see.
func (s *State) Applied() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().applied
}

// Now returns the cluster's time at the last log entry, in ms since 1970. Use it for timers: it
// never goes back, and it continues evenly when the members' clocks are set forward or back by a
// lot.
func (s *State) Now() int64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().now
}

// ClockOffset returns the cluster's time minus the members' clocks, in ms. Times that users see or
// set, such as those in records and an eta, follow the clocks.
func (s *State) ClockOffset() int64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.visible().clockOffset
}

// clock returns the time by the members' clocks, for records. mu is held.
func (s *State) clock() int64 { return s.now - s.clockOffset }

// WaitApplied waits until reads see the log up to index, or ctx ends.
func (s *State) WaitApplied(ctx context.Context, index uint64) error {
	err := s.waitUntil(ctx, func() bool {
		reached := s.visible().applied >= index
		if !reached && s.IsExcerpt() {
			signal(s.awaited)
		}
		return reached
	})
	if err != nil {
		return fmt.Errorf("wait for log index %d: %w", index, err)
	}
	return nil
}

// waitUntil calls done with mu held after each change of the state, until it returns true or ctx ends.
func (s *State) waitUntil(ctx context.Context, done func() bool) error {
	for {
		s.mu.Lock()
		if done() {
			s.mu.Unlock()
			return nil
		}
		if !s.hasWaiters {
			s.appliedChanged, s.hasWaiters = make(chan struct{}), true
		}
		changed := s.appliedChanged
		s.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Size returns the size of the store in bytes.
func (s *State) Size() int64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var size int64
	err := s.view(func(tx store.Tx) error { size = tx.Size(); return nil })
	if err != nil {
		return 0
	}
	return size
}

// Trim reduces the memory that the process uses for pages of the store.
func (s *State) Trim() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.broken.Load() != nil {
		return nil // the node stops, and the store may never answer again
	}
	return s.db.Trim()
}

// contents is a store and everything that the state keeps in memory about it. A restore replaces all of it.
type contents struct {
	db  *store.DB
	mem *tables.Memtable
	subjects

	index         *index
	nodes         map[uint32]*Node // by number, also removed ones
	nodeIndex     nodeIndex
	scheduleList  []*Schedule                // sorted by name
	workflows     map[Key]*Workflow          // those that have not finished
	workflowBytes int64                      // see listBytes; of those that have not finished
	workflowsOf   map[string]*ownerWorkflows // the same by owner
	events        eventState
	finished      finishedStats
	uploads       *uploads
	runs          *runs.Runs
	promises      *promises
	keyStats      idempotencyStats

	applied     uint64
	storedIndex uint64 // index of the last log entry that the store includes
	now         int64  // the cluster's time, see Now
	clockOffset int64  // see ClockOffset
	envIndex    uint64 // see EnvIndex; not stored
	lastOrder   uint64 // Task.Order of the newest task
	newestKey   Key    // no task key in the store is higher
}

// load reads the parts of db that the state keeps in memory. It returns a function that switches
// the state to db and these parts. Open calls that function at once, and a restore calls it with mu
// held.
func (s *State) load(db *store.DB) (use func(), err error) {
	mem := tables.NewMemtable()
	c := &contents{db: db, mem: mem, index: newIndex(ready.New(mem.Rates.Put)), uploads: newUploads()}
	c.finished.failed = map[packRelease]int{}
	c.subjects = newSubjects(mem, releaseTasks{c.index.ready, c.finished.failed})
	var level uint32
	err = db.View(func(tx store.Tx) error {
		m := tables.ReadMeta(tx)
		c.applied, c.storedIndex, c.lastOrder = m.Applied, m.Applied, m.LastOrder
		c.now, c.clockOffset, c.events.gone, level = m.Now, m.ClockOffset, m.EventsGone, m.Level
		if err := checkLevel(level); err != nil {
			return err
		}
		for _, load := range []func(store.Tx) error{
			mem.LoadResidents, c.loadLimits, c.loadRuns, c.loadTasks, c.loadWorkflows, c.loadFinished, c.loadAwaited,
			c.loadPromises, c.loadNodes, c.audit.Load, c.loadEvents, c.loadKeys,
		} {
			if err := load(tx); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read state %s: %w", db.Path(), err)
	}
	c.scheduleList, c.envIndex = mem.Schedules.Sorted(), c.applied
	return func() {
		s.contents = *c
		s.level.Store(level)
	}, nil
}

// loadTasks adds the unfinished tasks to the index.
func (c *contents) loadTasks(tx store.Tx) error {
	for _, name := range [][]byte{tables.BucketLive, tables.BucketDone} {
		if k, _ := tx.Bucket(name).Cursor().Last(); bytes.Compare(k, c.newestKey[:]) > 0 {
			c.newestKey = Key(k)
		}
	}
	err := tx.Bucket(tables.BucketLive).Each(func(_, v []byte) error {
		t, err := tables.DecodeTask(v)
		if err == nil {
			c.index.set(t)
			if len(t.After) > 0 {
				c.index.addWaiter(t)
			}
			c.uploads.countTask(t, 1)
			c.runs.Restore(t)
			c.index.tasks[Key(t.Key)].inStore = true
		}
		return err
	})
	if err == nil {
		c.index.countFailedParts(tx)
	}
	return err
}

// loadWorkflows reads the workflows that have unfinished steps.
func (c *contents) loadWorkflows(tx store.Tx) error {
	c.workflows, c.workflowsOf = map[Key]*Workflow{}, map[string]*ownerWorkflows{}
	for k := range c.index.steps {
		w, err := c.mem.Workflows.Read(tx, k)
		if w == nil {
			return cmp.Or(err, store.Damaged("workflow %s has unfinished steps, but no record", k))
		}
		c.workflows[k] = w
		c.countWorkflow(w, 1)
	}
	return nil
}

// loadFinished counts the finished tasks and the uploads.
func (c *contents) loadFinished(tx store.Tx) error {
	files, err := loadFiles(tx, c.index.tasks, c.uploads)
	if err != nil {
		return err
	}
	return c.finished.load(tx, c.workflows, files)
}

// loadNodes reads the records of all nodes.
func (c *contents) loadNodes(tx store.Tx) (err error) {
	if c.nodes, err = c.mem.Nodes.Load(tx, binary.BigEndian.Uint32); err == nil {
		c.nodeIndex = newNodeIndex(c.nodes)
	}
	return err
}

// loadKeys counts the Idempotency-Keys.
func (c *contents) loadKeys(tx store.Tx) error {
	return tx.Bucket(tables.BucketKeys).Each(func(k, v []byte) error {
		c.keyStats.add(string(k), len(v), 0)
		return nil
	})
}

// lookUp returns the latest record with a key. It reads the store of s only if it has to.
func lookUp[K comparable, V any](s *State, t *tables.Table[K, V], k K) (v V, err error) {
	if v, ok := t.Changed(k); ok {
		return v, nil
	}
	err = s.view(func(tx store.Tx) (err error) {
		v, err = t.Read(tx, k)
		return err
	})
	return v, err
}

package fsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster/disk"
	"pytasks/fsm/store"
)

const (
	// The memtable is written to the store when it is this old or this large. Most tasks should be
	// finished by then, because an unfinished one is written twice.
	flushAge   = 200 * time.Millisecond
	flushSize  = 16 << 10 // changes
	flushBytes = 8 << 20  // of arguments and results; writing them takes three times as much memory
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
	write func(*memtable, *store.DB) error // replaced by tests

	mu             sync.RWMutex
	contents                                   // guarded by mu
	flushDone      chan struct{}               // guarded by mu; closed when the last flush has ended
	audit          auditEncoder                // guarded by mu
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
		cfg: cfg, mark: newStoreMark(cfg.Dir, cfg.BootID), write: (*memtable).write,
		wake: make(chan struct{}, 1), stop: make(chan struct{}), awaited: make(chan struct{}, 1),
	}
	s.audit.record = new(Audit)
	s.waiters.byKey, s.waiters.all = map[Key][]*FinishWatch{}, map[*FinishWatch]struct{}{}
	s.waiters.byID = map[string][]*FinishWatch{}
	reason, err := s.mark.check()
	if err != nil {
		return nil, err
	}
	if reason == nil {
		reason = store.Verify(s.path(), storeBuckets)
	}
	if reason != nil {
		if err := s.discard(reason); err != nil {
			return nil, err
		}
	}
	if err := s.mark.markOpen(); err != nil {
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
	db, err := store.Open(s.path(), storeBuckets)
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
			err = s.mark.markClosed()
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

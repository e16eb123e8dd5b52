package workflows

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"pytasks/fsm"
	"pytasks/fsm/results"
)

// minPause and maxPause are how long the driver waits after a failure, for example if no node has a
// result at the moment. It waits longer after each further failure.
const minPause, maxPause = 100 * time.Millisecond, 5 * time.Second

// State is the part of fsm.State that the driver reads.
type State interface {
	results.State
	CurrentAttempt(k fsm.Key) (fsm.Assignment, fsm.Status, bool)
	UnfinishedWorkflows() []fsm.Key
	PartCounts(step *fsm.Task) (unfinished, failed int)
}

// Blobs stores results and arguments that are too large for the log.
type Blobs interface {
	results.Blobs
	// Store stores content on the disks of a majority.
	Store(ctx context.Context, content []byte) (*fsm.Blob, error)
}

// Config configures a Driver. All fields are required, except for MaxAheadOf.
type Config struct {
	State State
	Blobs Blobs
	// Do writes commands to the log, and returns one outcome for each.
	Do func(ctx context.Context, cmds []*fsm.Command) ([]*fsm.Outcome, error)
	// MaxAhead returns how many unfinished parts a step may have now. It is 0 while the cluster
	// accepts no tasks.
	MaxAhead func() int
	// MaxAheadOf replaces MaxAhead for a limit that depends on the step's owner and workflow. nil means
	// MaxAhead.
	MaxAheadOf func(step *fsm.Task) int
	Logger     *slog.Logger
}

// Driver moves workflows forward while this node leads.
type Driver struct {
	cfg     Config
	results results.Reader
	wake    chan struct{} // capacity 1
	wg      sync.WaitGroup
	memory  *semaphore.Weighted // for the results that steps need to start, in bytes

	mu       sync.Mutex
	changed  map[fsm.Key]bool      // workflows that Run must look at; guarded by mu
	working  map[fsm.Key]bool      // see work; true if the goroutine must call f again; guarded by mu
	growing  map[stepKey]*fsm.Task // tasks of steps that wait for room for more parts; guarded by mu
	problems map[fsm.Key]error     // why a step cannot start yet, by its task; guarded by mu
}

// New returns a driver. It does nothing until Run is called.
func New(cfg Config) *Driver {
	if cfg.MaxAheadOf == nil {
		cfg.MaxAheadOf = func(*fsm.Task) int { return cfg.MaxAhead() }
	}
	return &Driver{
		cfg: cfg, results: results.Reader{State: cfg.State, Blobs: cfg.Blobs}, wake: make(chan struct{}, 1),
		memory:  semaphore.NewWeighted(2 * maxInput),
		changed: map[fsm.Key]bool{}, working: map[fsm.Key]bool{},
		growing: map[stepKey]*fsm.Task{}, problems: map[fsm.Key]error{},
	}
}

// Run continues all workflows until ctx ends.
func (d *Driver) Run(ctx context.Context) error {
	defer d.wg.Wait()
	d.mu.Lock()
	d.look(d.cfg.State.UnfinishedWorkflows()...)
	d.mu.Unlock()
	for {
		select {
		case <-d.wake:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		d.mu.Lock()
		changed := d.changed
		d.changed = map[fsm.Key]bool{}
		d.mu.Unlock()
		for key := range changed {
			d.work(ctx, key, func() error { return d.advance(ctx, key) })
		}
	}
}

// look makes Run look at workflows. mu is held.
func (d *Driver) look(keys ...fsm.Key) {
	if len(keys) == 0 {
		return
	}
	for _, k := range keys {
		d.changed[k] = true
	}
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// Observe receives the changes of the state.
func (d *Driver) Observe(c fsm.Changes) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, w := range c.Workflows {
		d.look(fsm.Key(w.New.Key))
	}
	if c.Reset {
		d.look(d.cfg.State.UnfinishedWorkflows()...)
	}
	d.observeParts(c.Tasks)
}

// stepKey names a step of a workflow.
type stepKey struct {
	workflow fsm.Key
	step     uint32
}

func stepOf(t *fsm.Task) stepKey { return stepKey{fsm.Key(t.Step.Workflow), t.Step.Step} }

// work calls f in a goroutine until it succeeds. key is a workflow or the task of a step. There is
// only one goroutine for each key. If it is still working, it calls its own f once more afterwards.
func (d *Driver) work(ctx context.Context, key fsm.Key, f func() error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, isWorking := d.working[key]; isWorking {
		d.working[key] = true
		return
	}
	d.working[key] = false
	d.wg.Go(func() {
		for again := true; again; again = d.mustRepeat(ctx, key) {
			d.try(ctx, f)
		}
	})
}

// try calls f until it succeeds or ctx ends.
func (d *Driver) try(ctx context.Context, f func() error) {
	for pause := minPause; ; pause = min(2*pause, maxPause) {
		err := f()
		if err == nil {
			return
		}
		if pause == minPause && !errors.Is(err, fsm.ErrNoLeader) && ctx.Err() == nil {
			d.cfg.Logger.Warn("a workflow cannot go on yet", "err", err)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// mustRepeat reports whether there is more work for a key. If not, the goroutine ends.
func (d *Driver) mustRepeat(ctx context.Context, key fsm.Key) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.working[key] && ctx.Err() == nil {
		d.working[key] = false
		return true
	}
	delete(d.working, key)
	return false
}

package workflows

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"pytasks/fsm"
	"pytasks/fsm/refs"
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
	cfg    Config
	wake   chan struct{} // capacity 1
	wg     sync.WaitGroup
	memory *semaphore.Weighted // for the results that steps need to start, in bytes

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
		cfg: cfg, wake: make(chan struct{}, 1), memory: semaphore.NewWeighted(2 * maxInput),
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

// advance decides about the steps of a workflow that are ready. Those that depend on the results of
// other steps get goroutines of their own, because reading large results may take long.
func (d *Driver) advance(ctx context.Context, key fsm.Key) error {
	w, err := d.cfg.State.Workflow(key.String())
	if errors.Is(err, fsm.ErrNotFound) || err == nil && w.Status.Final() {
		return nil
	}
	if err != nil {
		return err
	}
	var cmds []*fsm.Command
	g := newGraph(d.cfg.State, w)
	for i, step := range w.Steps {
		start := func() { d.work(ctx, fsm.Key(step.Task), func() error { return d.start(ctx, key, i) }) }
		if step.Each != nil && d.isGrowing(step) {
			start()
			continue
		}
		if !g.isReady(step) {
			continue
		}
		c, needsResults, err := g.decide(step)
		switch {
		case err != nil:
			return err
		case needsResults:
			start()
		default:
			cmds = append(cmds, c)
		}
	}
	return d.do(ctx, cmds...)
}

// After ignores steps that wait for more than maxBefore others, because it runs in the leader's main
// loop and must be fast.
const maxBefore = 100

// After returns the commands for the steps that run once a task has succeeded, without those that
// depend on results. If the task does not succeed, the commands have no effect.
func After(state State, key fsm.Key) (cmds []*fsm.StepRun) {
	t, err := state.TaskByKey(key)
	if err != nil || t.GetStep() == nil {
		return nil
	}
	w, err := state.Workflow(fsm.Key(t.Step.Workflow).String())
	if err != nil {
		return nil
	}
	g := newGraph(state, w)
	g.succeeds = key
	for _, step := range w.Steps {
		if len(step.After) > maxBefore || !slices.Contains(step.After, t.Step.Step) || !g.isReady(step) {
			continue
		}
		if c, _, err := g.decide(step); err == nil && c.GetStepRun() != nil {
			c.GetStepRun().IfSucceeded = t.Key
			cmds = append(cmds, c.GetStepRun())
		}
	}
	return cmds
}

// decide returns the command for a step that is ready. needsResults means that the decision depends
// on the results of other steps.
func (g *graph) decide(step *fsm.Step) (c *fsm.Command, needsResults bool, err error) {
	condition, err := refs.ParseCondition(step.Condition)
	if err != nil {
		return failStep(step, err.Error()), false, nil
	}
	why, err := g.whySkip(step, condition.When)
	switch {
	case err != nil:
		return nil, false, err
	case why != "" && slices.ContainsFunc(step.After, func(i uint32) bool { return g.ends[i].gone }):
		// A purge came between the checks of a rerun and its start. If the step were skipped, the workflow
		// would succeed without it.
		return failStep(step, why), false, nil
	case why != "":
		return skipStep(step, why), false, nil
	case condition.Value != nil || step.Each != nil || step.Cache != nil:
		return nil, true, nil
	}
	return runStep(step), false, nil
}

func (d *Driver) do(ctx context.Context, cmds ...*fsm.Command) error {
	if len(cmds) == 0 {
		return nil
	}
	_, err := d.cfg.Do(ctx, cmds) // if an outcome is not OK, the state has changed, and there is nothing to do
	return err
}

func runStep(step *fsm.Step) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_StepRun{StepRun: &fsm.StepRun{Key: step.Task}}}
}

func skipStep(step *fsm.Step, why string) *fsm.Command {
	return endStep(&fsm.StepEnd{Key: step.Task, Skipped: true, Error: &fsm.Failure{Type: "Skipped", Message: why}})
}

func failStep(step *fsm.Step, why string) *fsm.Command {
	return endStep(&fsm.StepEnd{Key: step.Task, Error: &fsm.Failure{Type: "InputError", Message: why}})
}

func endStep(c *fsm.StepEnd) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_StepEnd{StepEnd: c}}
}

// start decides about a step whose condition or items depend on the results of others, and creates
// its parts. A thousand steps may be ready at once, and each may need a large result. So start
// first tries with little memory.
func (d *Driver) start(ctx context.Context, workflow fsm.Key, i int) error {
	err := d.startWithin(ctx, smallInput, workflow, i)
	if errors.Is(err, results.ErrTooLarge) {
		err = d.startWithin(ctx, maxInput, workflow, i)
	}
	return err
}

// startWithin is start with a limit on the size of each result that the step reads, and of the
// arguments of each part, in bytes. If the step needs more, startWithin returns
// results.ErrTooLarge, or if limit is maxInput, lets the step fail.
func (d *Driver) startWithin(ctx context.Context, limit int, workflow fsm.Key, i int) error {
	if err := d.memory.Acquire(ctx, int64(limit)); err != nil {
		return err
	}
	defer d.memory.Release(int64(limit))
	w, err := d.cfg.State.Workflow(workflow.String())
	if errors.Is(err, fsm.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	step := w.Steps[i]
	t, err := d.cfg.State.TaskByKey(fsm.Key(step.Task))
	if err != nil {
		return err
	}
	if t == nil || t.Status.Final() {
		d.setProblem(fsm.Key(step.Task), nil)
		return nil
	}
	c, err := d.decideByResults(ctx, limit, w, step, t)
	if c == nil && err == nil {
		err = d.createParts(ctx, limit, w, step, t)
	}
	if errors.Is(err, results.ErrTooLarge) {
		return err
	}
	if wrong, ok := errors.AsType[*results.InputError](err); ok && t.WaitsForSteps() {
		c, err = failStep(step, wrong.Error()), nil
	}
	d.setProblem(fsm.Key(step.Task), err)
	if c == nil || err != nil {
		return err
	}
	return d.do(ctx, c)
}

// decideByResults returns the command that runs, skips or fails a waiting step. It returns nil if
// there are parts to create instead.
func (d *Driver) decideByResults(
	ctx context.Context, limit int, w *fsm.Workflow, step *fsm.Step, t *fsm.Task,
) (*fsm.Command, error) {
	if !t.WaitsForSteps() {
		return nil, nil
	}
	condition, err := refs.ParseCondition(step.Condition)
	if err != nil {
		return failStep(step, err.Error()), nil
	}
	if condition.Value != nil {
		holds, err := d.holds(ctx, limit, w, condition, t.Tagged)
		if err != nil {
			return nil, err
		}
		if !holds {
			return skipStep(step, "its condition is false"), nil
		}
	}
	switch {
	case step.Each != nil:
		return nil, nil
	case step.Cache != nil:
		return d.runCached(ctx, limit, step, t)
	}
	return runStep(step), nil
}

// holds reports whether the results of earlier steps meet a condition. If its path leads nowhere,
// that is like null: {"$from": "orders", "path": "/0"} means that there is an order.
func (d *Driver) holds(ctx context.Context, limit int, w *fsm.Workflow, c *refs.Condition, tagged bool) (bool, error) {
	// The value itself must be small, because comparing it takes many times its size in memory.
	value, err := d.within(limit).Fill(ctx, w, c.Value, smallInput)
	var wrong *results.InputError
	switch {
	case errors.As(err, &wrong) && wrong.NotFound:
		return c.Holds(nil), nil
	case errors.Is(err, results.ErrTooLarge) && limit == maxInput:
		return c.HoldsLarge(), nil
	case err != nil:
		return false, err
	}
	holds, err := c.HoldsIn(value.JSON, tagged)
	if err != nil {
		return false, results.Wrong(`"if": %v`, err)
	}
	return holds, nil
}

// within returns a reader that loads only results of at most limit bytes.
func (d *Driver) within(limit int) *results.Reader {
	return &results.Reader{State: d.cfg.State, Blobs: d.cfg.Blobs, MaxBlob: int64(limit)}
}

// setProblem records why a step cannot start yet, or that it can.
func (d *Driver) setProblem(step fsm.Key, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err == nil {
		delete(d.problems, step)
	} else {
		d.problems[step] = err
	}
}

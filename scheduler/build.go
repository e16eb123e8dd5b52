package scheduler

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/scheduler/internal/placement"
	"pytasks/scheduler/internal/schedules"
	"pytasks/scheduler/workflows"
)

const (
	// maxEntryCommands and maxEntryBytes limit a log entry. The commands of one call stay together,
	// so an entry may exceed them.
	maxEntryCommands = 2048
	maxEntryBytes    = 256 << 10
	// tickLimit is how many due tasks one entry makes pending.
	tickLimit = 1000
)

// entry is a log entry that the leader builds.
type entry struct {
	placement.Plan
	now         int64 // the cluster's time
	clock       int64 // the time by the members' clocks
	cmds        []*fsm.Command
	requests    []*request
	origins     []origin         // of each command
	submitted   int              // number of tasks that it queues
	submittedBy map[string]int   // the same by user
	ticks       []schedules.Tick // ticks of schedules that it ends
	firstTick   int              // index of their first command
	hasTick     bool
	hasReaders  bool // it queues tasks with inputs
	bytes       int
}

// origin is where the outcome of a command goes: the request's list, at an index. The leader's own
// commands have no request.
type origin struct {
	request *request
	index   int
}

// answer answers all requests of the entry, with the outcomes or an error.
func (e *entry) answer(outs []*fsm.Outcome, err error) {
	for i, out := range outs {
		if o := e.origins[i]; o.request != nil {
			o.request.outs[o.index] = out
		}
	}
	for _, r := range e.requests {
		r.answer(err)
	}
}

// requested iterates over the commands of the entry's requests.
func (e *entry) requested(yield func(*fsm.Command) bool) {
	for _, r := range e.requests {
		for _, c := range r.cmds {
			if !yield(c) {
				return
			}
		}
	}
}

// grow makes room for the requested commands, and for the assignments of their batches.
func (e *entry) grow(plan *placement.Plan) {
	cmds, weight := 0, 0
	for _, r := range e.requests {
		cmds, weight = cmds+len(r.cmds), weight+int(r.weight)
	}
	e.cmds, e.origins = slices.Grow(e.cmds, cmds), slices.Grow(e.origins, cmds)
	if weight > cmds {
		plan.Assignments = slices.Grow(plan.Assignments, weight-cmds+2*len(e.requests))
	}
}

func (e *entry) add(c *fsm.Command, o origin) {
	e.cmds = append(e.cmds, c)
	e.origins = append(e.origins, o)
	e.bytes += c.ApproxSize()
}

func (e *entry) addTick() {
	e.hasTick = true
	e.add(&fsm.Command{Kind: &fsm.Command_Tick{Tick: &fsm.Tick{Limit: tickLimit}}}, origin{})
}

func (e *entry) isFull() bool { return len(e.cmds) >= maxEntryCommands || e.bytes >= maxEntryBytes }

// build builds the next entry. It has the requested commands, completed with what only the leader
// decides, and assigns pending tasks to nodes that have room.
func (t *term) build(rs []*request) *entry {
	e := &entry{now: t.clock.now(), requests: rs}
	isPaused := t.isFlooded()
	offset := t.state.ClockOffset()
	if newOffset, ok := t.clock.stepped(); ok && t.workers.heardFromMost() {
		t.log.Warn("the nodes' clocks were set; delays, retries and retention are not affected",
			"by", time.Duration(offset-newOffset)*time.Millisecond)
		offset = newOffset
		e.add(&fsm.Command{Kind: &fsm.Command_ClockStep{ClockStep: &fsm.ClockStep{OffsetMs: newOffset}}}, origin{})
	}
	e.clock = e.now - offset
	hasTick := func(e *entry) bool { return e.hasTick }
	if ms, ok := t.state.NextDue(); ok && ms <= e.now && !slices.ContainsFunc(t.flight.list(), hasTick) {
		e.addTick()
	}
	t.endTicks(e)
	defer t.flight.add(e)
	if len(rs) == 0 && len(t.state.PendingCounts()) == 0 {
		t.placer.Skip()
		return e
	}
	at := placement.Entry{Now: time.Now(), NowMs: e.now, ClockMs: e.clock, Paused: isPaused}
	roster := &placement.Roster{Count: t.workers.count(), List: t.workers.list, Get: t.workers.get}
	round := t.placer.Begin(roster, at, e.requested)
	e.grow(&round.Plan)
	for _, r := range rs {
		for i, c := range r.cmds {
			t.addRequested(e, round, c, origin{r, i})
		}
	}
	add := func(a *fsm.Assign) { e.add(&fsm.Command{Kind: &fsm.Command_Assign{Assign: a}}, origin{}) }
	// A chain of tasks costs one entry for each, because the Tick makes readers pending right after their inputs.
	if assigns, isAwaited := round.AssignReaders(); isAwaited || e.hasReaders {
		e.addTick()
		for _, a := range assigns {
			add(a)
		}
	}
	if searchMore := round.AssignPending(e.isFull, add); searchMore {
		t.notify()
	}
	if e.submitted > 0 && round.AssignRest(e.cmds) {
		e.putSubmitsLast() // nodes start tasks in the order of the log
	}
	e.Plan = round.Plan
	return e
}

// putSubmitsLast moves the Submits to the end of the entry, in their order.
func (e *entry) putSubmitsLast() {
	cmds, origins := e.cmds, e.origins
	e.cmds, e.origins = make([]*fsm.Command, 0, len(cmds)), make([]origin, 0, len(cmds))
	for _, submits := range []bool{false, true} {
		for i, c := range cmds {
			if (c.GetSubmit() != nil) == submits {
				e.cmds, e.origins = append(e.cmds, c), append(e.origins, origins[i])
			}
		}
	}
}

// addRequested adds a requested command to the entry.
func (t *term) addRequested(e *entry, round *placement.Round, c *fsm.Command, o origin) {
	if t.state.CheckLevel(c) != nil { // a newer node sent it
		o.request.outs[o.index] = &fsm.Outcome{Code: fsm.Code_UPGRADE_NEEDED}
		return
	}
	keys, knowsKeys := t.cfg.State.(interface{ NamesRevokedKey(*fsm.Actor) bool }) // State is released without it
	if knowsKeys && keys.NamesRevokedKey(c.Actor) && (submitOf(c) == nil || !t.isRepeated(c, e)) {
		o.request.outs[o.index] = &fsm.Outcome{Code: fsm.Code_ACTOR_REVOKED}
		return
	}
	if s := submitOf(c); s != nil {
		if out := checkOpen(round, s); out != nil && !t.isRepeated(c, e) {
			o.request.outs[o.index] = out
			return
		}
		if out := t.checkLimits(admissionOf(c, s), e); out != nil && !t.isRepeated(c, e) {
			o.request.outs[o.index] = out
			t.metrics.refused.Add(float64(len(s.Tasks)))
			return
		}
		e.countSubmitted(c.Actor.GetUser(), len(s.Tasks))
	}
	switch k := c.Kind.(type) {
	case *fsm.Command_Submit:
		for _, n := range k.Submit.Tasks {
			round.AssignNew(n, c.Actor.GetUser())
			e.hasReaders = e.hasReaders || n.Inputs > 0
		}
	case *fsm.Command_WorkflowStart:
		e.add(c, o)
		t.addFirstSteps(e, round, k.WorkflowStart, c.Actor.GetUser())
		return
	case *fsm.Command_StepRun:
		if parts := len(k.StepRun.NewParts); parts > 0 && len(k.StepRun.Key) == len(fsm.Key{}) {
			step, _ := t.state.TaskByKey(fsm.Key(k.StepRun.Key)) // Apply reports a damaged record
			e.countSubmitted(step.GetOwner(), parts)
		}
		round.AssignStep(k.StepRun)
	case *fsm.Command_Finish:
		t.prepareFinish(k.Finish)
		round.NoteResult(k.Finish)
		e.add(c, o)
		t.addNextSteps(e, round, k.Finish)
		return
	case *fsm.Command_FilePut:
		if _, n := t.workers.byID(k.FilePut.NodeId); n != nil {
			round.NoteUpload(n.Number, k.FilePut.Blob)
		}
	case *fsm.Command_SchedulePut:
		if !t.agenda.SetFirstTick(k.SchedulePut, e.clock) {
			o.request.outs[o.index] = &fsm.Outcome{Code: fsm.Code_INVALID}
			return
		}
	}
	e.add(c, o)
}

// addFirstSteps starts the steps of a new workflow that wait for nothing, in the entry that creates
// them.
func (t *term) addFirstSteps(e *entry, round *placement.Round, w *fsm.WorkflowStart, owner string) {
	if len(w.Key) != len(fsm.Key{}) {
		return
	}
	for i, s := range w.Steps {
		if s.Task == nil || len(s.Step.GetAfter()) > 0 || s.Step.GetEach() != nil || s.Step.GetCondition() != nil ||
			s.Step.GetCache() != nil {
			continue
		}
		key := fsm.Key(w.Key).At(uint32(i) + 1)
		run := &fsm.StepRun{Key: key[:], NodeBoot: round.AssignReady(key[:], s.Task, owner)}
		e.add(&fsm.Command{Kind: &fsm.Command_StepRun{StepRun: run}}, origin{})
	}
}

// addNextSteps starts the steps that wait for nothing but this task, in the entry that finishes it.
// That saves a write to the log for each step of a chain. If the task does not succeed after all,
// these commands have no effect.
func (t *term) addNextSteps(e *entry, round *placement.Round, f *fsm.Finish) {
	if f.Error != nil || len(f.Key) != len(fsm.Key{}) {
		return
	}
	if a, _, ok := t.state.CurrentAttempt(fsm.Key(f.Key)); !ok || !a.IsStep {
		return
	}
	for _, c := range workflows.After(t.state, fsm.Key(f.Key)) {
		round.AssignStep(c)
		e.add(&fsm.Command{Kind: &fsm.Command_StepRun{StepRun: c}}, origin{})
	}
}

// submitOf returns the tasks that a command queues for a user, nil if there are none.
func submitOf(c *fsm.Command) *fsm.Submit {
	switch k := c.Kind.(type) {
	case *fsm.Command_Submit:
		return k.Submit
	case *fsm.Command_WorkflowStart:
		return k.WorkflowStart.AsSubmit()
	case *fsm.Command_ScheduleFire: // a user runs the schedule now
		if k.ScheduleFire.Workflow != nil {
			return k.ScheduleFire.Workflow.AsSubmit()
		}
		return &fsm.Submit{Tasks: k.ScheduleFire.NewTasks()}
	case *fsm.Command_WorkflowRerun:
		s := &fsm.Submit{}
		for _, step := range k.WorkflowRerun.Steps {
			s.Tasks = append(s.Tasks, &fsm.NewTask{Key: step.Key})
		}
		return s
	}
	return nil
}

// isRepeated reports whether the log already contains a Submit, or soon will. The client may repeat
// it because the first answer was lost. Apply then answers as before, even if a limit has been
// reached since: if the leader refused, the client would queue its tasks a second time later.
func (t *term) isRepeated(c *fsm.Command, e *entry) bool {
	// Check the entries in flight before the state: an entry that is applied in between is found in
	// one of them.
	if e.hasSubmit(c) || slices.ContainsFunc(t.flight.list(), func(e *entry) bool { return e.hasSubmit(c) }) {
		return true
	}
	out, err := t.state.RepeatedSubmit(&fsm.Command{Actor: c.Actor, Kind: &fsm.Command_Submit{Submit: submitOf(c)}})
	if err != nil {
		t.log.Warn("could not look up a repeated submission", "err", err)
	}
	return out != nil
}

// hasSubmit reports whether the entry has a Submit with the same tasks, id or Idempotency-Key as c.
func (e *entry) hasSubmit(c *fsm.Command) bool {
	a := submitOf(c)
	for _, other := range e.cmds {
		b := submitOf(other)
		switch {
		case b == nil || len(a.Tasks) == 0 || len(b.Tasks) == 0:
		case bytes.Equal(a.Tasks[0].Key, b.Tasks[0].Key),
			a.Tasks[0].CustomId != "" && a.Tasks[0].CustomId == b.Tasks[0].CustomId,
			a.IdempotencyKey != "" && a.IdempotencyKey == b.IdempotencyKey &&
				c.Actor.GetUser() == other.Actor.GetUser():
			return true
		}
	}
	return false
}

// prepareFinish sets the delay before a failed attempt is retried.
func (t *term) prepareFinish(f *fsm.Finish) {
	if len(f.Key) != len(fsm.Key{}) || f.Error == nil || f.Permanent || f.Again != nil {
		return
	}
	key := fsm.Key(f.Key)
	if f.RetryAfterMs > 0 {
		f.RetryInMs = f.RetryAfterMs
		return
	}
	policyFor := func(r *fsm.Retry) *fsm.Retry {
		if r == nil && f.WantsRetry {
			return fsm.NewRetry(0) // only its delays count
		}
		return r
	}
	task, err := t.state.TaskByKey(key)
	switch {
	case err != nil:
		t.log.Warn("could not read the retry policy of a task", "task", key, "err", err)
	case task != nil:
		f.RetryInMs = backoff(policyFor(task.Retry), task.Failures+1, rand.Float64())
	default: // the node that ran the task is ahead: this one has not applied the Submit yet
		f.RetryInMs = backoff(policyFor(t.flight.retryOf(key)), 1, rand.Float64())
	}
}

// backoff returns the delay before the n-th retry in ms: initial * factor^(n-1), at most max,
// varied by jitter. random is between 0 and 1.
func backoff(r *fsm.Retry, n uint32, random float64) int64 {
	if r == nil {
		return 0
	}
	ms := float64(r.InitialMs) * math.Pow(max(1, r.Factor), float64(n-1))
	if r.MaxMs > 0 {
		ms = min(ms, float64(r.MaxMs))
	}
	ms *= 1 + r.Jitter*(2*random-1)
	return int64(max(0, min(ms, float64(math.MaxInt64/4))))
}

// inFlight has the log entries that the leader has proposed and the state may not show yet. An
// entry is removed when it has been applied or has failed. From then on only the state counts.
type inFlight struct {
	placer  *placement.Placer
	mu      sync.Mutex
	entries []*entry // guarded by mu; a few at most. list shares them, so they are never overwritten
}

func (f *inFlight) add(e *entry) {
	f.placer.Add(e.Plan)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.entries = append(f.entries, e)
}

func (f *inFlight) remove(e *entry) {
	f.placer.Remove(e.Plan)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.entries = slices.DeleteFunc(slices.Clone(f.entries), func(other *entry) bool { return other == e })
}

// list returns the entries at this moment.
func (f *inFlight) list() []*entry {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.entries
}

// retryOf returns the retry policy of a task that an entry queues, nil if it has none.
func (f *inFlight) retryOf(k fsm.Key) *fsm.Retry {
	for _, e := range f.list() {
		for _, c := range e.cmds {
			for _, n := range c.GetSubmit().GetTasks() {
				if bytes.Equal(n.Key, k[:]) {
					return n.Retry
				}
			}
		}
	}
	return nil
}

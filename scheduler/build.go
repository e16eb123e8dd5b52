package scheduler

import (
	"bytes"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/scheduler/internal/schedules"
)

const (
	// maxEntryCommands and maxEntryBytes limit a log entry. The commands of one call stay together,
	// so an entry may exceed them.
	maxEntryCommands = 2048
	maxEntryBytes    = 256 << 10
	// tickLimit is how many due tasks one entry makes pending.
	tickLimit = 1000
	// Every oldestEvery-th assignment is for the oldest pending task, whatever its priority, so
	// that no task waits forever.
	oldestEvery = 16
)

// entry is a log entry that the leader builds.
type entry struct {
	now         int64 // the cluster's time
	clock       int64 // the time by the members' clocks
	cmds        []*fsm.Command
	requests    []*request
	origins     []origin          // of each command
	assignments []assignment      // tasks that start on a node with this entry
	pending     []fsm.PendingTask // the assigned tasks that were pending before
	slots       []limitID         // the limits of the tasks in pending, once for each task
	submitted   int               // number of tasks that it queues
	submissions []submission      // the same by user
	ticks       []schedules.Tick  // ticks of schedules that it ends
	firstTick   int               // index of their first command
	hasTick     bool
	isPaused    bool // it starts no tasks; see isFlooded
	bytes       int
}

// origin is where the outcome of a command goes: the request's list, at an index. The leader's own
// commands have no request.
type origin struct {
	request *request
	index   int
}

// assignment is a new attempt of a task on a node.
type assignment struct {
	nodeID string
	fsm.Assignment
	needs    fsm.Amounts
	group    fsm.Group
	priority uint8
}

// assign chooses a node for the next attempt of a task, nil if none has room. The caller must add
// the command that assigns the task.
func (e *entry) assign(nodes *assigner, queue fsm.QueueKey, a fsm.Assignment, want wishes) *fsm.NodeBoot {
	if e.isPaused {
		return nil
	}
	w := nodes.pick(queue, a.Type, want)
	if w == nil {
		return nil
	}
	a.NodeBoot = &fsm.NodeBoot{Node: w.Number, Boot: w.Boot}
	e.assignments = append(e.assignments, assignment{w.ID, a, queue.Needs, queue.Group, uint8(want.priority)})
	return a.NodeBoot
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

// grow makes room for the requested commands, and for the assignments of their batches.
func (e *entry) grow() {
	cmds, weight := 0, 0
	for _, r := range e.requests {
		cmds, weight = cmds+len(r.cmds), weight+int(r.weight)
	}
	e.cmds, e.origins = slices.Grow(e.cmds, cmds), slices.Grow(e.origins, cmds)
	if weight > cmds {
		e.assignments = slices.Grow(e.assignments, weight-cmds+2*len(e.requests))
	}
}

func (e *entry) add(c *fsm.Command, o origin) {
	e.cmds = append(e.cmds, c)
	e.origins = append(e.origins, o)
	e.bytes += c.ApproxSize()
}

// build builds the next entry. It has the requested commands, completed with what only the leader
// decides, and assigns pending tasks to nodes that have room.
func (t *term) build(rs []*request) *entry {
	e := &entry{now: t.clock.now(), requests: rs, isPaused: t.isFlooded()}
	offset := t.state.ClockOffset()
	if newOffset, ok := t.clock.stepped(); ok && t.workers.heardFromMost() {
		t.log.Warn("the nodes' clocks were set; delays, retries and retention are not affected",
			"by", time.Duration(offset-newOffset)*time.Millisecond)
		offset = newOffset
		e.add(&fsm.Command{Kind: &fsm.Command_ClockStep{ClockStep: &fsm.ClockStep{OffsetMs: newOffset}}}, origin{})
	}
	e.clock = e.now - offset
	if ms, ok := t.state.NextDue(); ok && ms <= e.now && !t.flight.hasTick() {
		e.hasTick = true
		e.add(&fsm.Command{Kind: &fsm.Command_Tick{Tick: &fsm.Tick{Limit: tickLimit}}}, origin{})
	}
	t.endTicks(e)
	defer t.flight.add(e)
	if len(rs) == 0 && len(t.state.PendingCounts()) == 0 {
		t.turns.forget(nil)
		return e
	}
	ended := t.readFinishes(rs)
	nodes := t.newAssigner()
	waiting := maps.Clone(nodes.pending)
	e.grow()
	nodes.replace(ended)
	for _, r := range rs {
		for i, c := range r.cmds {
			t.addRequested(e, nodes, c, origin{r, i})
		}
	}
	t.assignPending(e, nodes)
	if len(e.pending) > 0 && e.submitted > 0 {
		t.assignRest(e, nodes, waiting)
	}
	return e
}

// assignRest assigns the new short tasks of an entry that has emptied their queue. Otherwise they would wait, the
// next ones would wait behind them, and a steady stream would need an Assign for every task. waiting counts the
// pending tasks before the entry.
func (t *term) assignRest(e *entry, nodes *assigner, waiting map[fsm.QueueKey]int) {
	for _, r := range e.pending {
		waiting[r.Queue]--
	}
	nodes.pending = waiting
	assigned := len(e.assignments)
	for _, c := range e.cmds {
		for _, n := range c.GetSubmit().GetTasks() {
			switch {
			case n.NodeBoot != nil:
			case nodes.paceOf(n.Type).ahead > 0:
				t.assignNow(e, nodes, n)
			default:
				nodes.addWaiting(t.queueOf(n))
			}
		}
	}
	if len(e.assignments) > assigned {
		e.putSubmitsLast() // nodes start tasks in the order of the log
	}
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
func (t *term) addRequested(e *entry, nodes *assigner, c *fsm.Command, o origin) {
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
			n.NodeBoot = nil // a repeated command may still have the node of the first try
			t.assignNow(e, nodes, n)
		}
	case *fsm.Command_WorkflowStart:
		e.add(c, o)
		t.addFirstSteps(e, nodes, k.WorkflowStart)
		return
	case *fsm.Command_StepRun:
		t.assignStep(e, nodes, k.StepRun)
	case *fsm.Command_Finish:
		t.prepareFinish(k.Finish)
		t.noteResultFiles(nodes, k.Finish)
		e.add(c, o)
		t.addNextSteps(e, nodes, k.Finish)
		return
	case *fsm.Command_FilePut:
		t.locality.noteUpload(nodes.workers, k.FilePut)
	case *fsm.Command_SchedulePut:
		if !t.agenda.SetFirstTick(k.SchedulePut, e.clock) {
			o.request.outs[o.index] = &fsm.Outcome{Code: fsm.Code_INVALID}
			return
		}
	}
	e.add(c, o)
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
	if e.hasSubmit(c) || t.flight.hasSubmit(c) {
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

// queueOf returns the queue in which a new task waits.
func (t *term) queueOf(n *fsm.NewTask) fsm.QueueKey {
	return newQueueKey(t.packKeys.key(n.Type, n.Release), n)
}

// placeable is a new task or the record of one.
type placeable interface {
	GetType() string
	GetRelease() string
	GetWhere() string
	GetResources() *fsm.Resources
}

// newQueueKey returns the queue of a task whose fsm.PackKey is pack.
func newQueueKey(pack string, task placeable) fsm.QueueKey {
	r := task.GetResources()
	return fsm.QueueKey{
		Pack: pack, Where: task.GetWhere(), Needs: r.Needs(), Group: r.GroupFor(task.GetType(), task.GetRelease()),
	}
}

// assignNow assigns a new task in the entry that queues it, if the task is ready, a node has room,
// and no other task waits in the queue.
func (t *term) assignNow(e *entry, nodes *assigner, n *fsm.NewTask) {
	isReady := n.DelayMs <= 0 && n.EtaMs <= e.clock && len(n.After) == 0
	if isReady && n.Cache == nil && !nodes.isLimited(n.Type, n.Limit) { // the others wait, or get a cached result
		want := wishes{timeoutMs: n.TimeoutMs, files: n.Files, priority: n.Priority}
		n.NodeBoot = e.assignFirst(nodes, t.queueOf(n), n.Key, n.Type, want)
	}
	n.Unconfirmed = n.NodeBoot != nil && t.mustConfirm(nodes, t.queueOf(n), n.NodeBoot, n.Retry)
}

// assignFirst chooses a node for a task that has just become ready, nil if it must wait.
func (e *entry) assignFirst(
	nodes *assigner, queue fsm.QueueKey, key []byte, taskType string, want wishes,
) *fsm.NodeBoot {
	if len(key) != len(fsm.Key{}) || nodes.hasWaiting(queue) {
		return nil
	}
	boot := e.assign(nodes, queue, fsm.Assignment{Key: fsm.Key(key), Type: taskType, Attempt: 1}, want)
	if boot == nil {
		nodes.addWaiting(queue)
	}
	return boot
}

// assignPending fills the entry with assignments of pending tasks: those of the highest priority
// first, and now and then the oldest task of all. See pendingTasks.next.
func (t *term) assignPending(e *entry, nodes *assigner) {
	q := newPendingTasks(t.state, nodes, t.flight, t.turns, t.tooLong)
	defer func() {
		t.turns.remember()
		if q.passedOver >= maxPassedOver {
			t.notify() // the search continues with the next entry
		}
	}()
	for !e.isPaused && len(e.cmds) < maxEntryCommands && e.bytes < maxEntryBytes {
		r, ok := q.next((t.assigned+1)%oldestEvery == 0)
		if !ok {
			return
		}
		task, err := t.state.TaskByKey(r.Key)
		if err != nil || task == nil || task.Status != fsm.Status_PENDING || task.IsOver(e.now) {
			continue // it changed in the meantime, or a Tick ends it
		}
		next := fsm.Assignment{Key: r.Key, Type: r.Type, Attempt: task.Attempt + 1}
		boot := e.assign(nodes, r.Queue, next, t.wishesOf(task))
		if boot == nil {
			continue
		}
		t.assigned++
		assign := &fsm.Assign{Key: task.Key, Attempt: next.Attempt, NodeBoot: boot}
		assign.Unconfirmed = t.mustConfirm(nodes, r.Queue, boot, task.Retry)
		if task.Latest { // a Tick may move it to a release that the node does not have
			assign.Pack = r.Queue.Pack
		}
		e.add(&fsm.Command{Kind: &fsm.Command_Assign{Assign: assign}}, origin{})
		e.pending = append(e.pending, r)
		if r.Limited {
			for _, u := range t.state.LimitsOf(r.Key) {
				e.slots = append(e.slots, limitOf(u))
			}
		}
	}
}

// mustConfirm reports whether a node must confirm an attempt before it runs the code. That costs a write, so it
// is only for tasks that would fail with their node: they must not if they have only been assigned to it.
// nodes must count the attempt already.
func (t *term) mustConfirm(nodes *assigner, queue fsm.QueueKey, node *fsm.NodeBoot, r *fsm.Retry) bool {
	if r.Allows(fsm.ReasonWorkerLost, "WorkerLost") || t.state.Level() < fsm.Level3 {
		return false
	}
	// If the code starts as soon as this node has applied the assignment, that is as good as a confirmation.
	return !slices.ContainsFunc(nodes.workers, func(w *Worker) bool {
		return w.Number == node.Node && w.ID == t.cfg.Self && w.Used.FitsIn(w.Capacity) &&
			t.cfg.WarmProcesses != nil && w.cpuOf(groupOf(queue)) <= queue.Needs.Times(t.cfg.WarmProcesses(queue)).CPU
	})
}

// endedWork is a number of equal attempts that a log entry ends on a node.
type endedWork struct {
	node uint32
	fsm.Work
	runs
}

// readFinishes returns the attempts that the requests end, and records how long they took.
func (t *term) readFinishes(rs []*request) (ended []endedWork) {
	for _, r := range rs {
		for _, c := range r.cmds {
			f := c.GetFinish()
			if len(f.GetKey()) != len(fsm.Key{}) || f.RunUs <= 0 {
				continue
			}
			task, _ := t.state.TaskByKey(fsm.Key(f.Key)) // Apply reports a damaged record
			if task.GetStatus() != fsm.Status_STARTED || task.Attempt != f.Attempt {
				continue
			}
			node, needs := task.NodeBoot.GetNode(), task.Resources
			work := fsm.Work{Type: task.Type, Needs: needs.Needs(), Group: needs.GroupFor(task.Type, task.Release)}
			if n := len(ended); n == 0 || ended[n-1].node != node || ended[n-1].Work != work {
				ended = append(ended, endedWork{node: node, Work: work})
			}
			ended[len(ended)-1].add(time.Duration(f.RunUs) * time.Microsecond)
		}
	}
	for _, e := range ended {
		t.durations.recordRuns(e.Type, e.runs)
	}
	return ended
}

// replace lets the entry that ends short tasks also assign those that wait at the node in their place. That saves
// every second entry. The CPUs themselves are free only when the state says so.
func (a *assigner) replace(ended []endedWork) {
	for _, e := range ended {
		if e.Group.Size > 0 || a.paceOf(e.Type).ahead == 0 {
			continue
		}
		for _, w := range a.workers {
			if w.Number == e.node && w.Used.CPU > w.total().CPU {
				w.Used.CPU = max(w.total().CPU, w.Used.CPU-e.Needs.Times(e.count).CPU)
			}
		}
	}
}

// prepareFinish sets the delay before a failed attempt is retried.
func (t *term) prepareFinish(f *fsm.Finish) {
	if len(f.Key) != len(fsm.Key{}) {
		return
	}
	key := fsm.Key(f.Key)
	if f.Error == nil || f.Permanent || f.Again != nil {
		return
	}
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

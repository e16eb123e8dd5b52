package placement

import (
	"iter"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"pytasks/fsm"
)

// Every oldestEvery-th assignment is for the oldest pending task, whatever its priority, so that no task waits
// forever.
const oldestEvery = 16

// Entry describes the log entry of a Round.
type Entry struct {
	Now     time.Time // by the leader's monotonic clock
	NowMs   int64     // the cluster's time
	ClockMs int64     // the time by the members' clocks
	Paused  bool      // it starts no tasks
}

// Round places the tasks of one log entry. Pass it the requested commands in their order, and it writes the
// nodes into them. Then call AssignPending and AssignRest, and give the Plan to Placer.Add.
type Round struct {
	Plan
	*assigner
	entry   Entry
	waiting map[fsm.QueueKey]int // number of pending tasks before the entry

	succeeding []*fsm.Task // the tasks that the entry finishes without an error

	places     uint64 // the last Place that read gave to a task
	passedOver int    // tasks that passOver has read and passed over
	held       int    // held tasks that next has passed over
}

// Begin begins a round. It learns from the Finishes among the requested commands how long tasks take, and where
// they fail. Between rounds, the caller must report the changes of workers with Touch.
func (p *Placer) Begin(roster *Roster, e Entry, requested iter.Seq[*fsm.Command]) *Round {
	ended, succeeding := p.readFinishes(requested, sync.OnceValue(roster.List), e.Now)
	p.slowStarts = slices.DeleteFunc(p.slowStarts, func(s slowStart) bool { return e.Now.Sub(s.at) > slowStartCounts })
	p.listTouched()
	a := p.newAssigner(nil, e.Now)
	if a.roster, a.isLarge = roster, roster.Count > manyWorkers; !a.isLarge {
		a.includeAll()
	}
	a.replace(ended)
	return &Round{assigner: a, entry: e, waiting: maps.Clone(a.pending), succeeding: succeeding, places: math.MaxUint64 / 2}
}

// Skip replaces a round while no task is pending.
func (p *Placer) Skip() { p.turns.forget(nil) }

// endedWork is a number of equal attempts that a log entry ends on a node.
type endedWork struct {
	node uint32
	fsm.Work
	runs
	isDoubted bool // they are open, or may have failed because of the node, so they do not show how long such tasks take
}

// readFinishes returns the attempts that commands end, and the tasks that succeed. It records their outcomes, and
// how long they took.
func (p *Placer) readFinishes(
	cmds iter.Seq[*fsm.Command], workers func() []Worker, now time.Time,
) (ended []endedWork, succeeding []*fsm.Task) {
	for c := range cmds {
		for _, n := range c.GetSubmit().GetTasks() {
			p.locality.noteReader(n)
			if n.Open { // it lasts, however short its calls are, so it must get a free CPU
				p.durations.forget(n.Type)
			}
		}
		f := c.GetFinish()
		if f.GetRunUs() <= 0 {
			continue
		}
		task := p.endedBy(f)
		if task == nil {
			continue
		}
		p.noteSlowStart(task, f, now)
		if f.Error == nil {
			succeeding = append(succeeding, task)
			p.locality.noteOutput(task, f)
		}
		node, needs := task.NodeBoot.GetNode(), task.Resources
		work := fsm.Work{Type: task.Type, Needs: needs.Needs(), Group: needs.GroupFor(task.Type, task.Release)}
		isDoubted := p.learn(task, f, workers, now) || task.Open
		if n := len(ended); n == 0 || ended[n-1].node != node || ended[n-1].Work != work ||
			ended[n-1].isDoubted != isDoubted {
			ended = append(ended, endedWork{node: node, Work: work, isDoubted: isDoubted})
			p.Touch(node)
		}
		last := &ended[len(ended)-1]
		last.add(time.Duration(f.RunUs) * time.Microsecond)
		last.starting += time.Duration(min(f.Usage.GetImportUs(), f.RunUs)) * time.Microsecond
	}
	for _, e := range ended {
		if !e.isDoubted {
			p.durations.recordRuns(e.Type, e.runs, now)
		}
	}
	return ended, succeeding
}

// endedBy returns the task whose running attempt a Finish ends, nil if there is none.
func (p *Placer) endedBy(f *fsm.Finish) *fsm.Task {
	if len(f.Key) != len(fsm.Key{}) {
		return nil
	}
	task, _ := p.state.TaskByKey(fsm.Key(f.Key)) // Apply reports a damaged record
	if task.GetStatus() != fsm.Status_STARTED || task.Attempt != f.Attempt {
		return nil
	}
	return task
}

// replace lets the entry that ends short tasks also assign those that wait at the node in their place. That saves
// every second entry. The CPUs themselves are free only when the state says so.
func (a *assigner) replace(ended []endedWork) {
	for _, e := range ended {
		if e.Group.Size > 0 {
			continue
		}
		w := a.worker(e.node)
		if w != nil && w.Used.CPU > w.total().CPU && w.adjust(a.paceOf(e.Type), e.Group).ahead > 0 {
			w.Used.CPU = max(w.total().CPU, w.Used.CPU-e.Needs.Times(e.count).CPU)
			w.isReplaced = true
		}
	}
}

// AssignNew assigns a new task in the entry that queues it, if the task is ready, a node has room, and no
// other task waits in the queue.
func (r *Round) AssignNew(n *fsm.NewTask, owner string) {
	n.NodeBoot = nil // a repeated command may still have the node of the first try
	if n.DelayMs <= 0 && n.EtaMs <= r.entry.ClockMs && len(n.After) == 0 {
		n.NodeBoot = r.AssignReady(n.Key, n, owner)
	}
	n.Unconfirmed = n.NodeBoot != nil && r.mustConfirm(r.QueueOf(n), n.NodeBoot, n.Retry)
}

// AssignReady returns the node for a new task that waits for nothing, such as a first step. It returns nil if
// the task must wait for its turn, or may get a cached result.
func (r *Round) AssignReady(key []byte, n *fsm.NewTask, owner string) *fsm.NodeBoot {
	if n.Cache != nil || r.isLimited(n.Type, n.Limit) {
		return nil
	}
	want := wishes{owner: owner, timeoutMs: n.TimeoutMs, priority: n.Priority, isOpen: n.Open, mayWait: true}
	want.values = r.locality.valuesOf(n.Files)
	if n.Readers > 0 && len(key) == len(fsm.Key{}) {
		r.locality.wishForSiblings(&want, fsm.Key(key), n.Type)
	}
	return r.assignFirst(r.QueueOf(n), key, n.Type, want)
}

// AssignStep assigns the task of a step, or its new parts, in the entry that makes them ready.
func (r *Round) AssignStep(c *fsm.StepRun) {
	c.NodeBoot = nil // a repeated command may still have the node of the first try
	for _, n := range c.NewParts {
		n.NodeBoot = nil
	}
	if len(c.Key) != len(fsm.Key{}) {
		return
	}
	step, err := r.state.TaskByKey(fsm.Key(c.Key))
	if err != nil || step == nil || r.isLimited(step.Type, step.Limit) || step.Cache != nil || c.Cache != nil {
		return
	}
	queue := r.QueueOf(step)
	if c.FirstKey == nil {
		c.NodeBoot = r.assignFirst(queue, c.Key, step.Type, r.wishesOf(step))
		return
	}
	for _, n := range c.NewParts {
		if r.pending[queue] > 0 {
			return
		}
		if n.Cache != nil || n.CopyOf != nil { // it may not have to run
			continue
		}
		key := fsm.Key(c.FirstKey).At(n.Part)
		want := wishes{owner: step.Owner, timeoutMs: step.TimeoutMs, priority: step.Priority}
		want.values = r.locality.valuesOf(step.Files)
		n.NodeBoot = r.assignFirst(queue, key[:], step.Type, want)
	}
}

// assignFirst chooses a node for a task that has just become ready, nil if it must wait.
func (r *Round) assignFirst(queue fsm.QueueKey, key []byte, taskType string, want wishes) *fsm.NodeBoot {
	if len(key) != len(fsm.Key{}) || r.pending[queue] > 0 { // it must wait behind the others
		return nil
	}
	boot := r.assign(queue, fsm.Assignment{Key: fsm.Key(key), Type: taskType, Attempt: 1}, want)
	if boot == nil {
		r.pending[queue]++
	}
	return boot
}

// assign chooses a node for the next attempt of a task, nil if none has room.
func (r *Round) assign(queue fsm.QueueKey, a fsm.Assignment, want wishes) *fsm.NodeBoot {
	if r.entry.Paused {
		return nil
	}
	w := r.pick(queue, a.Key, a.Type, want)
	if w == nil {
		return nil
	}
	if w.nodeBoot == nil {
		w.nodeBoot = &fsm.NodeBoot{Node: w.Number, Boot: w.Boot}
	}
	a.NodeBoot = w.nodeBoot
	work := fsm.Work{Type: a.Type, Needs: queue.Needs, Group: queue.Group, Priority: uint8(want.priority)}
	r.Assignments = append(r.Assignments, Assignment{a, w.ID, work})
	return a.NodeBoot
}

// AssignPending calls add for pending tasks until the entry is full: those of the highest priority first, and
// now and then the oldest task of all. It reports whether the search must continue with another entry.
func (r *Round) AssignPending(isFull func() bool, add func(*fsm.Assign)) (searchMore bool) {
	r.beginTurns()
	defer r.turns.remember()
	for !r.entry.Paused && !isFull() {
		p, task := r.next((r.assigned+1)%oldestEvery == 0)
		if task == nil {
			break
		}
		next := fsm.Assignment{Key: p.Key, Type: p.Type, Attempt: task.Attempt + 1}
		boot := r.assign(p.Queue, next, r.wishesOf(task))
		if boot == nil {
			continue
		}
		r.assigned++
		assign := &fsm.Assign{Key: task.Key, Attempt: next.Attempt, NodeBoot: boot}
		assign.Unconfirmed = r.mustConfirm(p.Queue, boot, task.Retry)
		if task.Latest { // a Tick may move it to a release that the node does not have
			assign.Pack = p.Queue.Pack
		}
		add(assign)
		r.Pending = append(r.Pending, p)
	}
	return r.passedOver >= maxPassedOver
}

// AssignRest assigns the new short tasks of an entry that has emptied their queue, and reports whether there
// were any. Otherwise they would wait, the next ones would wait behind them, and a steady stream would need an
// Assign for every task.
func (r *Round) AssignRest(cmds []*fsm.Command) bool {
	if len(r.Pending) == 0 {
		return false
	}
	r.pending = r.waiting
	for _, p := range r.Pending {
		r.pending[p.Queue]--
	}
	before := len(r.Assignments)
	for _, c := range cmds {
		for _, n := range c.GetSubmit().GetTasks() {
			switch {
			case n.NodeBoot != nil:
			case r.paceOf(n.Type).ahead > 0:
				r.AssignNew(n, c.Actor.GetUser())
			default:
				r.pending[r.QueueOf(n)]++
			}
		}
	}
	return len(r.Assignments) > before
}

// mustConfirm reports whether a node must confirm an attempt before it runs the code. That costs a write, so it
// is only for tasks that would fail with their node: they must not if they have only been assigned to it.
// The round must count the attempt already.
func (r *Round) mustConfirm(queue fsm.QueueKey, node *fsm.NodeBoot, retry *fsm.Retry) bool {
	if retry.Allows(fsm.ReasonWorkerLost, "WorkerLost") || r.state.Level() < fsm.Level3 {
		return false
	}
	// If the code starts as soon as this node has applied the assignment, that is as good as a confirmation.
	w := r.worker(node.Node)
	return w.ID != r.cfg.Self || !w.Used.FitsIn(w.Offered()) ||
		r.cfg.WarmProcesses == nil || w.cpuOf(groupOf(queue)) > queue.Needs.Times(r.cfg.WarmProcesses(queue)).CPU
}

// wishes is what one task asks of its node, beyond what all tasks in its queue need.
type wishes struct {
	owner     string // the node must serve this user
	timeoutMs int64  // the node must have that much time left; 0 if the task declares no timeout
	avoid     uint32 // the node of its last attempt
	risk      risk   // see sick.go
	upSinceMs int64  // nodes that have started since then are preferred; 0 means no preference
	priority  uint32 // it overtakes the tasks with a lower one that wait at a node
	isOpen    bool   // see fsm.NewTask

	values   []*value // its large files and its inputs; nodes that have them are preferred
	siblings []*value // the same for the other inputs of its readers
	output   *value   // its own result; nil unless wishForSiblings has set it
	mayWait  bool     // for a node with those, while later tasks start
}

// wishesOf returns the wishes of a task's next attempt.
func (r *Round) wishesOf(task *fsm.Task) wishes {
	w := wishes{owner: task.Owner, timeoutMs: task.TimeoutMs, priority: task.Priority, isOpen: task.Open}
	w.avoid, w.risk = task.NodeBoot.GetNode(), r.riskOf(task)
	w.values = slices.Concat(r.locality.valuesOf(task.Files), r.resultsFor(task.Step), r.locality.placed(task.Inputs()))
	w.mayWait = task.Attempt == 0 && !r.isLimited(task.Type, task.Limit) // tasks with one limit key keep their order
	if g := task.Graph; g.GetReaders() > 0 && g.Inputs == 0 && g.Remakes == nil {
		r.locality.wishForSiblings(&w, fsm.Key(task.Key), task.Type)
	}
	// During a rolling restart, a task would otherwise move to the node that stops next, again and again.
	for _, past := range slices.Backward(task.PastAttempts) {
		if past.Reason != fsm.ReasonDrain {
			break
		}
		w.upSinceMs = past.StartMs
	}
	return w
}

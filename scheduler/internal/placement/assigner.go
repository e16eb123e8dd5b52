package placement

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
)

// Worker is a node, as placement sees it. The Placer sets Used, Slow, ReservedFor and Lasting.
type Worker struct {
	Number   uint32
	Boot     uint64
	ID       string
	Record   *fsm.Node
	Capacity fsm.Amounts     // its resources for tasks
	Taken    fsm.Amounts     // the part of Capacity that other people on its machine use
	Lending  lending         // resources of its tasks that wait for other tasks
	Used     fsm.Amounts     // needs of its unfinished tasks, including those of entries in flight
	Slow     fsm.Amounts     // the part of Used for tasks that are not short on this node; see Worker.adjust
	Pressure uint8           // load of its machine, 0 to 255
	Alive    bool            // its heartbeats arrive, and it accepts tasks
	Packs    map[string]bool // packs that it can run, by fsm.PackKey
	Refused  []string        // releases that it will not get
	Labels   map[string]string
	Stuck    bool // it could not start all of its tasks in time, so no more tasks may wait there

	Users       []string // whose tasks it may run; empty means everybody's. See users.go
	Unreachable bool     // other nodes cannot connect to it, so it is not Alive

	// ReservedFor is the queue of a task that has waited long for this node, nil if there is none.
	// See reserve.go.
	ReservedFor *fsm.QueueKey
	// Lasting is the part of Used for tasks that may run for longer than maxBrief. It is only set
	// together with ReservedFor, or if the worker has groups.
	Lasting fsm.Amounts

	// RoundTrip is the time from a result on the node until the next task can arrive there: the way to the leader
	// and back, and a commit. 0 means that only tasks below MaxShortTask wait there.
	RoundTrip time.Duration

	HasTimeLimit bool
	TimeLeft     time.Duration // until its time limit, if it has one

	nodeBoot *fsm.NodeBoot         // shared by its assignments; nil before the first
	load     fsm.Load              // its tasks, including those of entries in flight
	groups   map[groupKey]groupUse // see groups.go
	held     map[groupKey]int      // processes of groups according to its last heartbeat, if they have several
	yieldsTo *fsm.QueueKey         // the queue for which its groups make room, nil if there is none; see groups.go
	rivals   []rival               // all queues with waiting tasks; only set if some worker has groups

	models     []*fsm.ModelWorkers // from its last heartbeat
	idleModels map[string]int      // see models.go

	cards  []*fsm.Card   // of its last heartbeat; see cards.go
	shares map[int64]int // how many reservations in Used have a share of a GPU, by its size

	view        *assigner // that has read it
	leastUrgent uint8     // the lowest priority of its tasks; the highest possible one unless tasks wait at the node

	isReplaced bool   // the tasks that this entry finishes no longer count in Used
	given      int64  // CPUs of the tasks that it has got in this entry
	lastPicked uint64 // sequence number of the last time it was picked; breaks ties
	awaitedCPU int64  // of the tasks that wait for it at the leader, because it has their values
}

// lending has the resources of a node's tasks that wait for other tasks.
type lending struct {
	cpu   int64       // in thousandths of a CPU; other tasks may use it
	kept  fsm.Amounts // memory and GPUs, which the tasks keep
	types []string    // of the tasks
}

// Report takes over what a heartbeat says about the worker's tasks, and reports whether it may have more room now.
func (w *Worker) Report(h *fsm.Heartbeat) (more bool) {
	w.models = h.Models
	r, held := h.Lending, heldGroups(h)
	cpu := int64(r.GetCpuMilli())
	kept := fsm.Amounts{Memory: r.GetMemory(), GPUs: int64(r.GetGpus()), GPUShare: int64(r.GetGpuShare())}
	taken := fsm.Amounts{CPU: int64(h.Taken.GetCpuMilli()), Memory: max(0, h.Taken.GetMemory()), GPUs: int64(h.Taken.GetGpus())}
	more = cpu > w.Lending.cpu || !w.Taken.FitsIn(taken) || !maps.Equal(held, w.held) ||
		!slices.EqualFunc(h.Cards, w.cards, func(a, b *fsm.Card) bool { return slices.Equal(a.Held, b.Held) })
	w.Lending, w.held, w.Taken, w.cards = lending{cpu, kept, h.LendingTypes}, held, taken, h.Cards
	return more
}

// Offered returns the capacity of a worker without what other people use.
func (w *Worker) Offered() fsm.Amounts { return w.Capacity.Minus(w.Taken) }

// total returns what a worker offers, and the CPUs that waiting tasks lend.
func (w *Worker) total() fsm.Amounts { return w.Offered().Plus(fsm.Amounts{CPU: w.Lending.cpu}) }

// free returns what one more task could get.
func (w *Worker) free() fsm.Amounts {
	free := w.total().Minus(w.Used)
	if len(w.shares) > 0 && w.Taken.GPUs == 0 || len(w.cards) > 0 {
		free.GPUs, free.GPUShare = w.freeCards()
	}
	return free
}

// usedBy returns what some of the worker's tasks need.
func (w *Worker) usedBy(counts func(fsm.Work, pace) bool) fsm.Amounts {
	some := fsm.Load{}
	for work, n := range w.load {
		if counts(work, w.adjust(w.view.paceOf(work.Type), work.Group)) {
			some[work] = n
		}
	}
	return some.Used()
}

// hasRoom reports whether a worker may get one more task from a queue. Short tasks may wait at a
// node, so that its CPUs are not idle for a round trip. They never wait behind long tasks, nor for
// memory or GPUs: some calls take longer than usual.
func (w *Worker) hasRoom(queue fsm.QueueKey, p pace) bool {
	if queue.Group.Size > 0 {
		return w.hasRoomForCall(queue, p)
	}
	here := w.adjust(p, queue.Group)
	if p.ahead == 0 && here.ahead > 0 {
		here.ahead = min(here.ahead, w.view.farLimit(w, queue, p.mean))
	}
	return w.hasRoomForProcess(queue, here)
}

// hasRoomForProcess is hasRoom for a task that needs resources of its own.
func (w *Worker) hasRoomForProcess(queue fsm.QueueKey, p pace) bool {
	free := w.free()
	if w.ReservedFor != nil && *w.ReservedFor != queue {
		return w.hasRoomBeside(queue.Needs, free, p)
	}
	if queue.Needs.FitsIn(free) || w.mayOvertake(queue, free, p.priority) {
		return true
	}
	forShort := w.total().CPU - w.Slow.CPU
	free.CPU += forShort * int64(p.ahead)
	return p.ahead > 0 && !w.Stuck && queue.Needs.CPU <= forShort && queue.Needs.FitsIn(free)
}

// canRun reports whether a worker could run the tasks in a queue if it had nothing else to do: it has
// the pack, the labels, and enough of everything.
func (w *Worker) canRun(queue fsm.QueueKey) bool {
	return w.Packs[queue.Pack] && HasLabels(w.Labels, queue.Where) && queue.Needs.FitsIn(w.Capacity)
}

// isAble reports whether a worker is alive, and canRun the tasks in a queue. It may be nil.
func (w *Worker) isAble(queue fsm.QueueKey) bool { return w != nil && w.Alive && w.canRun(queue) }

// prepares reports whether a live worker will be able to run a user's tasks in a queue once it has their release.
func (w *Worker) prepares(queue fsm.QueueKey, owner string) bool {
	return w.Alive && !w.Packs[queue.Pack] && strings.Contains(queue.Pack, "@") &&
		!slices.Contains(w.Refused, queue.Pack) && (&Waiting{Queue: queue, Owner: owner}).Suits(w)
}

// canFree reports whether a worker will have room for a task in a queue once its running tasks have
// ended. Tasks that wait for other tasks do not count as running: they may keep their memory and
// GPUs until this very task has run.
func (w *Worker) canFree(queue fsm.QueueKey) bool {
	return queue.Needs.FitsIn(w.Offered().Minus(w.Lending.kept))
}

// HasLabels reports whether labels include those in where, see fsm.FormatWhere.
func HasLabels(labels map[string]string, where string) bool {
	for where != "" {
		var label string
		label, where, _ = strings.Cut(where, ",")
		name, value, _ := strings.Cut(label, "=")
		if got, ok := labels[name]; !ok || got != value {
			return false
		}
	}
	return true
}

// score returns the load that a worker would have with one more task; lower is better. It is the
// used share of the CPUs or of the memory, whichever is higher. Pressure counts as at most half of a
// node. So it decides between nodes with a similar load, and a node that is busy with something else
// comes last. Tasks that need no GPU use a node with GPUs only if all others are full.
func (w *Worker) score(needs fsm.Amounts) float64 {
	used := w.Used.Plus(needs).Plus(w.Taken)
	share := float64(used.CPU) / float64(max(1, w.Capacity.CPU))
	if needs.Memory > 0 {
		share = max(share, float64(used.Memory)/float64(w.Capacity.Memory))
	}
	if needs.MilliGPUs() == 0 && w.Capacity.GPUs > 0 {
		share++
	} else if w.fillsCard(needs) {
		share -= 2 // more than load and pressure can add
	}
	return share + float64(w.Pressure)/512
}

// scorer rates a worker for a task in a queue; lower is better.
type scorer func(*Worker, fsm.QueueKey) float64

// pick returns the worker with the lowest score that has room for one more task from a queue, or nil if
// there is none. avoid is the worker of the task's last attempt. It is used only if there is no
// other.
func pick(workers []*Worker, queue fsm.QueueKey, p pace, avoid uint32, scoreOf scorer) *Worker {
	var best, avoided *Worker
	lowest := 0.0
	for _, w := range workers {
		if !w.hasRoom(queue, p) {
			continue
		}
		if w.Number == avoid {
			avoided = w
			continue
		}
		score := scoreOf(w, queue)
		if best == nil || score < lowest || score == lowest && w.lastPicked < best.lastPicked {
			best, lowest = w, score
		}
	}
	if best == nil {
		return avoided
	}
	return best
}

// assigner is a view of the cluster at one moment: the nodes, how loaded each is, and which queues have waiting
// tasks. It includes the entries in flight.
type assigner struct {
	*Placer
	now     time.Time
	workers []*Worker
	able    map[fsm.QueueKey][]*Worker // live workers that can run the tasks of a queue
	paces   map[string]pace            // results of taskDurations.pace, by type
	rounds  map[queuePace]int          // results of roundsLeft
	fairs   map[*Worker]int            // results of fairAhead
	pending map[fsm.QueueKey]int       // number of waiting tasks
	limits  []fsm.LimitUse             // of task types
	taken   map[limitID]int            // number of tasks that this entry and those in flight start under each limit

	awaiting int // number of tasks that wait for a node with their values

	byNumber map[uint32]*Worker // the same as workers
	roster   *Roster            // from which a round reads its workers; nil once it has all
	isLarge  bool               // tasks choose from samples; see shortlist.go

	hasGroups bool // some worker had one at the start
	hasDoubts bool // some worker is in doubt about some kind of task; see outcomes.go
}

func (p *Placer) newAssigner(workers []Worker, now time.Time) *assigner {
	a := &assigner{
		Placer: p, now: now, byNumber: map[uint32]*Worker{},
		able: map[fsm.QueueKey][]*Worker{}, paces: map[string]pace{},
	}
	// Read the entries in flight before the state. In the other order, an entry that is applied in
	// between would not be counted at all.
	p.mu.Lock()
	a.taken = maps.Clone(p.flight.slots)
	p.mu.Unlock()
	a.pending, a.limits = p.state.PendingCounts(), p.state.TypeLimits()
	p.mu.Lock()
	for queue, n := range p.flight.byQueue {
		count(a.pending, queue, -n)
	}
	p.mu.Unlock()
	a.addWorkers(workers)
	p.outcomes.mu.Lock()
	defer p.outcomes.mu.Unlock()
	a.hasDoubts = len(p.outcomes.doubted) > 0
	return a
}

// addWorkers adds those of the workers that the assigner does not have yet.
func (a *assigner) addWorkers(workers []Worker) {
	for i := range workers {
		if a.byNumber[workers[i].Number] == nil {
			a.addWorker(&workers[i])
		}
	}
	a.findRivals()
}

// addWorker adds a worker with its reservations and its tasks, and works out what these use.
func (a *assigner) addWorker(w *Worker) {
	a.workers, a.byNumber[w.Number], w.view = append(a.workers, w), w, a
	a.mu.Lock()
	w.load = maps.Clone(a.flight.byNode[w.Number])
	w.ReservedFor = a.ifPending(a.reservations.byNode[w.Number])
	w.yieldsTo = a.ifPending(a.reservations.yields[w.Number])
	a.mu.Unlock()
	if tasks := a.state.NodeLoadByPriority(w.Number); tasks != nil {
		for work, n := range w.load {
			tasks[work] += n
		}
		w.load = tasks
	}
	w.Used = w.load.Used()
	w.countGroups()
	w.findLeastUrgent()
	w.Slow = w.usedBy(func(_ fsm.Work, p pace) bool { return p.ahead == 0 })
	if w.ReservedFor != nil || len(w.groups) > 0 {
		w.Lasting = w.usedBy(func(_ fsm.Work, p pace) bool { return !p.brief })
	}
	a.hasGroups = a.hasGroups || len(w.groups) > 0
	if a.roster != nil { // only a round needs these, and only its goroutine may read them
		w.lastPicked = a.lastPicked[w.Number]
		a.countIdleModels(w)
	}
}

// ifPending returns a queue if tasks wait in it, or else nil.
func (a *assigner) ifPending(queue fsm.QueueKey) *fsm.QueueKey {
	if a.pending[queue] == 0 {
		return nil
	}
	return new(queue)
}

// ableTo returns the live workers that can run the tasks of a queue, busy or not.
func (a *assigner) ableTo(queue fsm.QueueKey) []*Worker {
	able, ok := a.able[queue]
	if !ok {
		a.includeAll()
		for _, w := range a.workers {
			if w.isAble(queue) {
				able = append(able, w)
			}
		}
		a.able[queue] = able
	}
	return able
}

func (a *assigner) paceOf(taskType string) pace {
	p, ok := a.paces[taskType]
	if !ok {
		p = a.durations.pace(taskType, a.now)
		a.paces[taskType] = p
	}
	return p
}

// pick chooses a node for a task that waits in a queue, and counts the task there. It returns nil
// if no node has room, or the task waits for one with its values.
func (a *assigner) pick(queue fsm.QueueKey, key fsm.Key, taskType string, want wishes) *Worker {
	p := a.paceOf(taskType).withPriority(uint8(want.priority))
	want.risk.kind = kind{want.owner, taskType, queue.Where}
	candidates, probed := a.candidates(queue, p, want)
	suitable := preferRestarted(candidates, queue, p, want)
	var w *Worker
	if want.hasValues() {
		w = a.pickNear(suitable, queue, p, &want)
	} else if w = pickForBunch(suitable, queue, p, want.avoid); w == nil {
		w = pick(suitable, queue, p, want.avoid, (*Worker).scoreFor)
	}
	if w == nil {
		return nil
	}
	if probed != nil {
		a.beginProbe(probed, key)
	}
	w.add(queue, p)
	if w.given += queue.Needs.CPU; a.isSampled(queue) {
		a.lastWorker.put(queue, w.Number)
	}
	want.noteAssigned(w, queue.Needs, p)
	if w.hasLessUrgent(p.priority) && queue.Group.Size == 0 {
		w.load[fsm.Work{Type: taskType, Needs: queue.Needs, Priority: p.priority}]++ // for mayOvertake
	}
	// A node with a time limit or Users may have got a later task than the one that has reserved another node.
	mayOvertake := (w.HasTimeLimit || len(w.Users) > 0) && w.ReservedFor == nil && w.yieldsTo == nil
	if !mayOvertake {
		a.release(queue)
	}
	// Equally loaded workers take turns. The leader keeps its turn after a short task, which it starts and commits
	// without a call. Any node does after an open task, so that the next one finds its worker.
	a.picks++
	if !want.isOpen && (p.ahead == 0 || w.ID != a.cfg.Self) {
		a.lastPicked[w.Number], w.lastPicked = a.picks, a.picks
	}
	return w
}

// add counts one more task from a queue.
func (w *Worker) add(queue fsm.QueueKey, p pace) {
	if w.idleModels[queue.Pack] > 0 {
		w.idleModels[queue.Pack]--
	}
	if queue.Group.Size > 0 {
		w.addCall(groupOf(queue), p)
		return
	}
	w.Used = w.Used.Plus(queue.Needs)
	w.addShares(queue.Needs, 1)
	if w.adjust(p, queue.Group).ahead == 0 {
		w.Slow = w.Slow.Plus(queue.Needs)
	}
	if !p.brief {
		w.Lasting = w.Lasting.Plus(queue.Needs)
	}
}

// hasRoom reports whether some node has room for a task that waits in a queue.
func (a *assigner) hasRoom(queue fsm.QueueKey, p pace) bool {
	return a.anyAble(queue, func(w *Worker) bool { return w.hasRoom(queue, p) })
}

// wouldWait reports whether a task would probably just wait for other tasks. That is so if, on
// every node with room for it, tasks of its type already wait and the waiting tasks lend as many
// CPUs as the node has. More of them would only take memory, and in the end the node would refuse
// to let them wait.
func (a *assigner) wouldWait(task fsm.PendingTask) bool {
	p, would := a.paceOf(task.Type), false
	return !a.anyAble(task.Queue, func(w *Worker) bool {
		if !w.serves(task.Owner) || !w.hasRoom(task.Queue, p) {
			return false
		}
		would = true
		return w.Lending.cpu < w.Capacity.CPU || !slices.Contains(w.Lending.types, task.Type)
	}) && would
}

// limitID identifies a limit: either the key is set or the task type. Users share a key only for the same
// limit, so the tasks with one limit must not use up the slots of those with another.
type limitID struct {
	key, taskType  string
	running, tasks uint32
	perMs          int64
}

func limitOf(u fsm.LimitUse) limitID {
	if u.Key == "" {
		return limitID{taskType: u.Type}
	}
	return limitID{key: u.Key, running: u.Limit, tasks: u.Rate.GetTasks(), perMs: u.Rate.GetPerMs()}
}

// takeSlots counts a task for its limits. If one of them does not let the task start now, takeSlots
// returns that limit and false.
func (r *Round) takeSlots(limits []fsm.LimitUse) (full limitID, ok bool) {
	for _, u := range limits {
		if u.Free-r.taken[limitOf(u)] <= 0 {
			return limitOf(u), false
		}
	}
	for _, u := range limits {
		r.taken[limitOf(u)]++
		r.slots = append(r.slots, limitOf(u))
	}
	return limitID{}, true
}

// isLimited reports whether a new task has a limit. It must then wait for its turn, see
// AssignPending.
func (a *assigner) isLimited(taskType string, limit *fsm.Limit) bool {
	covers := func(u fsm.LimitUse) bool { return fsm.CoversType(u.Type, taskType) }
	return limit != nil || slices.ContainsFunc(a.limits, covers)
}

const (
	// bunchWork is how much work may wait for each CPU of a node before tiny tasks go to the next one. Waking a
	// node and committing its report takes about as long, so spreading less than that gains nothing.
	bunchWork = 2 * time.Millisecond
	// minBunch is how many tasks must fit into bunchWork for them to count as tiny.
	minBunch = 4
	// maxBunch allows for what a node spends on a task besides its code.
	maxBunch = 64
	// FewWorkers is the number of nodes up to which each gets several tasks of a busy log entry anyway.
	FewWorkers = 7
)

// bunchOf returns pace.bunch for tasks that usually take some seconds.
func bunchOf(seconds float64) int64 {
	if size := int64(bunchWork.Seconds() / max(seconds, 1e-6)); size >= minBunch {
		return min(size, maxBunch)
	}
	return 0
}

// pickForBunch returns the first worker with less than a bunch of tiny tasks, so that the others can sleep. It
// returns nil if the task should go to the least loaded worker instead.
func pickForBunch(workers []*Worker, queue fsm.QueueKey, p pace, avoid uint32) *Worker {
	if len(workers) <= FewWorkers || p.bunch == 0 || queue.Group.Size > 0 {
		return nil
	}
	for _, w := range workers {
		full := w.Used.CPU-w.Slow.CPU >= p.bunch*(w.Offered().CPU-w.Slow.CPU)
		if !full && w.Number != avoid && w.Capacity.GPUs == 0 && w.hasRoom(queue, p) {
			return w
		}
	}
	return nil
}

// mayOvertake reports whether a task may go in front of less urgent ones that were assigned ahead. The node then
// gives it the next CPUs that become free. It must not wait for long tasks there, nor for as urgent ones.
func (w *Worker) mayOvertake(queue fsm.QueueKey, free fsm.Amounts, priority uint8) bool {
	if !w.hasLessUrgent(priority) || w.Stuck || queue.Group.Size > 0 {
		return false
	}
	inTheWay := w.usedBy(func(work fsm.Work, p pace) bool {
		return work.Priority >= priority || work.Group.Size > 0 || p.ahead == 0 && !p.wasShort
	})
	free.CPU = w.Offered().CPU - inTheWay.CPU
	return queue.Needs.FitsIn(free)
}

// hasLessUrgent reports whether tasks wait at the node, and some of its tasks have a lower priority.
func (w *Worker) hasLessUrgent(priority uint8) bool { return w.leastUrgent < priority }

// findLeastUrgent sets leastUrgent from the load.
func (w *Worker) findLeastUrgent() {
	w.leastUrgent = math.MaxUint8
	if w.Used.CPU > w.total().CPU {
		for work := range w.load {
			w.leastUrgent = min(w.leastUrgent, work.Priority)
		}
	}
}

// A node with a time limit gets no task whose timeout is longer than the time that it has left. Such tasks
// wait in the same lines as all others, so the leader passes over them, and remembers how far it got;
// see passOver.

// startReserve is how much more time than its timeout a task needs. The node checks again without it, so
// a task that the node has refused is not assigned there again.
const startReserve = 2 * time.Second

// preferRestarted returns those of the workers that have restarted since a task was drained, if any has room.
func preferRestarted(able []*Worker, queue fsm.QueueKey, p pace, want wishes) []*Worker {
	if want.upSinceMs == 0 {
		return able
	}
	restarted := slices.DeleteFunc(slices.Clone(able), func(w *Worker) bool {
		return w.Record.GetUpMs() <= want.upSinceMs || w.HasTimeLimit || !w.hasRoom(queue, p) ||
			queue.Needs.MilliGPUs() == 0 && w.Capacity.GPUs > 0
	})
	if len(restarted) == 0 {
		return able
	}
	return restarted
}

// ableFor is ableTo without the workers that do not serve a user, or have too little time left for a timeout.
func (a *assigner) ableFor(queue fsm.QueueKey, owner string, timeoutMs int64) []*Worker {
	able := a.ableTo(queue)
	unfit := func(w *Worker) bool { return !w.allows(owner, timeoutMs) }
	if !slices.ContainsFunc(able, unfit) {
		return able
	}
	return slices.DeleteFunc(slices.Clone(able), unfit)
}

// allows reports whether a worker serves a user, and has enough time left for a timeout.
func (w *Worker) allows(owner string, timeoutMs int64) bool {
	return w.serves(owner) && timeoutMs <= w.maxTimeoutMs()
}

// maxTimeoutMs returns the longest timeout that the worker can honour.
func (w *Worker) maxTimeoutMs() int64 {
	if !w.HasTimeLimit {
		return math.MaxInt64
	}
	return max(0, w.TimeLeft-startReserve).Milliseconds()
}

// maxTimeoutMs returns the longest timeout that the workers with room for a task can honour, -1 if none of them serves
// its owner. The first worker that can honour that of the task counts as having no limit.
func (a *assigner) maxTimeoutMs(task fsm.PendingTask, p pace) int64 {
	longest := int64(-1)
	isEnough := func(w *Worker) bool {
		if w.maxTimeoutMs() <= longest || !w.serves(task.Owner) || !w.hasRoom(task.Queue, p) {
			return false
		}
		longest = w.maxTimeoutMs()
		return !w.HasTimeLimit || longest >= a.timeoutOf(task)
	}
	if a.anyAble(task.Queue, isEnough) {
		return math.MaxInt64
	}
	return longest
}

func (a *assigner) timeoutOf(p fsm.PendingTask) int64 {
	task, _ := a.state.TaskByKey(p.Key) // AssignPending skips a task that it cannot read
	return task.GetTimeoutMs()
}

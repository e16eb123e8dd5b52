package fsm

import (
	"cmp"
	"slices"

	"github.com/google/btree"

	"pytasks/fsm/internal/ready"
	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
)

// Priorities range from 0 to MaxPriority. Tasks with a higher priority run first.
const (
	MaxPriority     = 9
	DefaultPriority = 5
)

// unfinishedTask is the index's entry for one unfinished task. It has what the scheduler needs to
// choose a task without reading the store.
type unfinishedTask struct {
	ready.Task
	status   Status
	attempt  uint32
	call     *call     // nil if it neither waits for equal tasks nor lets them wait, see joinCall
	dueMs    int64     // dueAt, or neverDue while it waits for tasks in its After
	endsMs   int64     // Task.EndsAt
	nodeBoot *NodeBoot // of the current or last attempt
	bytes    int       // of args, log, After, trace, error and checkpoint
	isStep   bool      // it belongs to a step of a workflow, and is not one of its parts
	latest   bool      // Task.Latest
	inStore  bool      // the store has a record of it
	record   *Task     // nil if it is not cached, see cacheRecord

	changeAt   tables.Place    // of its record in the memtable
	prev, next *unfinishedTask // in the list of its node's tasks
}

func (l *unfinishedTask) work() Work {
	return Work{l.Line.Type, l.Line.Queue.Needs, l.Line.Queue.Group, l.Line.Priority}
}

// nodeTasks are the unfinished tasks that are assigned to one node.
type nodeTasks struct {
	first *unfinishedTask
	count int
	load  map[Work]*int // no entry is 0

	// The tasks of a batch are in one line, and hashing their Work for each takes long.
	lastLine *ready.Line
	lastLoad *int // its entry in load
}

// changeLoad counts a task that comes (by is 1) or goes (-1).
func (g *nodeTasks) changeLoad(l *unfinishedTask, by int) {
	if l.Line != g.lastLine {
		work := l.work()
		if g.load[work] == nil {
			g.load[work] = new(int)
		}
		g.lastLine, g.lastLoad = l.Line, g.load[work]
	}
	if *g.lastLoad += by; *g.lastLoad == 0 {
		delete(g.load, l.work())
		g.lastLine = nil
	}
}

// copyLoad returns the number of tasks for each Work.
func (g *nodeTasks) copyLoad() Load {
	out := make(Load, len(g.load))
	for work, count := range g.load {
		out[work] = *count
	}
	return out
}

func (g *nodeTasks) add(l *unfinishedTask) {
	if l.next = g.first; l.next != nil {
		l.next.prev = l
	}
	g.first = l
	g.count++
	g.changeLoad(l, 1)
}

func (g *nodeTasks) remove(l *unfinishedTask) {
	if l.prev != nil {
		l.prev.next = l.next
	} else {
		g.first = l.next
	}
	if l.next != nil {
		l.next.prev = l.prev
	}
	l.prev, l.next = nil, nil
	g.count--
	g.changeLoad(l, -1)
}

// index finds unfinished tasks, for example by status, node and pack. It is derived from the records.
// Each task is in exactly one of these: the pending tasks of ready, due, and byNode.
type index struct {
	tasks       map[Key]*unfinishedTask
	counts      [Status_REVOKED + 1]int // tasks by status
	cachedBytes int                     // size of the cached records, see cacheRecord

	ready *ready.Queue // knows all tasks, and which of the pending ones may start

	// due has the tasks that are SCHEDULED or in RETRY, by due time. It also has the STARTED steps with
	// parts, which no node runs.
	due    *btree.BTreeG[*unfinishedTask]
	ending *btree.BTreeG[*unfinishedTask]      // waiting tasks that can expire or miss their deadline, by EndsAt
	byNode map[uint32]*nodeTasks               // all other STARTED tasks, by node number
	runs   map[string]map[*unfinishedTask]bool // tasks of schedules, by the schedule's name

	// Workflows.
	steps     map[Key]int        // number of unfinished steps, by workflow
	parts     map[Key]*partGroup // until a step and all its parts have ended; by the key of the first part
	abandoned map[Key]*partGroup // those in parts whose step has ended before them

	// Equal tasks, see cache.go.
	calls      map[string]*call     // by waitKey
	unanswered *btree.BTreeG[*call] // those with waiting tasks, but none that runs

	// Tasks that wait for others, see links.go.
	waiters map[Key]*waiter
	awaited map[ownedID]*awaitedID

	followers map[packRelease]*btree.BTreeG[*unfinishedTask] // tasks with Latest that do not run, see packs.go

}

func newIndex(queue *ready.Queue) *index {
	return &index{
		tasks:      map[Key]*unfinishedTask{},
		ready:      queue,
		due:        btree.NewG(32, dueBefore),
		ending:     btree.NewG(32, endsBefore),
		byNode:     map[uint32]*nodeTasks{},
		runs:       map[string]map[*unfinishedTask]bool{},
		steps:      map[Key]int{},
		parts:      map[Key]*partGroup{},
		abandoned:  map[Key]*partGroup{},
		calls:      map[string]*call{},
		unanswered: btree.NewG(8, callBefore),
		waiters:    map[Key]*waiter{},
		awaited:    map[ownedID]*awaitedID{},
		followers:  map[packRelease]*btree.BTreeG[*unfinishedTask]{},
	}
}

func orderBefore(a, b *unfinishedTask) bool { return a.Order < b.Order }

func compareOrder(a, b *unfinishedTask) int { return cmp.Compare(a.Order, b.Order) }

func dueBefore(a, b *unfinishedTask) bool {
	if a.dueMs != b.dueMs {
		return a.dueMs < b.dueMs
	}
	return a.Order < b.Order
}

// set updates the index after a change of task t. It returns the task's entry, which a finished task has
// just left, or nil if that had none. The line of a task changes only with an Again, or if it follows the
// latest release.
func (x *index) set(t *Task) *unfinishedTask {
	key := Key(t.Key)
	l := x.tasks[key]
	if l != nil {
		if l.call != nil {
			x.leaveCall(l)
		}
		x.unlink(l)
		x.cacheRecord(l, nil)
	}
	if t.Step != nil {
		x.setStep(t, l == nil)
	}
	if t.Status.Final() {
		delete(x.tasks, key)
		if t.Schedule != nil {
			x.setRun(t, l)
		}
		if l != nil {
			x.ready.Remove(&l.Task)
		}
		return l
	}
	if l == nil {
		l = &unfinishedTask{Task: ready.Task{Key: key}}
		kind := kindOf(t)
		x.ready.Add(&l.Task, &kind)
		x.tasks[key] = l
	} else if t.Latest || t.Status == Status_RETRY {
		if kind := kindOf(t); !l.InLineOf(&kind) {
			x.ready.Remove(&l.Task)
			x.ready.Add(&l.Task, &kind)
		}
	}
	l.status, l.dueMs, l.attempt, l.latest = t.Status, dueAt(t), t.Attempt, t.Latest
	l.bytes = len(t.Args) + len(t.Log) + record.AfterBytes(t.After) + record.TraceSize(t.Trace) + t.Error.SizeVT() +
		t.Saved.SizeVT() + t.Resume.SizeVT()
	l.nodeBoot, l.endsMs, l.isStep = t.NodeBoot, t.EndsAt(), t.Step != nil && t.Step.Part == 0
	if t.Schedule != nil {
		x.setRun(t, l)
	}
	x.ready.Set(&l.Task, l.state(), t.Order, int64(l.bytes)+blobBytes(t))
	x.link(l)
	if t.Cache != nil {
		x.joinCall(t, l)
	}
	x.cacheRecord(l, t)
	return l
}

func kindOf(t *Task) ready.Kind {
	return ready.Kind{
		Type: t.Type, Release: t.Release, Where: t.Where,
		Needs: t.Resources.Needs(), Group: t.Resources.GroupFor(t.Type, t.Release),
		Priority: uint8(min(t.Priority, MaxPriority)), Owner: t.Owner, LimitKey: t.Limit.GetKey(),
		Limit: ready.Limit{Running: t.Limit.GetRunning(), Rate: plainRate(t.Limit.GetRate())},
	}
}

const (
	// maxCachedBytes limits the cached records of unfinished tasks, and maxCachedRecord each of them, in
	// bytes. So about 100,000 small tasks can wait, start and finish without a read from the store.
	maxCachedBytes  = 64 << 20
	maxCachedRecord = 2 << 10
	// recordCost is about the memory that a record takes in addition to its args.
	recordCost = 480
)

// cacheRecord replaces the cached record of a task with t, unless t is too large or the cache is full. nil
// only removes the old one.
func (x *index) cacheRecord(l *unfinishedTask, t *Task) {
	cost := recordCost + l.bytes
	if l.record != nil {
		x.cachedBytes -= cost
	}
	l.record = nil
	if t != nil && x.cachedBytes+cost <= maxCachedBytes && l.bytes <= maxCachedRecord {
		l.record = t
		x.cachedBytes += cost
	}
}

func (l *unfinishedTask) state() ready.State {
	switch {
	case l.status == Status_PENDING:
		return ready.Pending
	case l.status == Status_STARTED && l.nodeBoot != nil:
		return ready.Running
	}
	return ready.Waiting
}

// link adds a task to the parts of the index that depend on its status.
func (x *index) link(l *unfinishedTask) {
	x.counts[l.status]++
	if l.latest && l.status != Status_STARTED {
		x.addFollower(l)
	}
	if l.endsMs != 0 {
		x.ending.ReplaceOrInsert(l)
	}
	switch l.state() {
	case ready.Running:
		g := x.byNode[l.nodeBoot.GetNode()]
		if g == nil {
			g = &nodeTasks{load: map[Work]*int{}}
			x.byNode[l.nodeBoot.GetNode()] = g
		}
		g.add(l)
	case ready.Waiting:
		x.due.ReplaceOrInsert(l)
	}
}

// unlink undoes link, before the task changes.
func (x *index) unlink(l *unfinishedTask) {
	x.counts[l.status]--
	if l.latest && l.status != Status_STARTED {
		x.removeFollower(l)
	}
	if l.endsMs != 0 {
		x.ending.Delete(l)
	}
	switch l.state() {
	case ready.Running:
		x.byNode[l.nodeBoot.GetNode()].remove(l)
	case ready.Waiting:
		x.due.Delete(l)
	}
}

// assignedTo returns the tasks of a node, in the order of the queue.
func (x *index) assignedTo(node uint32) []*unfinishedTask {
	g := x.byNode[node]
	if g == nil {
		return nil
	}
	out := make([]*unfinishedTask, 0, g.count)
	for l := g.first; l != nil; l = l.next {
		out = append(out, l)
	}
	slices.SortFunc(out, compareOrder)
	return out
}

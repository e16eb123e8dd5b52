package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/google/btree"
)

// Priorities range from 0 to MaxPriority. Tasks with a higher priority run first.
const (
	MaxPriority     = 9
	DefaultPriority = 5
)

// unfinishedTask is the index's entry for one unfinished task. It has what the scheduler needs to
// choose a task without reading the store.
type unfinishedTask struct {
	key       Key
	line      *Line // in which it waits while it is pending
	status    Status
	order     uint64     // Task.Order
	place     uint64     // in line, see turnsPerTask
	keyed     *keyedTask // nil if it has no limit key
	call      *call      // nil if it neither waits for equal tasks nor lets them wait, see joinCall
	dueMs     int64      // Task.dueAt
	endsMs    int64      // Task.EndsAt
	nodeBoot  *NodeBoot  // of the current or last attempt
	attempt   uint32
	bytes     int   // of args and log
	blobBytes int64 // of the blobs that it refers to
	isStep    bool  // it belongs to a step of a workflow, and is not one of its parts
	inStore   bool  // the store has a record of it
	record    *Task // nil if it is not cached, see cacheRecord

	prev, next *unfinishedTask // in the list of its node's tasks
}

// nodeTasks are the unfinished tasks that are assigned to one node.
type nodeTasks struct {
	first *unfinishedTask
	count int
	load  map[workKey]int // number of tasks; no entry is 0
}

// workKey is a kind of task in the index, like Work. The queue stands for what the tasks need.
type workKey struct {
	taskType string
	queue    *taskQueue
}

func (g *nodeTasks) add(l *unfinishedTask) {
	if l.next = g.first; l.next != nil {
		l.next.prev = l
	}
	g.first = l
	g.count++
	g.load[workKey{l.line.Type, l.line.queue}]++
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
	work := workKey{l.line.Type, l.line.queue}
	if g.load[work]--; g.load[work] == 0 {
		delete(g.load, work)
	}
}

// packTasks counts the unfinished tasks that need one release of one pack.
type packTasks struct {
	key   string // PackKey
	count int
}

// QueueKey is what a task needs of its node. Tasks with the same needs wait in the same queue.
type QueueKey struct {
	Pack  string  // PackKey
	Where string  // labels, see FormatWhere
	Needs Amounts // resources
}

// isPlain reports whether tasks in the queue need no more than their pack and one CPU.
func (k QueueKey) isPlain() bool { return k.Where == "" && k.Needs == oneCPU }

// taskQueue is the queue of tasks with the same needs. It consists of lines.
type taskQueue struct {
	key   QueueKey
	pack  *packTasks
	count int     // of its lines, including those without a pending task
	lines []*Line // those with a task that no limit key holds back
}

// internedType is a task type in one release of its pack. The index stores each only once.
type internedType struct {
	name, release string
	pack          *packTasks
	limits        []*typeLimit // that apply to the type
}

type typeKey struct{ name, release string }

// index finds unfinished tasks, for example by status, node and pack. It is derived from the records.
// Each task is in exactly one of these: the pending tasks of its line, due, and byNode.
type index struct {
	tasks       map[Key]*unfinishedTask
	counts      [Status_REVOKED + 1]int // tasks by status
	bytes       int64                   // of the tasks' args, logs and blobs
	cachedBytes int                     // size of the cached records, see cacheRecord
	packs       map[string]*packTasks   // by PackKey
	types       map[typeKey]*internedType
	owners      map[string]*ownerTasks // by user

	// Pending tasks.
	queues     map[QueueKey]*taskQueue
	special    int // number of queues that are not plain
	lines      map[lineKey]*Line
	newestLine *Line  // of the last new task; nil before the first
	newest     uint64 // highest order of a task
	turns      uint64 // places given behind the newest task, see turnsPerTask

	// Limits.
	keys     map[string]*limitKey  // by name
	limits   map[string]*typeLimit // by task type, "pack.*" or "*"
	rates    rates
	byOwner  bool                              // the level is at least Level3, see sharedkeys.go
	keyNodes *btree.FreeListG[*unfinishedTask] // shared by the trees of all limit keys, to save memory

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

	packChanges *packChanges // see WatchPacks
}

func newIndex() *index {
	return &index{
		packChanges: newPackChanges(),

		tasks:      map[Key]*unfinishedTask{},
		packs:      map[string]*packTasks{},
		types:      map[typeKey]*internedType{},
		owners:     map[string]*ownerTasks{},
		queues:     map[QueueKey]*taskQueue{},
		lines:      map[lineKey]*Line{},
		keys:       map[string]*limitKey{},
		limits:     map[string]*typeLimit{},
		rates:      newRates(),
		keyNodes:   btree.NewFreeListG[*unfinishedTask](btree.DefaultFreeListSize),
		due:        btree.NewG(32, dueBefore),
		ending:     btree.NewG(32, endsBefore),
		byNode:     map[uint32]*nodeTasks{},
		runs:       map[string]map[*unfinishedTask]bool{},
		steps:      map[Key]int{},
		parts:      map[Key]*partGroup{},
		abandoned:  map[Key]*partGroup{},
		calls:      map[string]*call{},
		unanswered: btree.NewG(8, callBefore),
	}
}

func orderBefore(a, b *unfinishedTask) bool { return a.order < b.order }

func dueBefore(a, b *unfinishedTask) bool {
	if a.dueMs != b.dueMs {
		return a.dueMs < b.dueMs
	}
	return a.order < b.order
}

// set updates the index after a change of task t. It reports whether the store has a record of t as
// an unfinished task. It reads the type, the priority and what the task needs only for a new task,
// because no command changes them.
func (x *index) set(t *Task) (inStore bool) {
	key := Key(t.Key)
	l := x.tasks[key]
	if l != nil {
		if l.call != nil {
			x.leaveCall(l)
		}
		x.unlink(l, t.Status == Status_STARTED)
		x.cacheRecord(l, nil)
		inStore = l.inStore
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
			x.forget(l)
		}
		return inStore
	}
	if l == nil {
		l = &unfinishedTask{key: key, line: x.lineFor(t)}
		l.line.count++
		if t.Limit != nil {
			l.keyed = &keyedTask{key: x.keyFor(t.Limit.Key), limit: t.Limit}
			l.keyed.key.tasks++
			l.keyed.key.limit = t.Limit
		}
		x.tasks[key] = l
	}
	l.bytes, l.blobBytes = len(t.Args)+len(t.Log), t.blobBytes()
	l.status, l.order, l.dueMs, l.attempt = t.Status, t.Order, t.dueAt(), t.Attempt
	l.nodeBoot, l.endsMs, l.isStep = t.NodeBoot, t.EndsAt(), t.Step != nil && t.Step.Part == 0
	if t.Schedule != nil {
		x.setRun(t, l)
	}
	x.link(l)
	if t.Cache != nil {
		x.joinCall(t, l)
	}
	x.cacheRecord(l, t)
	return inStore
}

// forget removes a finished task from its line and its limit key.
func (x *index) forget(l *unfinishedTask) {
	if l.keyed != nil {
		l.keyed.key.tasks--
		x.update(l.keyed.key, l)
	}
	l.line.count--
	x.forgetIfUnused(l.line)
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

// internType returns the index's only copy of a task type and release, and adds it if necessary.
func (x *index) internType(taskType, release string) *internedType {
	if t := x.types[typeKey{taskType, release}]; t != nil {
		return t
	}
	taskType, release = strings.Clone(taskType), strings.Clone(release) // do not keep the log entry in memory
	key := PackKey(taskType, release)
	p := x.packs[key]
	if p == nil {
		p = &packTasks{key: key}
		x.packs[key] = p
	}
	t := &internedType{taskType, release, p, x.limitsOf(taskType)}
	x.types[typeKey{taskType, release}] = t
	return t
}

// forgetRelease removes the entries of a release that no unfinished task needs.
func (x *index) forgetRelease(pack, release string) {
	key := PackKey(pack, release)
	delete(x.packs, key)
	delete(x.queues, QueueKey{Pack: key, Needs: oneCPU})
	for k := range x.types {
		if k.release == release && PackOf(k.name) == pack {
			delete(x.types, k)
		}
	}
}

// link adds a task to the parts of the index that depend on its status.
func (x *index) link(l *unfinishedTask) {
	x.counts[l.status]++
	l.line.queue.pack.count++
	x.countSize(l, 1)
	if l.endsMs != 0 {
		x.ending.ReplaceOrInsert(l)
	}
	switch {
	case l.status == Status_PENDING:
		x.enqueue(l)
	case l.nodeBoot != nil && l.status == Status_STARTED:
		g := x.byNode[l.nodeBoot.GetNode()]
		if g == nil {
			g = &nodeTasks{load: map[workKey]int{}}
			x.byNode[l.nodeBoot.GetNode()] = g
		}
		g.add(l)
		x.countRunning(l, 1)
	default:
		x.due.ReplaceOrInsert(l)
	}
	if l.keyed != nil {
		x.update(l.keyed.key, l)
	}
}

// unlink undoes link, before the task changes. started reports whether the change starts the task. If the
// task has a limit key, the caller must call link or forget next.
func (x *index) unlink(l *unfinishedTask, started bool) {
	x.counts[l.status]--
	l.line.queue.pack.count--
	x.countSize(l, -1)
	if l.endsMs != 0 {
		x.ending.Delete(l)
	}
	switch {
	case l.status == Status_PENDING:
		x.dequeue(l, started)
	case l.nodeBoot != nil && l.status == Status_STARTED:
		x.byNode[l.nodeBoot.GetNode()].remove(l)
		x.countRunning(l, -1)
	default:
		x.due.Delete(l)
	}
}

// countSize adds a task to the totals of the index and of its owner if by is 1, and removes it if by is -1.
func (x *index) countSize(l *unfinishedTask, by int64) {
	size := by * (int64(l.bytes) + l.blobBytes)
	x.bytes += size
	l.line.owner.bytes += size
	l.line.owner.count += by
}

// queueFor returns the queue for certain needs, and adds it if necessary.
func (x *index) queueFor(key QueueKey, pack *packTasks) *taskQueue {
	q := x.queues[key]
	if q == nil {
		q = &taskQueue{key: key, pack: pack}
		x.queues[key] = q
		if !key.isPlain() {
			x.special++
		}
	}
	return q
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
	slices.SortFunc(out, func(a, b *unfinishedTask) int { return cmp.Compare(a.order, b.order) })
	return out
}

// PackKey returns what a node needs to run a task: "pack" for a pack that is compiled into the
// nodes, or "pack@release" for an installed one.
func PackKey(taskType, release string) string {
	if release == "" {
		return PackOf(taskType)
	}
	return PackOf(taskType) + "@" + release
}

// PackOf returns the pack of a task type: the text before the first dot.
func PackOf(taskType string) string {
	pack, _, _ := strings.Cut(taskType, ".")
	return pack
}

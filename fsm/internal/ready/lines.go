package ready

import (
	"cmp"
	"slices"

	"github.com/google/btree"
)

// Line has the pending tasks of one user with the same type, priority and needs. They may differ in their
// arguments and limit keys. The scheduler compares the first tasks of the lines, so that users take
// turns. The exported fields never change.
//
//fsm:export
type Line struct {
	Queue    QueueKey
	Type     string // of the form pack.module.func
	Priority uint8
	Owner    string // the user; "" for callers without a user account

	key     lineKey
	queue   *taskQueue
	owner   *ownerTasks
	count   int // unfinished tasks
	running int // tasks that run on a node
	pending int // pending tasks
	ready   int // pending tasks, without those of limit keys that let none start now

	// tasks has the pending tasks by place. Of those with the same limit key, it has only the first, and
	// only if the limit lets it start. It is nil before the first task.
	tasks    *btree.BTreeG[*Task]
	position int    // in queue.lines; valid while tasks is not empty
	first    uint64 // the lowest Place in tasks; valid while that is not empty
	// keys has all pending tasks with a limit key.
	keys map[keyQueueID]*keyQueue
}

// Release returns the release of the line's tasks, "" for a pack that is compiled into the nodes.
func (line *Line) Release() string { return line.key.taskType.Release }

// lineKey identifies a line.
type lineKey struct {
	taskType *Type
	where    string
	needs    Amounts
	group    Group
	priority uint8
	owner    string
}

// lineFor returns the line of a task, and adds it if necessary.
func (x *Queue) lineFor(t *Kind) *Line {
	if x.newestLine.has(t) { // most tasks are like the one before them: this saves two lookups
		return x.newestLine
	}
	ty := x.Intern(t.Type, t.Release)
	key := lineKey{ty, t.Where, t.Needs, t.Group, t.Priority, t.Owner}
	if line := x.lines[key]; line != nil {
		x.newestLine = line
		return line
	}
	needs := QueueKey{ty.pack.key, key.where, key.needs, key.group}
	q := x.queues[needs]
	if q == nil {
		q = &taskQueue{pack: ty.pack}
		x.queues[needs] = q
		if !needs.isPlain() {
			x.special++
		}
	}
	line := &Line{Queue: needs, Type: ty.Name, Priority: key.priority, Owner: key.owner, key: key, queue: q}
	x.lines[key], x.newestLine = line, line
	q.count++
	if line.owner = x.owners[key.owner]; line.owner == nil {
		line.owner = new(ownerTasks)
		x.owners[key.owner] = line.owner
	}
	return line
}

// has reports whether a task belongs to a line that has unfinished tasks. line may be nil.
func (line *Line) has(t *Kind) bool {
	return line != nil && line.count > 0 &&
		line.Type == t.Type && line.key.taskType.Release == t.Release && line.Owner == t.Owner &&
		line.Priority == t.Priority && line.Queue.Where == t.Where && line.Queue.Needs == t.Needs &&
		line.Queue.Group == t.Group
}

// countTask adds an unfinished task if by is 1, and removes it if by is -1.
func (line *Line) countTask(by int) {
	line.count += by
	line.owner.count += int64(by)
	line.queue.pack.count += by
}

func (line *Line) countReady(by int) {
	line.ready += by
	line.queue.ready += by
}

// forgetIfUnused removes a line that no unfinished task needs.
func (x *Queue) forgetIfUnused(line *Line) {
	if line.count > 0 {
		return
	}
	delete(x.lines, line.key)
	if line.owner.count == 0 {
		delete(x.owners, line.Owner)
	}
	line.queue.count--
	if line.queue.count == 0 && !line.Queue.isPlain() { // there is no limit on the number of different needs
		delete(x.queues, line.Queue)
		x.special--
	}
}

// turnsPerTask is the distance between the places of two tasks. The place of a task is its order times
// turnsPerTask, and tasks with lower places start first. When a task with a limit key starts, the next
// task with that key gets a free place: behind all tasks that are there now, but before those that
// arrive later.
const turnsPerTask = 1 << 20

func placeBefore(a, b *Task) bool {
	if a.Place != b.Place {
		return a.Place < b.Place
	}
	return a.Order < b.Order
}

// end returns a place behind all tasks that are there now.
func (x *Queue) end() uint64 {
	x.turns = min(x.turns+1, turnsPerTask-1)
	return x.newest*turnsPerTask + x.turns
}

// enqueue adds a pending task to its line.
func (x *Queue) enqueue(l *Task) {
	if l.Order > x.newest {
		x.newest, x.turns = l.Order, 0
	}
	l.Place = l.Order * turnsPerTask
	l.Line.pending++
	for _, limit := range l.Line.key.taskType.limits {
		limit.pending++
		x.rates.updateAwaited(&limit.slots)
	}
	if l.keyed != nil {
		l.keyed.enqueue(x, l)
		return
	}
	l.Line.countReady(1)
	l.Line.insert(l)
}

// dequeue removes a pending task from its line. started reports whether that is because it starts.
func (x *Queue) dequeue(l *Task, started bool) {
	l.Line.pending--
	for _, limit := range l.Line.key.taskType.limits {
		limit.pending--
		x.rates.updateAwaited(&limit.slots)
	}
	if l.keyed != nil {
		l.keyed.dequeue(x, l, started)
		return
	}
	l.Line.countReady(-1)
	l.Line.remove(l)
}

// countRunning updates the line and the limits of a task that has started or ended. by is 1 or -1.
func (x *Queue) countRunning(l *Task, by int) {
	l.Line.running += by
	for _, limit := range l.Line.key.taskType.limits {
		limit.running += by
	}
	if l.keyed != nil {
		l.keyed.key.countRunning(l.Line.Owner, l.keyed.limit, by)
	}
}

// insert adds a task that no limit key holds back.
func (line *Line) insert(l *Task) {
	if line.tasks == nil {
		line.tasks = btree.NewG(32, placeBefore)
	}
	if line.tasks.Len() == 0 {
		line.position, line.first = len(line.queue.lines), l.Place
		line.queue.lines = append(line.queue.lines, line)
	}
	line.first = min(line.first, l.Place)
	line.tasks.ReplaceOrInsert(l)
}

// remove undoes insert.
func (line *Line) remove(l *Task) {
	line.tasks.Delete(l)
	if first, ok := line.tasks.Min(); ok {
		line.first = first.Place
		return
	}
	lines := line.queue.lines
	last := lines[len(lines)-1]
	lines[line.position], last.position = last, line.position
	lines[len(lines)-1] = nil
	line.queue.lines = lines[:len(lines)-1]
}

// OpenLines returns the lines of a queue with tasks that may start now.
func (x *Queue) OpenLines(key QueueKey) []*Line {
	q := x.queues[key]
	if q == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(q.lines), func(line *Line) bool { return !x.isOpen(line) })
}

// Head is a line with lower bounds for the tasks that may start.
type Head struct {
	*Line
	MinPlace uint64
	MinOrder uint64 // 0 if the line has limit keys, whose tasks do not start by Order
}

// AppendHeads appends the heads of the OpenLines of a queue.
func (x *Queue) AppendHeads(heads []Head, key QueueKey) []Head {
	q := x.queues[key]
	if q == nil {
		return heads
	}
	for _, line := range q.lines {
		if !x.isOpen(line) {
			continue
		}
		head := Head{Line: line, MinPlace: line.first}
		if len(line.keys) == 0 {
			head.MinOrder = line.first / turnsPerTask
		}
		heads = append(heads, head)
	}
	return heads
}

// Counts returns the number of pending tasks in each queue, without those that limits hold back.
func (x *Queue) Counts() map[QueueKey]int {
	counts := map[QueueKey]int{}
	for key, q := range x.queues {
		n := q.ready
		if len(x.limits) > 0 {
			for _, line := range q.lines {
				if !x.isOpen(line) {
					n -= line.ready
				}
			}
		}
		if n > 0 {
			counts[key] = n
		}
	}
	return counts
}

// Has reports whether there is a queue with a key. special is the number of queues that are not plain.
func (x *Queue) Has(key QueueKey) (ok bool, special int) { return x.queues[key] != nil, x.special }

// Visit calls visit for the tasks of a line whose Place is above after, in order, until visit returns false.
// Of the tasks with the same limit key, it visits only the first, and only if the limit lets it start.
func (x *Queue) Visit(line *Line, after uint64, visit func(*Task) bool) {
	if line.tasks != nil {
		line.tasks.AscendGreaterOrEqual(&Task{Place: after + 1}, visit)
	}
}

// Oldest returns the task with the lowest Order of those that are first in an open line, nil if there is none.
func (x *Queue) Oldest() (oldest *Task) {
	for _, q := range x.queues {
		for _, line := range q.lines {
			if l, ok := line.tasks.Min(); ok && (oldest == nil || l.Order < oldest.Order) && x.isOpen(line) {
				oldest = l
			}
		}
	}
	return oldest
}

// FirstOfPack returns pending tasks that need a PackKey and have a priority, including those that limits hold
// back: from each line, the first limit tasks without a limit key, and the first limit tasks of each key. They
// are sorted by Order.
func (x *Queue) FirstOfPack(pack string, priority uint8, limit int) (out []*Task) {
	take := func(tasks *btree.BTreeG[*Task], keyed bool) {
		end := len(out) + limit
		tasks.Ascend(func(l *Task) bool {
			if keyed || l.keyed == nil {
				out = append(out, l)
			}
			return len(out) < end
		})
	}
	for _, line := range x.lines {
		if line.Queue.Pack != pack || line.Priority != priority {
			continue
		}
		if line.tasks != nil {
			take(line.tasks, false)
		}
		for _, q := range line.keys {
			take(q.tasks, true)
		}
	}
	slices.SortFunc(out, func(a, b *Task) int { return cmp.Compare(a.Order, b.Order) }) // the order of a map is random
	return out
}

// EachLine calls f for every line. isReady means that it has tasks that may start now, and isPlain that its
// tasks need no more than their pack and one CPU.
func (x *Queue) EachLine(f func(line *Line, isReady, isPlain bool)) {
	for _, line := range x.lines {
		f(line, line.ready > 0 && x.isOpen(line), line.Queue.isPlain())
	}
}

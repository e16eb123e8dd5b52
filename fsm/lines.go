package fsm

import "github.com/google/btree"

// Line has the pending tasks of one user with the same type, priority and needs. They may differ in their
// arguments and limit keys. The scheduler compares the first tasks of the lines, so that users take
// turns. The exported fields never change.
type Line struct {
	Queue    QueueKey
	Type     string // of the form pack.module.func
	Priority uint8
	Owner    string // the user; "" for callers without a user account

	// The state's mu guards the other fields.

	key     lineKey
	queue   *taskQueue
	owner   *ownerTasks
	count   int // unfinished tasks
	running int // tasks that run on a node
	pending int // pending tasks
	ready   int // pending tasks, without those of limit keys that let none start now

	// tasks has the pending tasks by place. Of those with the same limit key, it has only the first, and
	// only if the limit lets it start. It is nil before the first task.
	tasks    *btree.BTreeG[*unfinishedTask]
	position int // in queue.lines; valid while tasks is not empty
	// keys has all pending tasks with a limit key.
	keys map[keyQueueID]*keyQueue
}

// lineKey identifies a line.
type lineKey struct {
	taskType *internedType
	where    string
	needs    Amounts
	priority uint8
	owner    string
}

// lineFor returns the line of a task, and adds it if necessary.
func (x *index) lineFor(t *Task) *Line {
	if x.newestLine.has(t) { // most tasks are like the one before them: this saves two lookups
		return x.newestLine
	}
	ty := x.internType(t.Type, t.Release)
	key := lineKey{ty, t.Where, t.Resources.Needs(), uint8(min(t.Priority, MaxPriority)), t.Owner}
	if line := x.lines[key]; line != nil {
		x.newestLine = line
		return line
	}
	q := x.queueFor(QueueKey{ty.pack.key, key.where, key.needs}, ty.pack)
	line := &Line{Queue: q.key, Type: ty.name, Priority: key.priority, Owner: key.owner, key: key, queue: q}
	x.lines[key], x.newestLine = line, line
	q.count++
	if line.owner = x.owners[key.owner]; line.owner == nil {
		line.owner = new(ownerTasks)
		x.owners[key.owner] = line.owner
	}
	line.owner.lines++
	return line
}

// has reports whether a task belongs to a line that has unfinished tasks. line may be nil.
func (line *Line) has(t *Task) bool {
	return line != nil && line.count > 0 &&
		line.Type == t.Type && line.key.taskType.release == t.Release && line.Owner == t.Owner &&
		uint32(line.Priority) == min(t.Priority, MaxPriority) &&
		line.Queue.Where == t.Where && line.Queue.Needs == t.Resources.Needs()
}

// forgetIfUnused removes a line that no unfinished task needs.
func (x *index) forgetIfUnused(line *Line) {
	if line.count > 0 {
		return
	}
	delete(x.lines, line.key)
	if line.owner.lines--; line.owner.lines == 0 {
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

func placeBefore(a, b *unfinishedTask) bool {
	if a.place != b.place {
		return a.place < b.place
	}
	return a.order < b.order
}

// end returns a place behind all tasks that are there now.
func (x *index) end() uint64 {
	x.turns = min(x.turns+1, turnsPerTask-1)
	return x.newest*turnsPerTask + x.turns
}

// enqueue adds a pending task to its line.
func (x *index) enqueue(l *unfinishedTask) {
	if l.order > x.newest {
		x.newest, x.turns = l.order, 0
	}
	l.place = l.order * turnsPerTask
	l.line.pending++
	for _, limit := range l.line.key.taskType.limits {
		limit.pending++
		x.rates.updateAwaited(&limit.slots)
	}
	if l.keyed != nil {
		l.keyed.enqueue(x, l)
		return
	}
	l.line.ready++
	l.line.insert(l)
}

// dequeue removes a pending task from its line. started reports whether that is because it starts.
func (x *index) dequeue(l *unfinishedTask, started bool) {
	l.line.pending--
	for _, limit := range l.line.key.taskType.limits {
		limit.pending--
		x.rates.updateAwaited(&limit.slots)
	}
	if l.keyed != nil {
		l.keyed.dequeue(x, l, started)
		return
	}
	l.line.ready--
	l.line.remove(l)
}

// countRunning updates the line and the limits of a task that has started or ended. by is 1 or -1.
func (x *index) countRunning(l *unfinishedTask, by int) {
	l.line.running += by
	for _, limit := range l.line.key.taskType.limits {
		limit.running += by
	}
	if l.keyed != nil {
		l.keyed.key.countRunning(l.line.Owner, l.keyed.limit, by)
	}
}

// insert adds a task that no limit key holds back.
func (line *Line) insert(l *unfinishedTask) {
	if line.tasks == nil {
		line.tasks = btree.NewG(32, placeBefore)
	}
	if line.tasks.Len() == 0 {
		line.position = len(line.queue.lines)
		line.queue.lines = append(line.queue.lines, line)
	}
	line.tasks.ReplaceOrInsert(l)
}

// remove undoes insert.
func (line *Line) remove(l *unfinishedTask) {
	line.tasks.Delete(l)
	if line.tasks.Len() > 0 {
		return
	}
	lines := line.queue.lines
	last := lines[len(lines)-1]
	lines[line.position], last.position = last, line.position
	lines[len(lines)-1] = nil
	line.queue.lines = lines[:len(lines)-1]
}

// first returns the oldest pending tasks, including those that limits hold back: up to limit tasks without
// a limit key, and up to limit tasks of each key.
func (line *Line) first(limit int) []*unfinishedTask {
	var out []*unfinishedTask
	take := func(tasks *btree.BTreeG[*unfinishedTask], wants func(*unfinishedTask) bool) {
		end := len(out) + limit
		tasks.Ascend(func(l *unfinishedTask) bool {
			if wants(l) {
				out = append(out, l)
			}
			return len(out) < end
		})
	}
	if line.tasks != nil {
		take(line.tasks, func(l *unfinishedTask) bool { return l.keyed == nil })
	}
	for _, q := range line.keys {
		take(q.tasks, func(*unfinishedTask) bool { return true })
	}
	return out
}

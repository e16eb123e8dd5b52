package ready

import (
	"math/bits"
	"strings"

	"github.com/google/btree"
)

// limitKey is what the Queue knows about the unfinished tasks with the same limit key.
type limitKey struct {
	slots
	name   string
	tasks  int             // number of unfinished tasks
	limit  Limit           // of the newest task
	queues []*keyQueue     // pending tasks, by line
	groups []runningGroup  // running tasks, see sharedkeys.go
	paces  map[Rate]*slots // the rates with pending tasks, or whose next task is due in the future
	// changed means that the limit may let more or fewer tasks start than at the last update.
	changed bool
}

func orderBefore(a, b *Task) bool { return a.Order < b.Order }

// keyQueueID identifies a keyQueue in its line.
type keyQueueID struct {
	key *limitKey
	// speed is the binary magnitude of the time between two starts. Tasks with a much higher rate must not
	// wait for days behind those with a mistyped one. The exact rate would allow any number of queues.
	speed int
}

func speedOf(r Rate) int {
	if r.none() {
		return 0
	}
	return bits.Len64(uint64(r.intervalUs()))
}

// keyQueue has the pending tasks of one line with the same limit key and about the same rate. Only the first
// one can be in line.tasks, and only if the limit lets it start. So even if 100,000 of them are pending, the
// scheduler needs to look at one at most.
type keyQueue struct {
	keyQueueID
	position int // in key.queues
	line     *Line
	tasks    *btree.BTreeG[*Task] // by order
	first    *Task                // the task in line.tasks; nil if there is none
	ready    int                  // how many of the tasks are counted in line.ready
	// turn is the lowest place for the next task: behind all tasks that waited when the last one started.
	turn uint64
}

// keyedTask is what the Queue knows about a task with a limit key.
type keyedTask struct {
	key   *limitKey
	limit Limit
	queue *keyQueue // while it is pending
}

func (k *keyedTask) queueID() keyQueueID { return keyQueueID{k.key, speedOf(k.limit.Rate)} }

// keyFor returns the limit key with a name, and adds it if necessary.
func (x *Queue) keyFor(name string) *limitKey {
	k := x.keys[name]
	if k == nil {
		name = strings.Clone(name) // do not keep the log entry in memory
		k = &limitKey{name: name, slots: slots{id: keyRate + name}}
		k.slots.key = k
		x.keys[name] = k
	}
	return k
}

// keyQueueFor returns the queue of a limit key in a line, and adds it if necessary.
func (x *Queue) keyQueueFor(id keyQueueID, line *Line) *keyQueue {
	if q := line.keys[id]; q != nil {
		return q
	}
	k := id.key
	q := &keyQueue{
		keyQueueID: id, position: len(k.queues), line: line, tasks: btree.NewWithFreeListG(8, orderBefore, x.keyNodes),
	}
	if line.keys == nil {
		line.keys = map[keyQueueID]*keyQueue{}
	}
	line.keys[id] = q
	k.queues = append(k.queues, q)
	return q
}

// enqueue adds a pending task. Call update afterwards.
func (k *keyedTask) enqueue(x *Queue, l *Task) {
	k.countPending(x, 1)
	k.queue = x.keyQueueFor(k.queueID(), l.Line)
	k.queue.tasks.ReplaceOrInsert(l)
}

// dequeue removes a pending task. If it has started, the key's next task goes to the end of the line. Call
// update afterwards.
func (k *keyedTask) dequeue(x *Queue, l *Task, started bool) {
	k.countPending(x, -1)
	q := k.queue
	q.tasks.Delete(l)
	if q.first == l {
		l.Line.remove(l)
		q.first = nil
	}
	if started {
		q.turn = x.end()
	}
	k.queue = nil
}

// update puts the first task of each queue of a key into its line if the limit lets it start, and removes
// it from there otherwise. Call it after the key's tasks or slots have changed. If only one task has
// changed, pass it: a key can have tasks in thousands of lines. nil means all.
func (x *Queue) update(k *limitKey, changed *Task) {
	if changed == nil || k.changed {
		k.changed = false
		for i := len(k.queues) - 1; i >= 0; i-- { // backwards, because updateQueue moves the last one
			x.updateQueue(k.queues[i])
		}
	} else if q := changed.Line.keys[changed.keyed.queueID()]; q != nil {
		x.updateQueue(q)
	}
	x.rates.updateAwaited(&k.slots)
	if k.tasks == 0 && k.nextUs == 0 && len(k.paces) == 0 {
		delete(x.keys, k.name)
	}
}

// updateQueue is update for one queue. If the queue is empty, updateQueue removes it, and moves the last
// queue of the key to its position.
func (x *Queue) updateQueue(q *keyQueue) {
	k := q.key
	first, _ := q.tasks.Min()
	if first != nil && x.freeOfKey(k, q.line.Owner, first.keyed.limit) == 0 {
		first = nil
	}
	if first != q.first {
		if q.first != nil {
			q.line.remove(q.first)
		}
		if first != nil {
			first.Place = max(first.Place, q.turn)
			q.line.insert(first)
		}
		q.first = first
	}
	ready := 0
	if first != nil {
		ready = q.tasks.Len()
	}
	q.line.countReady(ready - q.ready)
	if q.ready = ready; q.tasks.Len() == 0 {
		last := len(k.queues) - 1
		k.queues[q.position], k.queues[last].position = k.queues[last], q.position
		k.queues[last] = nil
		k.queues = k.queues[:last]
		delete(q.line.keys, q.keyQueueID)
	}
}

// LimitKey returns the limit key of a task, "" if it has none. speed is for NextOfKey.
func (l *Task) LimitKey() (name string, speed int) {
	if l.keyed == nil {
		return "", 0
	}
	return l.keyed.key.name, speedOf(l.keyed.limit.Rate)
}

// NextOfKey returns the first pending task of a line with a limit key and a speed whose Order is above after,
// nil if there is none.
func (x *Queue) NextOfKey(line *Line, key string, speed int, after uint64) (next *Task) {
	if q := line.keys[keyQueueID{x.keys[key], speed}]; q != nil {
		q.tasks.AscendGreaterOrEqual(&Task{Order: after + 1}, func(l *Task) bool {
			next = l
			return false
		})
	}
	return next
}

// KeyLimit returns the limit of the newest task with a limit key. ok is false if no task has the key.
func (x *Queue) KeyLimit(key string) (l Limit, ok bool) {
	if k := x.keys[key]; k != nil && k.tasks > 0 {
		return k.limit, true
	}
	return Limit{}, false
}

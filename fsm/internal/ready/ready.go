// Package ready knows which pending tasks may start, and in which order. Tasks with the same needs share
// a queue, which has a Line for each user, task type and priority. Limits of task types and limit keys
// hold tasks back.
//
// The package knows nothing about records, commands or the store: package fsm tells it about each change
// of an unfinished task. That happens in Apply, so the rules for Apply hold here, too.
package ready

import (
	"maps"
	"slices"
	"strings"

	"pytasks/taskpacks/ids"

	"github.com/google/btree"
)

// Queue has the unfinished tasks. It has no lock: the caller must not read it during a change.
type Queue struct {
	packs  map[string]*packTasks // by PackKey
	types  map[typeKey]*Type
	owners map[string]*ownerTasks // by user
	bytes  int64                  // size of all tasks

	queues     map[QueueKey]*taskQueue
	special    int // number of queues that are not plain
	lines      map[lineKey]*Line
	newestLine *Line  // of the last new task; nil before the first
	newest     uint64 // highest order of a task
	turns      uint64 // places given behind the newest task, see turnsPerTask

	keys     map[string]*limitKey  // by name
	limits   map[string]*typeLimit // by task type, "pack.*" or "*"
	rates    rates
	byOwner  bool                    // see SeparateOwners
	keyNodes *btree.FreeListG[*Task] // shared by the trees of all limit keys, to save memory
	saveRate func(id string, nextUs int64)
}

// New returns an empty queue. It calls saveRate when the time of the next start under a rate changes, with
// 0 if there is nothing left to remember. Only that cannot be derived from the tasks: see LoadRate.
func New(saveRate func(id string, nextUs int64)) *Queue {
	return &Queue{
		packs:    map[string]*packTasks{},
		types:    map[typeKey]*Type{},
		owners:   map[string]*ownerTasks{},
		queues:   map[QueueKey]*taskQueue{},
		lines:    map[lineKey]*Line{},
		keys:     map[string]*limitKey{},
		limits:   map[string]*typeLimit{},
		rates:    rates{all: btree.NewG(32, nextBefore), awaited: btree.NewG(32, nextBefore), maxKeys: maxRateKeys},
		keyNodes: btree.NewFreeListG[*Task](btree.DefaultFreeListSize),
		saveRate: saveRate,
	}
}

// Task is an unfinished task. The caller sets Key, and Add and Set do the rest.
type Task struct {
	Key   [16]byte
	Line  *Line  // in which it waits while it is pending
	Order uint64 // later tasks have higher ones
	Place uint64 // in line, see turnsPerTask

	keyed *keyedTask // nil if it has no limit key
	bytes int64
	state State
}

// State is what a task does.
type State uint8

// A task is Waiting unless it is ready to start or runs on a node.
const (
	Waiting State = iota
	Pending
	Running
)

// Kind decides in which line a task waits. To change it, remove the task and add it again.
type Kind struct {
	Type, Release string
	Where         string // see QueueKey
	Needs         Amounts
	Group         Group
	Priority      uint8
	Owner         string
	LimitKey      string // "" if it has none
	Limit         Limit  // for the tasks with that key
}

// Add adds a Waiting task. Call Set next.
func (x *Queue) Add(l *Task, k *Kind) {
	l.Line = x.lineFor(k)
	l.Line.countTask(1)
	if k.LimitKey != "" {
		l.keyed = &keyedTask{key: x.keyFor(k.LimitKey), limit: k.Limit}
		l.keyed.key.tasks++
		l.keyed.key.limit = k.Limit
	}
}

// InLineOf reports whether a task is in the line for tasks of a kind.
func (l *Task) InLineOf(k *Kind) bool { return l.Line.has(k) }

// Set changes the state of a task, its order and its size in bytes.
func (x *Queue) Set(l *Task, state State, order uint64, bytes int64) {
	switch l.state {
	case Pending:
		x.dequeue(l, state == Running)
	case Running:
		x.countRunning(l, -1)
	}
	x.bytes += bytes - l.bytes
	l.Line.owner.bytes += bytes - l.bytes
	l.state, l.Order, l.bytes = state, order, bytes
	switch state {
	case Pending:
		x.enqueue(l)
	case Running:
		x.countRunning(l, 1)
	}
	if l.keyed != nil {
		x.update(l.keyed.key, l)
	}
}

// Remove removes a task that has finished.
func (x *Queue) Remove(l *Task) {
	if l.keyed != nil {
		l.keyed.key.tasks--
	}
	x.Set(l, Waiting, l.Order, 0)
	l.Line.countTask(-1)
	x.forgetIfUnused(l.Line)
}

// ownerTasks are the unfinished tasks of one user.
type ownerTasks struct{ count, bytes int64 }

// Totals returns how many users have tasks, and the size of all tasks in bytes.
func (x *Queue) Totals() (owners int, bytes int64) { return len(x.owners), x.bytes }

// Owned returns the number of a user's tasks, and their size in bytes.
func (x *Queue) Owned(owner string) (count, bytes int64) {
	if o := x.owners[owner]; o != nil {
		return o.count, o.bytes
	}
	return 0, 0
}

// packTasks counts the unfinished tasks that need one release of one pack.
type packTasks struct {
	key   string // PackKey
	count int
}

// PackTasks returns the number of unfinished tasks that need a PackKey.
func (x *Queue) PackTasks(key string) int {
	if p := x.packs[key]; p != nil {
		return p.count
	}
	return 0
}

// PackOwners returns the users whose unfinished tasks need one of some PackKeys, sorted. It reads all lines.
func (x *Queue) PackOwners(keys []string) (owners []string) {
	for _, line := range x.lines {
		if line.Owner != "" && slices.Contains(keys, line.Queue.Pack) {
			owners = append(owners, line.Owner)
		}
	}
	slices.Sort(owners)
	return slices.Compact(owners)
}

// Type is a task type in one release of its pack. The Queue stores each only once.
type Type struct {
	Name, Release string

	pack   *packTasks
	limits []*typeLimit // that apply to the type
}

type typeKey struct{ name, release string }

// Limited reports whether a limit applies to the type.
func (t *Type) Limited() bool { return len(t.limits) > 0 }

// Intern returns the queue's only copy of a task type and release, and adds it if necessary.
func (x *Queue) Intern(taskType, release string) *Type {
	if t := x.types[typeKey{taskType, release}]; t != nil {
		return t
	}
	taskType, release = strings.Clone(taskType), strings.Clone(release) // do not keep the log entry in memory
	key := ids.PackKey(taskType, release)
	p := x.packs[key]
	if p == nil {
		p = &packTasks{key: key}
		x.packs[key] = p
	}
	t := &Type{taskType, release, p, x.limitsOf(taskType)}
	x.types[typeKey{taskType, release}] = t
	return t
}

// ForgetRelease removes the entries of a release that no unfinished task needs.
func (x *Queue) ForgetRelease(pack, release string) {
	key := ids.PackKey(pack, release)
	delete(x.packs, key)
	delete(x.queues, QueueKey{Pack: key, Needs: OneCPU})
	maps.DeleteFunc(x.types, func(k typeKey, _ *Type) bool { return k.release == release && ids.PackOf(k.name) == pack })
}

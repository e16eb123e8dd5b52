package scheduler

import (
	"bytes"
	"maps"
	"sync"

	"pytasks/fsm"
)

// inFlight has the log entries that the leader has proposed and the state may not show yet. An
// entry is removed when it has been applied or has failed. From then on only the state counts.
type inFlight struct {
	mu               sync.Mutex
	entries          map[*entry]bool
	assigning        map[fsm.Key]bool     // pending tasks that the entries assign
	assigningByQueue map[fsm.QueueKey]int // number of these tasks
	assignedByNode   map[uint32]fsm.Load  // tasks that the entries assign to nodes
	slots            map[limitID]int      // number of tasks that the entries start under each limit
	submitted        int                  // number of tasks that the entries queue
	ticks            int                  // entries with a Tick
}

func newInFlight() *inFlight {
	return &inFlight{
		entries: map[*entry]bool{}, assigning: map[fsm.Key]bool{},
		assigningByQueue: map[fsm.QueueKey]int{}, assignedByNode: map[uint32]fsm.Load{},
		slots: map[limitID]int{},
	}
}

func (f *inFlight) add(e *entry) { f.adjust(e, 1) }

func (f *inFlight) remove(e *entry) { f.adjust(e, -1) }

func (f *inFlight) adjust(e *entry, by int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if by > 0 {
		f.entries[e] = true
	} else {
		delete(f.entries, e)
	}
	f.submitted += by * e.submitted
	if e.hasTick {
		f.ticks += by
	}
	for _, r := range e.pending {
		if f.assigningByQueue[r.Queue] += by; by > 0 {
			f.assigning[r.Key] = true
		} else {
			delete(f.assigning, r.Key)
		}
	}
	for _, id := range e.slots {
		if f.slots[id] += by; f.slots[id] == 0 {
			delete(f.slots, id)
		}
	}
	for _, a := range e.assignments {
		load := f.assignedByNode[a.NodeBoot.Node]
		if load == nil {
			load = fsm.Load{}
			f.assignedByNode[a.NodeBoot.Node] = load
		}
		work := fsm.Work{Type: a.Type, Needs: a.needs, Group: a.group, Priority: a.priority}
		if load[work] += by; load[work] == 0 {
			delete(load, work)
		}
		if len(load) == 0 {
			delete(f.assignedByNode, a.NodeBoot.Node)
		}
	}
}

func (f *inFlight) submittedTasks() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.submitted
}

// submittedBy returns how many tasks the entries queue for a user.
func (f *inFlight) submittedBy(owner string) (tasks int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for e := range f.entries {
		tasks += e.submittedBy(owner)
	}
	return tasks
}

// hasSubmit reports whether an entry has a Submit with the same tasks, id or Idempotency-Key as c.
func (f *inFlight) hasSubmit(c *fsm.Command) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for e := range f.entries {
		if e.hasSubmit(c) {
			return true
		}
	}
	return false
}

// retryOf returns the retry policy of a task that an entry queues, nil if it has none.
func (f *inFlight) retryOf(k fsm.Key) *fsm.Retry {
	f.mu.Lock()
	defer f.mu.Unlock()
	for e := range f.entries {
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

func (f *inFlight) hasTick() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.ticks > 0
}

func (f *inFlight) isAssigning(k fsm.Key) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.assigning[k]
}

// assigningTasks returns how many pending tasks the entries assign.
func (f *inFlight) assigningTasks() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.assigning)
}

// subtractFrom subtracts the tasks that the entries assign from the number of pending tasks in each
// queue.
func (f *inFlight) subtractFrom(pending map[fsm.QueueKey]int) map[fsm.QueueKey]int {
	f.mu.Lock()
	defer f.mu.Unlock()
	for queue, n := range f.assigningByQueue {
		if pending[queue] -= n; pending[queue] <= 0 {
			delete(pending, queue)
		}
	}
	return pending
}

// takenSlots returns how many tasks the entries start under each limit.
func (f *inFlight) takenSlots() map[limitID]int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.slots)
}

// load returns the tasks that the entries assign to each node.
func (f *inFlight) load() map[uint32]fsm.Load {
	f.mu.Lock()
	defer f.mu.Unlock()
	load := make(map[uint32]fsm.Load, len(f.assignedByNode))
	for node, tasks := range f.assignedByNode {
		load[node] = maps.Clone(tasks)
	}
	return load
}

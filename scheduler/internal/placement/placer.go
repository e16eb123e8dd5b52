// Package placement decides which node runs which task, and in which order. It does no I/O: the state, the
// nodes and the time go in, and assignments come out.
//
// A Placer lives as long as a leader's term, and a Round as long as one log entry is built. Start with
// round.go. turns.go chooses the next task, and assigner.go its node; the other files each add a rule.
package placement

import (
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
)

// State is the part of fsm.State that a Placer reads.
type State interface {
	Level() uint32
	Node(number uint32) *fsm.Node
	Load() map[uint32]fsm.Load
	NodeLoadByPriority(number uint32) fsm.Load
	Assigned(number uint32) []fsm.Assignment
	PendingCounts() map[fsm.QueueKey]int
	StartableLines() map[*fsm.Line]int // nil if they are not known
	AppendLineHeads(heads []fsm.LineHead, queue fsm.QueueKey) []fsm.LineHead
	FirstPending(queue fsm.QueueKey) (fsm.PendingTask, bool)
	VisitPending(line *fsm.Line, after uint64, visit func(fsm.PendingTask) bool)
	NextOfKey(p fsm.PendingTask) (fsm.PendingTask, bool)
	HasDelayed() bool
	LimitsOf(k fsm.Key) []fsm.LimitUse
	TypeLimits() []fsm.LimitUse
	TaskByKey(k fsm.Key) (*fsm.Task, error)
	Run(owner, name string) (*fsm.RunState, error)
	Workflow(id string) (*fsm.Workflow, error)
	ReadiedBy(running []*fsm.Task) (ready []*fsm.Task, isAwaited bool)
}

// Config configures a Placer. The fields mean the same as in scheduler.Config and scheduler.Cluster.
type Config struct {
	State         State
	IsVoter       func(id string) bool
	Self          string
	WarmProcesses func(fsm.QueueKey) int
	IsHeld        func(fsm.PendingTask) bool // it must not start now
}

// Placer has what a leader remembers from one log entry to the next. Any goroutine may call Remove, Touch, Fits,
// Summarize and Sicknesses, but only one the rest.
type Placer struct {
	cfg       Config
	state     State
	durations taskDurations
	locality  locality
	outcomes  outcomes
	turns     turns
	packKeys  packKeys
	deadlock  deadlock
	tooLong   map[*fsm.Line]passedOver // see passOver
	assigned  int                      // number of pending tasks that got a node, for oldestEvery

	tooLongAfter map[fsm.Key]passedOver // the tasks that follow one with their limit key, see overtake

	slowStarts []slowStart // the recent ones
	shortlists map[fsm.QueueKey]*shortlist
	lastWorker recent[fsm.QueueKey, uint32] // that got a task of a queue with a shortlist

	picks      uint64            // number of all tasks that got a node
	lastPicked map[uint32]uint64 // value of picks when a node last got one

	mu           sync.Mutex
	flight       flight       // guarded by mu
	reservations reservations // guarded by mu
	touched      ring         // see Touch; guarded by mu
}

// New returns the Placer of a new leader.
func New(cfg Config) *Placer {
	return &Placer{
		cfg: cfg, state: cfg.State, turns: newTurns(), tooLongAfter: map[fsm.Key]passedOver{},
		packKeys: packKeys{}, tooLong: map[*fsm.Line]passedOver{}, lastPicked: map[uint32]uint64{},
		shortlists:   map[fsm.QueueKey]*shortlist{},
		flight:       flight{map[fsm.Key]bool{}, map[fsm.QueueKey]int{}, map[uint32]fsm.Load{}, map[limitID]int{}},
		reservations: reservations{served: map[fsm.QueueKey]time.Time{}},
		outcomes:     outcomes{doubted: map[kind]*history{}},
	}
}

// Plan has the tasks that one log entry starts.
type Plan struct {
	Assignments []Assignment
	Pending     []fsm.PendingTask // those of them that were pending before
	slots       []limitID         // the limits of the tasks in Pending, once for each task
}

// Assignment is a new attempt of a task on a node.
type Assignment struct {
	fsm.Assignment
	NodeID string
	work   fsm.Work
}

// flight adds up the plans that the state may not show yet.
type flight struct {
	assigning map[fsm.Key]bool     // their pending tasks
	byQueue   map[fsm.QueueKey]int // number of these tasks
	byNode    map[uint32]fsm.Load  // all their tasks
	slots     map[limitID]int      // number of tasks that they start under each limit
}

// Add makes a plan count as if the state showed it.
func (p *Placer) Add(plan Plan) { p.adjust(plan, 1) }

// Remove undoes Add. Call it when the plan's entry has been applied or has failed.
func (p *Placer) Remove(plan Plan) { p.adjust(plan, -1) }

func (p *Placer) adjust(plan Plan, by int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f := &p.flight
	for _, r := range plan.Pending {
		if count(f.byQueue, r.Queue, by); by > 0 {
			f.assigning[r.Key] = true
		} else {
			delete(f.assigning, r.Key)
		}
	}
	for _, id := range plan.slots {
		count(f.slots, id, by)
	}
	for _, a := range plan.Assignments {
		p.touched.push(a.NodeBoot.Node) // the entry may have failed, or a round may have counted it twice
		load := f.byNode[a.NodeBoot.Node]
		if load == nil {
			load = fsm.Load{}
			f.byNode[a.NodeBoot.Node] = load
		}
		if count(load, a.work, by); len(load) == 0 {
			delete(f.byNode, a.NodeBoot.Node)
		}
	}
}

// count changes a number in a map, and removes it unless it is positive.
func count[K comparable](counts map[K]int, key K, by int) {
	if n := counts[key] + by; n > 0 {
		counts[key] = n
	} else {
		delete(counts, key)
	}
}

func (p *Placer) isAssigning(k fsm.Key) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.flight.assigning[k]
}

// Fit says how a node suits a pending task.
type Fit struct {
	*Worker
	Free       fsm.Amounts
	CanRun     bool // it has the pack and the labels, is large enough, and serves the task's owner
	HasTime    bool // its time limit allows the task's timeout
	IsAvoided  bool // it could run the task, but the task has just failed there, or the node IsSick
	IsSick     bool // it gets only probes of such tasks
	HasRoom    bool
	HasSeat    bool // a process of the task's group can take another call
	CanFree    bool // it has room once its tasks have ended, except those that wait for others
	IsReserved bool // for the task's queue
	Yields     bool // its groups make room for the task's queue
	Running    int  // number of its tasks
	Enough     int  // how many of these would leave enough room if only that one ended
}

// Fits returns the queue of a pending task, and a Fit for each worker.
func (p *Placer) Fits(workers []Worker, now time.Time, task *fsm.Task) (queue fsm.QueueKey, fits []Fit) {
	queue = newQueueKey(fsm.PackKey(task.Type, task.Release), task)
	a, load := p.newAssigner(workers, now), p.state.Load()
	able, trusted := a.ableFor(queue, task.Owner, task.TimeoutMs), a.trustedFor(queue, task)
	for _, w := range a.workers {
		f := Fit{
			Worker: w, Free: w.free(), CanRun: w.canRun(queue) && w.serves(task.Owner),
			HasTime: task.TimeoutMs <= w.maxTimeoutMs(), IsSick: p.outcomes.excludes(w, kindOf(task)),
			IsAvoided: slices.Contains(able, w) && !slices.Contains(trusted, w),
			HasRoom:   w.hasRoom(queue, a.paceOf(task.Type)), HasSeat: w.hasSeat(groupOf(queue)),
			CanFree: w.canFree(queue), IsReserved: w.isReservedFor(queue), Yields: w.yields(queue),
		}
		for work, n := range load[w.Number] {
			if f.Running += n; f.CanRun && w.hasRoomAfter(work, queue) {
				f.Enough += n
			}
		}
		fits = append(fits, f)
	}
	return queue, fits
}

// Summary describes the load of the cluster.
type Summary struct {
	Capacity, Used fsm.Amounts // of the nodes that take tasks
	// Room has the pending tasks that wait for room on a busy node, and Node those that no live node could run.
	Room, Node Demand
	HasNeeds   bool // the State tells what they need
	Assigning  int  // number of pending tasks that entries in flight assign
}

// Demand is a number of pending tasks, and what they need as far as their limits would let them start now.
type Demand struct {
	Tasks                   int
	MilliCPUs, Memory, GPUs float64 // the sums can exceed 64 bits
}

// Summarize returns the load of the cluster. Of the unplaced tasks, unsent calls count if they are worth a machine.
func (p *Placer) Summarize(workers []Worker, now time.Time, unplaced []Waiting) Summary {
	a, startable := p.newAssigner(workers, now), p.state.StartableLines()
	s := Summary{HasNeeds: startable != nil}
	for _, w := range a.workers {
		if w.Alive {
			s.Capacity, s.Used = s.Capacity.Plus(w.Capacity), s.Used.Plus(w.Used)
		}
	}
	for queue, n := range a.pending {
		if len(a.ableTo(queue)) > 0 {
			s.Room.Tasks += n
		} else {
			s.Node.Tasks += n
		}
	}
	for line, n := range startable {
		if len(a.ableFor(line.Queue, line.Owner, 0)) == 0 && len(a.ableTo(line.Queue)) > 0 { // all serve other users
			moved := min(n, s.Room.Tasks)
			s.Room.Tasks, s.Node.Tasks = s.Room.Tasks-moved, s.Node.Tasks+moved
		}
	}
	for _, t := range unplaced {
		d, n := &s.Room, float64(max(t.Count-t.Unsent, t.Wanted(FirstArrival)))
		if t.Slots == 0 {
			d = &s.Node
		}
		d.MilliCPUs += n * float64(t.Queue.Needs.CPU)
		d.Memory += n * float64(t.Queue.Needs.Memory)
		d.GPUs += n * float64(t.Queue.Needs.MilliGPUs()) / wholeCard
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s.Assigning = len(p.flight.assigning)
	return s
}

// QueueOf returns the queue in which a task waits.
func (p *Placer) QueueOf(task placeable) fsm.QueueKey {
	return newQueueKey(p.packKeys.key(task.GetType(), task.GetRelease()), task)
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

// packKeys caches the results of fsm.PackKey for installed packs.
type packKeys map[packRelease]string

type packRelease struct{ pack, release string }

// maxPackKeys is the size at which the cache is cleared.
const maxPackKeys = 1024

func (c packKeys) key(taskType, release string) string {
	of := packRelease{fsm.PackOf(taskType), release}
	if release == "" {
		return of.pack
	}
	key, ok := c[of]
	if !ok {
		if len(c) >= maxPackKeys {
			clear(c)
		}
		key = fsm.PackKey(taskType, release)
		c[packRelease{strings.Clone(of.pack), strings.Clone(release)}] = key
	}
	return key
}

package placement

import (
	"cmp"
	"math"
	"slices"
	"time"

	"pytasks/fsm"
)

// This file counts the tasks that wait for a node, and estimates what is behind them: the calls that their programs
// have not sent, and how fast the present nodes get through all of that. It reads a bounded sample of the records. A
// wrong estimate only changes the number of machines, and the next second corrects it.

const (
	// FirstArrival is how long a machine is expected to take from its order until it works, before one has arrived.
	FirstArrival = 30 * time.Second
	// minWork is how much work a slot of a new machine must find, unless the machine arrives in less time.
	minWork = 30 * time.Second
	// reportLasts is how long RunProgram.parallel counts. A living program repeats it.
	reportLasts = 15 * time.Second
	// startTime is how long a first task may spend on starting its worker. Until then, its age says nothing about the
	// calls that were not sent.
	startTime = 10 * time.Second
	// maxTimeoutsRead is how many records Unplaced reads, besides the first of each line.
	maxTimeoutsRead = 1000
	// The sample of the running tasks has up to sampledTasks from each of about sampledNodes.
	sampledNodes, sampledTasks = 64, 8
	// maxSlots is how many equal tasks one node counts for.
	maxSlots = 1024
)

// Waiting is a number of equal tasks that wait for a node.
type Waiting struct {
	Queue     fsm.QueueKey
	Owner     string
	TimeoutMs int64 // 0 if they declare none
	Count     int   // the calls that would share a process count once

	Unsent int // how many of Count are still in their programs
	Later  int // how many more will follow, but could not start now even on more nodes

	// The present nodes run Slots of them at a time, each for Each. Slots is 0 if no node can, and Each if it is unknown.
	Slots int
	Each  time.Duration

	taskType string
	promised int // how many TakeAfter has taken
}

// Take removes as many of the tasks as fit into room, takes their needs from it, and returns their number.
func (t *Waiting) Take(room *fsm.Amounts) (n int) {
	for ; t.Count > 0 && t.Queue.Needs.FitsIn(*room); n++ {
		if t.Queue.Needs.GPUShare > room.GPUShare && room.GPUs > 0 { // the rest of the last card is too small
			room.GPUs, room.GPUShare = room.GPUs-1, wholeCard
		}
		t.Count, *room = t.Count-1, room.Minus(t.Queue.Needs)
	}
	return n
}

// Wanted returns how many of the tasks are worth a place on machines that need some time to arrive.
func (t *Waiting) Wanted(arrival time.Duration) int {
	if t.Slots == 0 || t.Each == 0 {
		return t.Count
	}
	left := float64(t.Count+t.promised+t.Later) - float64(t.Slots)*float64(arrival/t.Each)
	places := left * min(1, t.Each.Seconds()/max(time.Second, min(arrival, minWork)).Seconds())
	return int(max(0, min(places-float64(t.promised), float64(t.Count))))
}

// TakeAfter is Take for the room on a machine that needs some time to arrive.
func (t *Waiting) TakeAfter(arrival time.Duration, room *fsm.Amounts) int {
	wanted := Waiting{Queue: t.Queue, Count: t.Wanted(arrival)}
	n := wanted.Take(room)
	t.Count, t.promised = t.Count-n, t.promised+n
	return n
}

// Suits reports whether a worker that has the pack could run the tasks if it had nothing else to do.
func (t *Waiting) Suits(w *Worker) bool {
	return MayHavePack(w.Record, t.Queue.Pack) && w.allows(t.Owner, t.TimeoutMs) &&
		HasLabels(w.Labels, t.Queue.Where) && t.Queue.Needs.FitsIn(w.Capacity)
}

// places returns how many processes a number of the tasks need.
func (t *Waiting) places(tasks int) int {
	if t.Queue.Group.Size > 0 {
		return groupOf(t.Queue).processesFor(tasks)
	}
	return tasks
}

// survey has the kinds of tasks that wait or run, as far as their records were read.
type survey struct {
	*assigner
	clockMs int64 // by the members' clocks
	kinds   map[Waiting]*tally
	sources map[source][]*tally        // the kinds that each was seen with
	ages    map[string][]time.Duration // of the running tasks, by type
	oldest  time.Duration              // the highest of ages
}

// tally counts the tasks of one kind. The calls that share a process count singly here.
type tally struct {
	example      *fsm.Task
	startable    int
	unsent       int // would be sent and start if the nodes had room
	later        int
	tasks, calls int // in the sample
}

// source is a run or a step of a workflow, which may have more tasks to come.
type source struct {
	owner, run string
	workflow   fsm.Key
	step       uint32
}

// Unplaced returns the tasks, sent or not, that their limits would let start, and for which no node has free resources.
// The largest come first. clockMs is the time by the members' clocks.
func (p *Placer) Unplaced(workers []Worker, now time.Time, clockMs int64) (waiting []Waiting) {
	s := &survey{
		assigner: p.newAssigner(workers, now), clockMs: clockMs, kinds: map[Waiting]*tally{},
		sources: map[source][]*tally{}, ages: map[string][]time.Duration{},
	}
	s.sampleRunning(s.countStartable())
	s.addUnsent()
	for kind, t := range s.kinds {
		waiting = append(waiting, s.waiting(kind, t))
	}
	slices.SortFunc(waiting, func(a, b Waiting) int {
		x, y := a.Queue.Needs, b.Queue.Needs
		return cmp.Or(cmp.Compare(y.MilliGPUs(), x.MilliGPUs()), cmp.Compare(y.CPU, x.CPU), cmp.Compare(y.Memory, x.Memory))
	})
	for _, w := range s.workers {
		free := w.free()
		for i := 0; i < len(waiting) && free.CPU > 0; i++ {
			if t := &waiting[i]; s.mayServe(w, t) {
				t.Take(&free)
			}
		}
	}
	return slices.DeleteFunc(waiting, func(t Waiting) bool { return t.Count == 0 })
}

// mayServe reports whether some tasks can expect room on a worker. Nodes count before they have a script, and those of
// pools before they have any pack, because they fetch it when the task waits.
func (s *survey) mayServe(w *Worker, t *Waiting) bool {
	hasPack := w.Packs[t.Queue.Pack] || w.Record.Invited.GetPool() != "" || w.prepares(t.Queue, t.Owner)
	isSick := s.hasDoubts && s.outcomes.excludes(w, kind{t.Owner, t.taskType, t.Queue.Where})
	return w.Alive && hasPack && t.Suits(w) && !isSick
}

// countStartable counts the tasks that their limits would let start. Those whose records it does not read count like the
// last one in their line that it did read. It returns the users whose tasks are held.
func (s *survey) countStartable() (held map[string]bool) {
	held, lines := map[string]bool{}, s.state.StartableLines()
	for line, n := range lines {
		most := min(n, 1+maxTimeoutsRead/len(lines))
		first, isHeld := s.startOf(line, most)
		if isHeld {
			held[line.Owner] = true
			continue
		}
		for i := 0; i < len(first) && len(first) < most; i++ { // a line shows only the first task of each limit key
			if next, ok := s.state.NextOfKey(first[i]); ok {
				first = append(first, next)
			}
		}
		last := new(tally)
		for _, p := range first {
			if task, _ := s.state.TaskByKey(p.Key); task != nil { // Apply reports a damaged record
				last = s.note(task)
				last.startable++
			}
		}
		last.startable += n - len(first)
	}
	return held
}

// note adds a task to the sample, and returns the tally of its kind.
func (s *survey) note(task *fsm.Task) *tally {
	kind := Waiting{
		Queue: newQueueKey(fsm.PackKey(task.Type, task.Release), task), Owner: task.Owner, TimeoutMs: task.TimeoutMs,
		taskType: task.Type,
	}
	if s.kinds[kind] == nil {
		s.kinds[kind] = &tally{example: task}
	}
	t, from := s.kinds[kind], source{owner: task.Owner, run: task.Run}
	t.tasks, t.calls = t.tasks+1, t.calls+max(1, int(task.Calls))
	if ref := task.Step; ref.GetPart() > 0 {
		from = source{workflow: fsm.Key(ref.Workflow), step: ref.Step}
	} else if task.Run == "" || task.Calls == 0 || task.Open {
		return t
	}
	if !slices.Contains(s.sources[from], t) {
		s.sources[from] = append(s.sources[from], t)
	}
	return t
}

// sampleRunning reads some of the running tasks, except those of held users.
func (s *survey) sampleRunning(held map[string]bool) {
	for i := 0; i < len(s.workers); i += 1 + len(s.workers)/sampledNodes {
		assigned := s.state.Assigned(s.workers[i].Number)
		for j := 0; j < len(assigned); j += 1 + len(assigned)/(sampledTasks+1) {
			if task, _ := s.state.TaskByKey(assigned[j].Key); task.GetStatus() == fsm.Status_STARTED && !held[task.Owner] {
				s.note(task)
				age := time.Duration(max(1, s.clockMs-task.AssignedMs)) * time.Millisecond
				s.ages[task.Type], s.oldest = append(s.ages[task.Type], age), max(s.oldest, age)
			}
		}
	}
}

// lasts returns how long a task of a type takes at least, or 0 if none has run. isKnown means that some have ended.
func (s *survey) lasts(taskType string) (d time.Duration, isKnown bool) {
	s.durations.mu.Lock()
	ended, isKnown := s.durations.byType[taskType]
	s.durations.mu.Unlock()
	var sum, oldest time.Duration
	for _, age := range s.ages[taskType] {
		sum, oldest = sum+age, max(oldest, age)
	}
	if !isKnown {
		return oldest, false
	}
	meanAge := sum / time.Duration(max(1, len(s.ages[taskType])))
	return max(time.Duration(ended.mean*float64(time.Second)), meanAge, time.Microsecond), true
}

// addUnsent divides what each source has not sent among the kinds that it was seen with.
func (s *survey) addUnsent() {
	for from, kinds := range s.sources {
		calls, sent, parallel := s.unsentOf(from)
		for _, t := range kinds {
			if d, isKnown := s.lasts(t.example.Type); !isKnown && d > 0 && d < startTime {
				continue
			}
			perTask := float64(t.calls) / float64(t.tasks)
			tasks := int(math.Ceil(float64(calls) / perTask / float64(len(kinds))))
			now := max(0, min(tasks, parallel-int(float64(sent)/perTask)))
			t.unsent, t.later = t.unsent+now, t.later+tasks-now
		}
	}
}

// unsentOf returns how many calls a source has yet to send, and how many of its others are unfinished. parallel is how
// many tasks it would have at once on a larger cluster, or 0 if it would send no more than now.
func (s *survey) unsentOf(from source) (calls, sent, parallel int) {
	if from.run == "" {
		w, _ := s.state.Workflow(from.workflow.String())
		if int(from.step) >= len(w.GetSteps()) {
			return 0, 0, 0
		}
		step, _ := s.state.TaskByKey(fsm.Key(w.Steps[from.step].Task))
		return int(step.GetParts().GetTotal() - step.GetParts().GetCreated()), 0, 0
	}
	r, err := s.state.Run(from.owner, from.run)
	if err != nil || r.Program == nil || r.Cancelled {
		return 0, 0, 0
	}
	if s.clockMs-r.ReportedMs < reportLasts.Milliseconds() {
		parallel = int(r.Program.Parallel)
	}
	if calls = r.Unsent(); r.Program.Total == 0 { // an input without a length has probably as much again
		calls = int(r.Calls.Done)
	}
	return calls, r.OpenCalls.Running + r.OpenCalls.Waiting, parallel
}

// waiting returns the tasks of a kind.
func (s *survey) waiting(kind Waiting, t *tally) Waiting {
	for _, limit := range s.state.LimitsOf(fsm.Key(t.example.Key)) {
		allowed := max(0, min(t.unsent, limit.Free-t.startable))
		t.unsent, t.later = allowed, t.later+t.unsent-allowed+max(0, limit.Pending-t.startable)
	}
	kind.Count, kind.Later = kind.places(t.startable+t.unsent), kind.places(t.later)
	kind.Unsent = kind.Count - kind.places(t.startable)
	if kind.Count > 0 {
		s.addPace(&kind)
	}
	return kind
}

// addPace sets Slots and Each. Tasks are expected to keep the room that their type has now. If it has none, they get
// that of the tasks in their way, which take as long as the oldest has.
func (s *survey) addPace(t *Waiting) {
	own, all := 0, 0
	for _, w := range s.workers {
		if !s.mayServe(w, t) {
			continue
		}
		fit, room, ofType := Waiting{Queue: t.Queue, Count: maxSlots}, w.Capacity, 0
		for work, n := range w.load {
			if work.Type == t.taskType {
				ofType += n
			}
		}
		n := fit.Take(&room)
		own, all = own+min(n, t.places(ofType)), all+n
	}
	t.Slots = own
	if t.Each, _ = s.lasts(t.taskType); own == 0 {
		t.Slots, t.Each = all, max(t.Each, s.oldest)
	}
}

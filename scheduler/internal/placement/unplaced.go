package placement

import (
	"cmp"
	"slices"
	"time"

	"pytasks/fsm"
)

// maxTimeoutsRead is how many records Unplaced reads, besides the first of each line.
const maxTimeoutsRead = 1000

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
		first, isHeld := s.startOf(line, min(n, 1+maxTimeoutsRead/len(lines)))
		if isHeld {
			held[line.Owner] = true
			continue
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

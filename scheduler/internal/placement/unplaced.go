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

	doubted kind // their kind, if some node is in doubt about it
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
	return MayHavePack(w.Record, t.Queue.Pack) && w.serves(t.Owner) && HasLabels(w.Labels, t.Queue.Where) &&
		t.Queue.Needs.FitsIn(w.Capacity) && t.TimeoutMs <= w.maxTimeoutMs()
}

// Unplaced returns the tasks that their limits would let start, and for which no node has free resources. The largest
// come first. The nodes of pools count before they have a task's pack, because they fetch it when the task waits.
func (p *Placer) Unplaced(workers []Worker, now time.Time) []Waiting {
	a, waiting := p.newAssigner(workers, now), p.startable()
	slices.SortFunc(waiting, func(a, b Waiting) int {
		x, y := a.Queue.Needs, b.Queue.Needs
		return cmp.Or(cmp.Compare(y.MilliGPUs(), x.MilliGPUs()), cmp.Compare(y.CPU, x.CPU), cmp.Compare(y.Memory, x.Memory))
	})
	for _, w := range a.workers {
		free, inPool := w.free(), w.Record.Invited.GetPool() != ""
		for i := 0; i < len(waiting) && w.Alive && free.CPU > 0; i++ {
			if t := &waiting[i]; (inPool || w.Packs[t.Queue.Pack]) && t.Suits(w) &&
				!p.outcomes.excludes(w, t.doubted) {
				t.Take(&free)
			}
		}
	}
	return slices.DeleteFunc(waiting, func(t Waiting) bool { return t.Count == 0 })
}

// startable returns the tasks that their limits would let start. Those whose records it does not read count with the
// timeout of the last one in their line that it did read.
func (p *Placer) startable() (waiting []Waiting) {
	counts, lines := map[Waiting]int{}, p.state.StartableLines()
	for line, n := range lines {
		if p.isLineHeld(line) {
			continue
		}
		var keys []fsm.Key
		p.state.VisitPending(line, 0, func(t fsm.PendingTask) bool {
			keys = append(keys, t.Key)
			return len(keys) < min(n, 1+maxTimeoutsRead/len(lines))
		})
		doubted := p.outcomes.ifDoubted(kind{line.Owner, line.Type, line.Queue.Where})
		kind := Waiting{Queue: line.Queue, Owner: line.Owner, doubted: doubted}
		for _, key := range keys {
			task, _ := p.state.TaskByKey(key) // Apply reports a damaged record
			kind.TimeoutMs = task.GetTimeoutMs()
			counts[kind]++
		}
		counts[kind] += n - len(keys)
	}
	for kind, n := range counts {
		if kind.Count = n; kind.Queue.Group.Size > 0 {
			kind.Count = groupOf(kind.Queue).processesFor(n)
		}
		waiting = append(waiting, kind)
	}
	return waiting
}

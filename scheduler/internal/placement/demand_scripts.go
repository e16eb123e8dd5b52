package placement

import (
	"cmp"
	"slices"
	"time"

	"pytasks/fsm"
)

// This file decides which nodes prepare a script. The node that has received it has it ready, and others get it only
// for tasks.

const (
	// minPrepared is how many nodes prepare a script that gets tasks, even if one has room for all. So a retry does not
	// wait for an environment, and failures on one node can be compared with those on others.
	minPrepared = 3
	// preparePatience is how long waiting tasks count on a node that prepares their script. Then another one does, too.
	preparePatience = 30 * time.Second
)

// Preparation is a release that one boot of a node prepares.
type Preparation struct {
	NodeID string
	Boot   uint64
	Pack   string // fsm.PackKey
}

// ToPrepare returns what nodes should prepare now. isScript selects the releases, and queued has examples of the tasks
// that have come since the last call. asked says when nodes were asked, and ToPrepare adds its result.
func (p *Placer) ToPrepare(
	workers []Worker, now time.Time, isScript func(release string) bool, queued []*fsm.Task,
	asked map[Preparation]time.Time,
) (more []Preparation) {
	a, waiting, least := p.newAssigner(workers, now), map[Waiting]int{}, map[Waiting]int{}
	for line, n := range p.state.StartableLines() {
		if isScript(line.Release()) {
			waiting[Waiting{Queue: line.Queue, Owner: line.Owner}] += min(n, a.pending[line.Queue])
		}
	}
	for _, task := range queued {
		t := Waiting{Queue: newQueueKey(fsm.PackKey(task.Type, task.Release), task), Owner: task.Owner}
		waiting[t], least[t] = waiting[t]+a.waitingAtNodes(task.Type, t.Queue), minPrepared
	}
	for t, n := range waiting {
		missing := least[t]
		t.Count = t.places(n)
		countOn := func(w *Worker) {
			if free := w.free(); t.Take(&free) == 0 { // a busy node may still be the first to have room
				t.Count = max(0, t.Count-1)
			}
		}
		var fresh, slow []*Worker
		for _, w := range a.workers {
			at, wasAsked := asked[Preparation{w.ID, w.Boot, t.Queue.Pack}]
			switch {
			case w.Alive && w.canRun(t.Queue) && w.serves(t.Owner):
				missing--
			case !w.prepares(t.Queue, t.Owner) || w.Record.Invited != nil: // those get a release when its tasks wait
			case !wasAsked:
				fresh = append(fresh, w)
			case now.Sub(at) < preparePatience:
				missing--
				countOn(w)
			default:
				missing--
				slow = append(slow, w) // the request may have been lost
			}
		}
		if t.Count == 0 && missing <= 0 {
			continue
		}
		slices.SortStableFunc(fresh, func(x, y *Worker) int {
			return cmp.Compare(x.score(t.Queue.Needs), y.score(t.Queue.Needs))
		})
		for i, w := range append(fresh, slow...) {
			if t.Count > 0 || i < min(missing, len(fresh)) {
				next := Preparation{w.ID, w.Boot, t.Queue.Pack}
				more, asked[next] = append(more, next), now
				countOn(w)
			}
		}
	}
	return more
}

// waitingAtNodes estimates how many short tasks of a type are assigned, but wait for a CPU.
func (a *assigner) waitingAtNodes(taskType string, queue fsm.QueueKey) (n int) {
	for _, w := range a.workers {
		if over := -w.free().CPU; over > 0 && w.Packs[queue.Pack] {
			n += min(w.countOf(taskType), int(over/max(1, queue.Needs.CPU)))
		}
	}
	return n
}

// countOf returns how many tasks of a type a worker has.
func (w *Worker) countOf(taskType string) (count int) {
	for work, n := range w.load {
		if work.Type == taskType {
			count += n
		}
	}
	return count
}

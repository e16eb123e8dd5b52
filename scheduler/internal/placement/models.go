package placement

import (
	"strings"
	"time"

	"pytasks/fsm"
)

// This file makes tasks prefer the nodes on which an idle process has their model. Heartbeats count those processes.
// But a pool sends its next call as soon as the first has ended, so a slow start stands in until they do.

const (
	// minSlowStart is how long a process must have imported and loaded to count.
	minSlowStart = time.Second
	// slowStartCounts is for how long it does. Nodes send a heartbeat every second.
	slowStartCounts = 3 * time.Second
)

// slowStart is a process that has just finished its first call.
type slowStart struct {
	node uint32
	pack string // fsm.PackKey
	at   time.Time
}

func (p *Placer) noteSlowStart(task *fsm.Task, f *fsm.Finish, now time.Time) {
	if f.Usage.GetImportUs() >= minSlowStart.Microseconds() {
		p.slowStarts = append(p.slowStarts, slowStart{task.NodeBoot.GetNode(), fsm.PackKey(task.Type, task.Release), now})
	}
}

// countIdleModels finds out how many processes with a model have no task on a worker, for each release.
func (a *assigner) countIdleModels(w *Worker) {
	if len(w.models)+len(a.slowStarts) == 0 {
		return
	}
	w.idleModels = map[string]int{}
	for _, s := range a.slowStarts {
		if s.node == w.Number {
			w.idleModels[s.pack]++
		}
	}
	for _, m := range w.models {
		w.idleModels[m.Pack] = max(w.idleModels[m.Pack], int(m.Workers))
	}
	for key := range w.idleModels {
		pack, _, _ := strings.Cut(key, "@") // the load does not name releases
		for work, n := range w.load {
			if fsm.PackOf(work.Type) == pack {
				w.idleModels[key] -= n
			}
		}
	}
}

// modelBonus returns how much lower a worker's score is because a process there has the model for the tasks of a
// queue. Loading one takes longer than most calls, so it counts as much as a fully loaded node.
func (w *Worker) modelBonus(queue fsm.QueueKey) float64 {
	if w.idleModels[queue.Pack] > 0 {
		return 1
	}
	return 0
}

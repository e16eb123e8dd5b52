package scheduler

import (
	"time"

	"pytasks/fsm"
)

const (
	// entriesInFlight is how many log entries the leader proposes at once. While they are on their
	// way, more commands gather for the next entry. Each entry costs every node a write to disk. So
	// if fewInFlight are on their way, the leader proposes another one only if it is large, with a
	// weight of at least largeEntry.
	entriesInFlight = 4
	fewInFlight     = 2
	largeEntry      = 256
	// busyEntry is the number of requests from which an entry is followed by a pause of at most maxGatherPause.
	busyEntry      = 8
	maxGatherPause = 20 * time.Millisecond
	// minPatience and maxPatience are the range in which results wait for those of other nodes.
	minPatience, maxPatience = 5 * time.Millisecond, 50 * time.Millisecond
)

// mayPropose reports whether the leader may propose one more entry now. If not, run is notified
// when an entry is done.
func (t *term) mayPropose() bool {
	n := t.entriesOut.Load()
	few := int32(fewInFlight)
	if t.workers.count() > fewWorkers {
		few = 1 // seven disks write each entry, and requests from many nodes arrive one by one
	}
	return n < few || n < entriesInFlight && t.waitingWeight.Load() >= largeEntry
}

// gatherPause returns how long commands gather after an entry was committed, unless they fill a large one. In a
// busy cluster of many nodes, that is as long as the commit took: the callers that were just answered then share
// the next entry with those that wait, which halves the writes.
func (t *term) gatherPause(requests int, took time.Duration) time.Duration {
	if requests < busyEntry || t.workers.count() <= fewWorkers {
		return 0
	}
	return min(took, maxGatherPause)
}

// patience returns how long commands may wait for an entry that is written anyway. That is 0, except for several
// results from a node that has work for at least twice as long. So busy nodes share their entries.
func (t *term) patience(cmds []*fsm.Command) time.Duration {
	if len(cmds) < 2 {
		return 0
	}
	var took time.Duration
	for _, c := range cmds {
		f := c.GetFinish()
		if len(f.GetKey()) != len(fsm.Key{}) || f.Error != nil {
			return 0
		}
		took += time.Duration(f.RunUs) * time.Microsecond
	}
	each := took / time.Duration(len(cmds))
	a, _, _ := t.state.CurrentAttempt(fsm.Key(cmds[0].GetFinish().Key))
	node := t.state.Node(a.NodeBoot.GetNode())
	running := t.state.Running(node.GetNumber())
	if node == nil || running == 0 || each > maxShortTask || each*time.Duration(running-len(cmds)) < 2*minPatience {
		return 0
	}
	// The needs of its tasks, as a multiple of its CPUs, say how many rounds of them it has.
	rounds := t.state.Load()[node.Number].Used().CPU / max(1, node.Capacity().CPU)
	waiting := int(rounds)*(running-len(cmds))/running - 1
	if wait := each * time.Duration(waiting) / 2; wait >= minPatience {
		return min(wait, maxPatience)
	}
	return 0
}

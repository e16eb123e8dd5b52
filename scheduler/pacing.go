package scheduler

import "time"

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

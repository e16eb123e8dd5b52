package executor

import (
	"maps"
	"time"

	"pytasks/fsm"
)

const (
	// warmFor is how long a process that has run a call is assumed to be ready for the next.
	warmFor = 2 * time.Second
	// maxScanned is how many attempts WarmProcesses looks at. It is called for each assignment.
	maxScanned = 64
)

// warmKey is equal for attempts that can use the same processes.
type warmKey struct {
	pack string // fsm.PackKey
	groupKey
}

// warmth counts the reservations whose code has called Call.Ready. Each has a process that has started.
type warmth struct {
	now    int
	peak   int // the most at the same time, within warmFor before peakAt
	peakAt time.Time
}

// noteReady counts the reservation of an attempt whose code is ready. mu is held.
func (e *Executor) noteReady(a *attempt) {
	if s := a.held; s != nil && s.pack == "" {
		s.pack = fsm.PackKey(a.task.Type, a.task.Release)
		e.room.countWarm(s, 1)
	}
}

func (r *room) countWarm(s *reservation, by int) {
	key := warmKey{s.pack, s.group}
	w, known := r.warm[key]
	if !known { // forget old releases
		maps.DeleteFunc(r.warm, func(_ warmKey, w warmth) bool { return w.now == 0 && time.Since(w.peakAt) > warmFor })
	}
	if most := max(w.now, w.now+by); most >= w.peak || time.Since(w.peakAt) > warmFor {
		w.peak, w.peakAt = most, time.Now()
	}
	w.now += by
	r.warm[key] = w
}

// WarmProcesses returns how many processes for the tasks of a queue have most likely started already, busy or
// not. A process counts twice while the leader still counts its last attempt, although that has ended. The
// result is 0 while attempts wait on this node, because a new one would not start at once.
func (e *Executor) WarmProcesses(queue fsm.QueueKey) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	w := e.room.warm[warmKey{queue.Pack, groupKey{queue.Group, queue.Needs}}]
	switch {
	case len(e.waiting) > 0:
		return 0
	case time.Since(w.peakAt) > warmFor:
		return w.now
	case queue.Group.Size > 0 || len(e.attempts) > maxScanned:
		return w.peak
	}
	ended := 0
	for _, a := range e.attempts {
		if a.state == attemptReporting && a.held == nil && a.group == (groupKey{needs: queue.Needs}) {
			ended++
		}
	}
	return w.peak + ended
}

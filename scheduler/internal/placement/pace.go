package placement

import (
	"math"
	"sync"
	"time"

	"pytasks/fsm"
)

// This file decides how many tasks may wait at a node. That follows how long they take, and how far away the node is.

const (
	// MaxShortTask is the duration below which tasks are short: they may wait at a node until a CPU
	// is free there.
	MaxShortTask = 20 * time.Millisecond
	// On a far node, tasks are also short if they take at most shortTrips of its round trips, and at most maxFarTask.
	// Nodes give tasks back if none starts for 250 ms.
	shortTrips = 5
	maxFarTask = 200 * time.Millisecond
	// maxRoundTrip limits the round trip that counts. Nodes give back tasks that have waited for 2 s.
	maxRoundTrip = 500 * time.Millisecond
	// maxWaitingWork is how long the tasks below MaxShortTask that wait behind each running task of a node may
	// take, all together, in addition to the node's round trip.
	maxWaitingWork = 150 * time.Millisecond
	// maxAhead limits the number of tasks that wait behind each running one.
	maxAhead = 512
	// backlogLasts is how long tasks that were assigned ahead may still wait at nodes after their type has turned
	// slow. Nodes give them back after 2 s.
	backlogLasts = 3 * time.Second
	// newDurationWeight is the weight of a new duration in the moving average.
	newDurationWeight = 0.1
	// maxTaskTypes limits the number of averages. Callers can choose the names of some types.
	maxTaskTypes = 10_000
)

// pace is how long tasks of a type take.
type pace struct {
	mean     time.Duration // 0 if it is not known; not exact above maxBrief
	starting time.Duration // the part of mean in which workers start and import
	ahead    int           // how many of them may wait at a node for each that runs there; 0 unless they are short
	brief    bool          // they take less than maxBrief
	wasShort bool          // they were short within backlogLasts, and no longer are
	wasFar   bool          // the same for maxFarTask
	bunch    int64         // how many of them go to one CPU before the next node gets any; 0 unless they are tiny

	priority uint8 // of the task that is being assigned; see Worker.mayOvertake
}

func (p pace) withPriority(priority uint8) pace {
	p.priority = priority
	return p
}

// taskDurations has the moving average of how long tasks of each type took in this term. Types
// without an average count as long. The zero value is empty.
type taskDurations struct {
	mu     sync.Mutex
	byType map[string]average // guarded by mu
}

type average struct {
	mean float64 // seconds
	// usual is the same, with each duration cut to bunchWork. One call that had to wait for a CPU does not
	// change it much.
	usual     float64
	starting  float64   // the part of mean in which workers start and import
	slowedAt  time.Time // when the type last stopped being short
	outgrewAt time.Time // when it last rose above maxFarTask
}

// runs adds up the durations of attempts.
type runs struct {
	count int
	total time.Duration
	cut   time.Duration // total, with each duration cut to bunchWork

	starting time.Duration // the part of total in which workers start and import
}

func (r *runs) add(d time.Duration) {
	r.count, r.total, r.cut = r.count+1, r.total+d, r.cut+min(d, bunchWork)
}

// recordRuns adds attempts that have ended together. Their order does not count.
func (t *taskDurations) recordRuns(taskType string, r runs, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	count := float64(r.count)
	weight := 1 - math.Pow(1-newDurationWeight, count)
	a, known := t.byType[taskType]
	if !known {
		if weight = 1; t.byType == nil || len(t.byType) >= maxTaskTypes {
			t.byType = map[string]average{} // the types in use are back after one task each
		}
	}
	wasShort, wasFar := known && a.mean <= MaxShortTask.Seconds(), known && a.mean <= maxFarTask.Seconds()
	a.mean += weight * (r.total.Seconds()/count - a.mean)
	a.usual += weight * (r.cut.Seconds()/count - a.usual)
	a.starting += weight * (r.starting.Seconds()/count - a.starting)
	if wasShort && a.mean > MaxShortTask.Seconds() {
		a.slowedAt = now
	}
	if wasFar && a.mean > maxFarTask.Seconds() {
		a.outgrewAt = now
	}
	t.byType[taskType] = a
}

// forget makes a type count as long until its next task has ended.
func (t *taskDurations) forget(taskType string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byType, taskType)
}

// pace returns how long tasks of a type take, for a node without a round trip. Unknown types count as long.
func (t *taskDurations) pace(taskType string, now time.Time) pace {
	t.mu.Lock()
	defer t.mu.Unlock()
	a, known := t.byType[taskType]
	if !known {
		return pace{}
	}
	mean := max(time.Duration(min(a.mean, maxBrief.Seconds()+1)*float64(time.Second)), time.Microsecond)
	if mean > MaxShortTask {
		return pace{
			mean: mean, starting: time.Duration(a.starting * float64(time.Second)), brief: mean <= maxBrief,
			wasShort: now.Sub(a.slowedAt) < backlogLasts, wasFar: now.Sub(a.outgrewAt) < backlogLasts,
		}
	}
	return pace{mean: mean, ahead: int(min(maxAhead, maxWaitingWork/mean)), brief: true, bunch: bunchOf(a.usual)}
}

// isShort reports whether tasks that take this long may wait at the worker.
func (w *Worker) isShort(mean time.Duration) bool {
	return mean <= max(MaxShortTask, min(shortTrips*w.RoundTrip, maxFarTask))
}

// adjust returns the pace of tasks on this worker. Calls of a group mostly wait, so they keep theirs.
func (w *Worker) adjust(p pace, group fsm.Group) pace {
	trip := min(w.RoundTrip, maxRoundTrip)
	switch {
	case p.mean == 0 || group.Size > 0:
	case p.mean <= MaxShortTask:
		p.ahead = int(min(maxAhead, (maxWaitingWork+trip)/p.mean))
	case w.isShort(p.mean):
		// One round trip is on the way. The other is for results that gather, and for commits that wait their turn.
		p.ahead = int((2*trip + p.mean - 1) / p.mean)
	case w.isShort(maxFarTask):
		p.wasShort = p.wasShort || p.wasFar
	}
	return p
}

// farLimit returns the most that a worker may get ahead of tasks that are short only because it is far. The result
// stays the same during a log entry, so a task that has room in its turn also gets a node.
func (a *assigner) farLimit(w *Worker, queue fsm.QueueKey, mean time.Duration) int {
	if a.rounds == nil {
		a.rounds, a.fairs = map[queuePace]int{}, map[*Worker]int{}
	}
	return min(a.roundsLeft(queue, mean), a.fairAhead(w))
}

// fairAhead returns the least that a worker may get ahead from any queue that waits for it. Behind a deeper
// backlog, that queue would never have room in its turn.
func (a *assigner) fairAhead(w *Worker) int {
	least, ok := a.fairs[w]
	if ok {
		return least
	}
	least = maxAhead
	for queue, n := range a.pending {
		if least == 0 || n <= 0 || !w.canRun(queue) {
			continue
		}
		if first, ok := a.state.FirstPending(queue); ok {
			least = min(least, w.adjust(a.paceOf(first.Type), queue.Group).ahead)
		}
	}
	a.fairs[w] = least
	return least
}

// queuePace names the tasks of a queue that take equally long.
type queuePace struct {
	queue fsm.QueueKey
	mean  time.Duration
}

// roundsLeft returns for how many more rounds the pending tasks of a queue would keep the near workers busy, for
// which they are not short. A far worker gets no more ahead, or it would still have a backlog when the others are idle
// at the end of a map.
func (a *assigner) roundsLeft(queue fsm.QueueKey, mean time.Duration) int {
	rounds, ok := a.rounds[queuePace{queue, mean}]
	if ok {
		return rounds
	}
	var near, free int64 // numbers of tasks
	needs := max(1, queue.Needs.CPU)
	for _, w := range a.ableTo(queue) {
		if free += max(0, w.free().CPU) / needs; !w.isShort(mean) {
			near += w.Offered().CPU / needs
		}
	}
	if rounds = maxAhead; near > 0 {
		rounds = int(max(0, int64(a.pending[queue])-free) / near)
	}
	a.rounds[queuePace{queue, mean}] = rounds
	return rounds
}

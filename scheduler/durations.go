package scheduler

import (
	"math"
	"sync"
	"time"

	"pytasks/fsm"
)

const (
	// maxShortTask is the duration below which tasks are short: they may wait at a node until a CPU
	// is free there.
	maxShortTask = 20 * time.Millisecond
	// maxWaitingWork is how long the tasks that wait behind each running task of a node may take,
	// all together.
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
	ahead    int   // how many of them may wait at a node for each that runs there; 0 unless they are short
	brief    bool  // they take less than maxBrief
	wasShort bool  // they were short within backlogLasts, and no longer are
	bunch    int64 // how many of them go to one CPU before the next node gets any; 0 unless they are tiny

	priority uint8 // of the task that is being assigned; see Worker.mayOvertake
}

func (p pace) withPriority(priority uint8) pace {
	p.priority = priority
	return p
}

// taskDurations has the moving average of how long tasks of each type took in this term. Types
// without an average count as long.
type taskDurations struct {
	mu   sync.Mutex
	mean map[string]float64 // seconds, by type; guarded by mu
	// usual is the same, with each duration cut to bunchWork. One call that had to wait for a CPU does not
	// change it much. Guarded by mu.
	usual    map[string]float64
	slowedAt map[string]time.Time // when a type last stopped being short; guarded by mu
}

func newTaskDurations() *taskDurations {
	return &taskDurations{mean: map[string]float64{}, usual: map[string]float64{}, slowedAt: map[string]time.Time{}}
}

// runs adds up the durations of attempts.
type runs struct {
	count int
	total time.Duration
	cut   time.Duration // total, with each duration cut to bunchWork
}

func (r *runs) add(d time.Duration) {
	r.count, r.total, r.cut = r.count+1, r.total+d, r.cut+min(d, bunchWork)
}

// recordRuns adds attempts that have ended together. Their order does not count.
func (t *taskDurations) recordRuns(taskType string, r runs) {
	t.mu.Lock()
	defer t.mu.Unlock()
	count := float64(r.count)
	weight := 1 - math.Pow(1-newDurationWeight, count)
	before, known := t.mean[taskType]
	if !known {
		if weight = 1; len(t.mean) >= maxTaskTypes {
			clear(t.mean) // the types in use are back after one task each
			clear(t.usual)
			clear(t.slowedAt)
		}
	}
	t.mean[taskType] += weight * (r.total.Seconds()/count - t.mean[taskType])
	t.usual[taskType] += weight * (r.cut.Seconds()/count - t.usual[taskType])
	if short := maxShortTask.Seconds(); known && before <= short && t.mean[taskType] > short {
		t.slowedAt[taskType] = time.Now()
	}
}

// pace returns how long tasks of a type take. Unknown types count as long.
func (t *taskDurations) pace(taskType string) pace {
	t.mu.Lock()
	defer t.mu.Unlock()
	mean, known := t.mean[taskType]
	if !known || mean > maxShortTask.Seconds() {
		return pace{brief: known && mean <= maxBrief.Seconds(), wasShort: time.Since(t.slowedAt[taskType]) < backlogLasts}
	}
	ahead := int(min(maxAhead, maxWaitingWork.Seconds()/max(mean, 1e-6)))
	return pace{ahead: ahead, brief: true, bunch: bunchOf(t.usual[taskType])}
}

// usedByLong returns what those of a node's tasks need that may run for longer than limit.
func (t *taskDurations) usedByLong(load fsm.Load, limit time.Duration) fsm.Amounts {
	t.mu.Lock()
	defer t.mu.Unlock()
	long := fsm.Load{}
	for work, count := range load {
		if mean, known := t.mean[work.Type]; !known || mean > limit.Seconds() {
			long[work] = count
		}
	}
	return long.Used()
}

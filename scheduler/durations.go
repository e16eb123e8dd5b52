package scheduler

import (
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
	maxWaitingWork = 50 * time.Millisecond
	// maxAhead limits the number of tasks that wait behind each running one.
	maxAhead = 512
	// newDurationWeight is the weight of a new duration in the moving average.
	newDurationWeight = 0.1
	// maxTaskTypes limits the number of averages. Callers can choose the names of some types.
	maxTaskTypes = 10_000
)

// pace is how long tasks of a type take.
type pace struct {
	ahead int   // how many of them may wait at a node for each that runs there; 0 unless they are short
	brief bool  // they take less than maxBrief
	bunch int64 // how many of them go to one CPU before the next node gets any; 0 unless they are tiny
}

// taskDurations has the moving average of how long tasks of each type took in this term. Types
// without an average count as long.
type taskDurations struct {
	mu   sync.Mutex
	mean map[string]float64 // seconds, by type; guarded by mu
	// usual is the same, with each duration cut to bunchWork. One call that had to wait for a CPU does not
	// change it much. Guarded by mu.
	usual map[string]float64
}

func newTaskDurations() *taskDurations {
	return &taskDurations{mean: map[string]float64{}, usual: map[string]float64{}}
}

// record adds the duration of an attempt.
func (t *taskDurations) record(taskType string, d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	mean, known := t.mean[taskType]
	cut := min(d, bunchWork).Seconds()
	if !known {
		if len(t.mean) >= maxTaskTypes {
			clear(t.mean) // the types in use are back after one task each
			clear(t.usual)
		}
		t.mean[taskType], t.usual[taskType] = d.Seconds(), cut
		return
	}
	t.mean[taskType] = mean + newDurationWeight*(d.Seconds()-mean)
	t.usual[taskType] += newDurationWeight * (cut - t.usual[taskType])
}

// pace returns how long tasks of a type take. Unknown types count as long.
func (t *taskDurations) pace(taskType string) pace {
	t.mu.Lock()
	defer t.mu.Unlock()
	mean, known := t.mean[taskType]
	switch {
	case !known || mean > maxBrief.Seconds():
		return pace{}
	case mean > maxShortTask.Seconds():
		return pace{brief: true}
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

package placement

import (
	"math"
	"sync"
	"time"
)

const (
	// MaxShortTask is the duration below which tasks are short: they may wait at a node until a CPU
	// is free there.
	MaxShortTask = 20 * time.Millisecond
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
// without an average count as long. The zero value is empty.
type taskDurations struct {
	mu     sync.Mutex
	byType map[string]average // guarded by mu
}

type average struct {
	mean float64 // seconds
	// usual is the same, with each duration cut to bunchWork. One call that had to wait for a CPU does not
	// change it much.
	usual    float64
	slowedAt time.Time // when the type last stopped being short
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
	wasShort := known && a.mean <= MaxShortTask.Seconds()
	a.mean += weight * (r.total.Seconds()/count - a.mean)
	a.usual += weight * (r.cut.Seconds()/count - a.usual)
	if wasShort && a.mean > MaxShortTask.Seconds() {
		a.slowedAt = now
	}
	t.byType[taskType] = a
}

// pace returns how long tasks of a type take. Unknown types count as long.
func (t *taskDurations) pace(taskType string, now time.Time) pace {
	t.mu.Lock()
	defer t.mu.Unlock()
	a, known := t.byType[taskType]
	if !known || a.mean > MaxShortTask.Seconds() {
		return pace{brief: known && a.mean <= maxBrief.Seconds(), wasShort: now.Sub(a.slowedAt) < backlogLasts}
	}
	ahead := int(min(maxAhead, maxWaitingWork.Seconds()/max(a.mean, 1e-6)))
	return pace{ahead: ahead, brief: true, bunch: bunchOf(a.usual)}
}

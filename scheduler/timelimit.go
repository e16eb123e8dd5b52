package scheduler

import (
	"math"
	"slices"
	"time"

	"pytasks/fsm"
)

// A node with a time limit gets no task whose timeout is longer than the time that it has left. Such tasks
// wait in the same lines as all others, so the leader passes over them, and remembers how far it got.

const (
	// startReserve is how much more time than its timeout a task needs. The node checks again without it, so
	// a task that the node has refused is not assigned there again.
	startReserve = 2 * time.Second
	// maxPassedOver is how many tasks the leader passes over while it builds one entry.
	maxPassedOver = 256
	// The leader looks at the tasks that it has passed over again after rescanAfter, plus rescanPerTask for
	// each. A requeued task may have taken its old place among them.
	rescanAfter, rescanPerTask = 2 * time.Second, time.Millisecond
)

// wishes is what one task asks of its node, beyond what all tasks in its queue need.
type wishes struct {
	timeoutMs int64       // the node must have that much time left; 0 if the task declares no timeout
	avoid     uint32      // the node of its last attempt
	files     []*fsm.File // nodes that have them are preferred
	upSinceMs int64       // nodes that have started since then are preferred; 0 means no preference
	priority  uint32      // it overtakes the tasks with a lower one that wait at a node
}

// wishesOf returns the wishes of a task's next attempt.
func (t *term) wishesOf(task *fsm.Task) wishes {
	w := wishes{timeoutMs: task.TimeoutMs, avoid: task.NodeBoot.GetNode(), files: t.filesOf(task), priority: task.Priority}
	// During a rolling restart, a task would otherwise move to the node that stops next, again and again.
	for _, past := range slices.Backward(task.PastAttempts) {
		if past.Reason != fsm.ReasonDrain {
			break
		}
		w.upSinceMs = past.StartMs
	}
	return w
}

// suitable returns the workers among which to choose for a task.
func (a *assigner) suitable(queue fsm.QueueKey, p pace, want wishes) []*Worker {
	able := a.ableFor(queue, want.timeoutMs)
	if want.upSinceMs == 0 {
		return able
	}
	restarted := slices.DeleteFunc(slices.Clone(able), func(w *Worker) bool {
		return w.upMs <= want.upSinceMs || w.hasTimeLimit || !w.hasRoom(queue, p) ||
			queue.Needs.GPUs == 0 && w.Capacity.GPUs > 0
	})
	if len(restarted) == 0 {
		return able
	}
	return restarted
}

// ableFor is ableTo without the workers that have too little time left for a timeout.
func (a *assigner) ableFor(queue fsm.QueueKey, timeoutMs int64) []*Worker {
	able := a.ableTo(queue)
	if timeoutMs == 0 || !a.hasTimeLimits {
		return able
	}
	return slices.DeleteFunc(slices.Clone(able), func(w *Worker) bool { return timeoutMs > w.maxTimeoutMs() })
}

// maxTimeoutMs returns the longest timeout that the worker can honour.
func (w *Worker) maxTimeoutMs() int64 {
	if !w.hasTimeLimit {
		return math.MaxInt64
	}
	return max(0, w.timeLeft-startReserve).Milliseconds()
}

// maxTimeoutMs returns the longest timeout that any worker with room for a task can honour.
func (a *assigner) maxTimeoutMs(task fsm.PendingTask) (longest int64) {
	if !a.hasTimeLimits {
		return math.MaxInt64
	}
	p := a.paceOf(task.Type)
	for _, w := range a.ableTo(task.Queue) {
		if w.maxTimeoutMs() > longest && w.hasRoom(task.Queue, p) {
			longest = w.maxTimeoutMs()
		}
	}
	return longest
}

// narrowTo makes ableTo leave out the workers that lack the time for a task, for all of its queue.
func (a *assigner) narrowTo(state State, task fsm.PendingTask) {
	if a.hasTimeLimits {
		a.able[task.Queue] = a.ableFor(task.Queue, timeoutOf(state, task))
	}
}

func timeoutOf(state State, p fsm.PendingTask) int64 {
	task, _ := state.TaskByKey(p.Key) // assignPending skips a task that it cannot read
	return task.GetTimeoutMs()
}

// passedOver describes the tasks at the start of a line that were too long for all nodes with room.
type passedOver struct {
	last       uint64    // Place of the last one
	shortestMs int64     // of their timeouts
	until      time.Time // when to forget this
}

// passOver reports whether the next task of a line is too long for all nodes with room. If so, it removes
// the task from s, together with those that are known to be too long as well.
func (p *pendingTasks) passOver(s *pendingLine) bool {
	r := s.tasks[0]
	most := p.nodes.maxTimeoutMs(r)
	if most == math.MaxInt64 {
		return false
	}
	known, ok := p.tooLong[s.Line]
	if ok = ok && known.shortestMs > most; ok && r.Place <= known.last {
		s.tasks = slices.DeleteFunc(s.tasks, func(r fsm.PendingTask) bool { return r.Place <= known.last })
		s.last = max(s.last, known.last)
		return true
	}
	timeout := timeoutOf(p.state, r)
	if timeout <= most {
		return false
	}
	s.tasks = s.tasks[1:]
	if r.Place > s.last { // it follows another task with its limit key, and has no place in the line yet
		return true
	}
	if !ok {
		known = passedOver{shortestMs: timeout, until: time.Now().Add(rescanAfter)}
	}
	p.tooLong[s.Line] = passedOver{r.Place, min(known.shortestMs, timeout), known.until.Add(rescanPerTask)}
	if p.passedOver++; p.passedOver >= maxPassedOver {
		s.tasks, s.passed, s.more = nil, nil, false
	}
	return true
}

// lacksTime says why a node that answers has too little time left for a task, "" if it has enough.
func (n *candidate) lacksTime() string {
	if n.timeoutMs <= n.worker.maxTimeoutMs() {
		return ""
	}
	return "stops tasks for its time limit in " + formatDuration(n.worker.timeLeft) +
		", too soon for the task's timeout of " + (time.Duration(n.timeoutMs) * time.Millisecond).String()
}

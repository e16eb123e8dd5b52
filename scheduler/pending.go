package scheduler

import (
	"math"
	"slices"
	"strings"

	"pytasks/fsm"
)

// firstRead and maxRead are how many pending tasks of a line are read at a time. The first read is
// small, because nodes usually have room for only a few tasks of a line.
const (
	firstRead = 4
	maxRead   = 128
)

// pendingTasks returns pending tasks in the order in which they should be assigned.
type pendingTasks struct {
	state  State
	nodes  *assigner
	flight *inFlight
	turns  *turns
	users  map[string]*waitingUser // by name
	lines  []*pendingLine          // those that may still have tasks to assign
	places uint64                  // the last Place that read gave to a task

	tooLong    map[*fsm.Line]passedOver // see passOver
	passedOver int                      // tasks that it has read and passed over
}

// pendingLine has the pending tasks of a line.
type pendingLine struct {
	*fsm.Line
	user  *waitingUser
	tasks []fsm.PendingTask // read, but not yet returned by next
	last  uint64            // Place of the last task that was read
	count int               // how many to read next
	more  bool              // there may be more tasks to read
	// passed has the tasks with a limit key that are being assigned already. When the line has no
	// other tasks left, read adds the next task of each of these keys.
	passed []fsm.PendingTask
}

func newPendingTasks(s State, nodes *assigner, f *inFlight, t *turns, tooLong map[*fsm.Line]passedOver) *pendingTasks {
	p := &pendingTasks{state: s, nodes: nodes, flight: f, turns: t, places: math.MaxUint64 / 2, tooLong: tooLong}
	p.users = map[string]*waitingUser{}
	for queue, n := range nodes.pending {
		if n <= 0 || !nodes.hasRoom(queue, pace{ahead: maxAhead, brief: true}) {
			continue
		}
		for _, line := range s.PendingLines(queue) {
			u := p.users[line.Owner]
			if u == nil {
				u = &waitingUser{name: line.Owner}
				p.users[line.Owner] = u
			}
			if len(u.queues) == 0 || u.queues[len(u.queues)-1] != queue {
				t.add(u, queue)
			}
			p.lines = append(p.lines, &pendingLine{Line: line, user: u, count: firstRead, more: true})
		}
	}
	t.forget(nodes.pending)
	return p
}

// next returns the next task to assign: the next one of the highest priority or, if oldest is true,
// the oldest task that would not just wait for others. If no node has room for a task, next skips
// all tasks of its queue that have the same priority. ok is false if no task can be assigned.
func (p *pendingTasks) next(oldest bool) (r fsm.PendingTask, ok bool) {
	for {
		var best, first *pendingLine // the line with the next task, and the one with the oldest task
		left := p.lines[:0]
		for _, s := range p.lines {
			if len(s.tasks) == 0 {
				p.read(s)
			}
			if len(s.tasks) == 0 {
				continue
			}
			left = append(left, s)
			if best == nil || s.before(best) {
				best = s
			}
			if oldest && (first == nil || s.tasks[0].Order < first.tasks[0].Order) && !p.nodes.wouldWait(s.tasks[0]) {
				first = s
			}
		}
		p.lines = left
		if best == nil {
			return fsm.PendingTask{}, false
		}
		if first != nil {
			best = first
		}
		r = best.tasks[0]
		if !p.nodes.hasRoom(r.Queue, p.nodes.paceOf(r.Type)) {
			p.skip(func(s *pendingLine) bool { return s.Queue == r.Queue && s.Priority == r.Priority })
			p.turns.leave(p.users, r.Queue)
			continue
		}
		if p.passOver(best) {
			continue
		}
		best.tasks = best.tasks[1:]
		if r.Limited {
			full, ok := p.nodes.takeSlots(p.state.LimitsOf(r.Key))
			if !ok && full.taskType != "" {
				p.skip(func(s *pendingLine) bool { return fsm.CoversType(full.taskType, s.Type) })
			}
			if !ok {
				continue // the next tasks with this limit key would not start either
			}
		}
		if r.LimitKey != "" {
			best.passed = append(best.passed, r)
		}
		p.turns.take(best.user)
		return r, true
	}
}

func (p *pendingTasks) skip(lines func(*pendingLine) bool) {
	p.lines = slices.DeleteFunc(p.lines, lines)
}

// before reports whether the next task of s comes before that of o.
func (s *pendingLine) before(o *pendingLine) bool {
	switch {
	case s.Priority != o.Priority:
		return s.Priority > o.Priority
	case s.user.turn != o.user.turn:
		return s.user.turn < o.user.turn
	}
	return s.tasks[0].Place < o.tasks[0].Place
}

// read reads the next tasks of a line. At the end of the line, it adds those that follow the tasks in
// passed.
func (p *pendingTasks) read(s *pendingLine) {
	if s.more {
		s.more = false
		p.state.VisitPending(s.Line, s.last, func(r fsm.PendingTask) bool {
			s.last = r.Place
			if p.flight.isAssigning(r.Key) {
				if r.LimitKey != "" {
					s.passed = append(s.passed, r)
				}
				return true
			}
			s.tasks = append(s.tasks, r)
			s.more = len(s.tasks) == s.count
			return !s.more
		})
		s.count = min(4*s.count, maxRead)
	}
	if len(s.tasks) > 0 {
		return
	}
	for _, r := range s.passed {
		next, ok := p.state.NextOfKey(r)
		for ok && p.flight.isAssigning(next.Key) {
			next, ok = p.state.NextOfKey(next)
		}
		if ok {
			p.places++
			next.Place = p.places
			s.tasks = append(s.tasks, next)
		}
	}
	s.passed = nil
}

// packKeys caches the results of fsm.PackKey for installed packs.
type packKeys map[packRelease]string

type packRelease struct{ pack, release string }

// maxPackKeys is the size at which the cache is cleared.
const maxPackKeys = 1024

func (c packKeys) key(taskType, release string) string {
	of := packRelease{fsm.PackOf(taskType), release}
	if release == "" {
		return of.pack
	}
	key, ok := c[of]
	if !ok {
		if len(c) >= maxPackKeys {
			clear(c)
		}
		key = fsm.PackKey(taskType, release)
		c[packRelease{strings.Clone(of.pack), strings.Clone(release)}] = key
	}
	return key
}

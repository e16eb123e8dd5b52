package scheduler

import (
	"container/heap"
	"math"
	"strings"

	"pytasks/fsm"
)

// firstRead and maxRead are how many pending tasks of a line are read at a time. The first read is
// small, because nodes usually have room for only a few tasks of a line.
const (
	firstRead = 2
	maxRead   = 128
)

// pendingTasks returns pending tasks in the order in which they should be assigned.
type pendingTasks struct {
	state  State
	nodes  *assigner
	flight *inFlight
	turns  *turns
	places uint64 // the last Place that read gave to a task

	tooLong    map[*fsm.Line]passedOver // see passOver
	passedOver int                      // tasks that it has read and passed over
}

// pendingLine has the pending tasks of a line.
type pendingLine struct {
	fsm.LineHead // refill raises its bounds
	queue        *queueTurns
	tasks        []fsm.PendingTask // read, but not yet returned by next
	last         uint64            // Place of the last task that was read
	count        int               // how many to read next
	more         bool              // there may be more tasks to read
	// passed has the tasks with a limit key that are being assigned already. When the line has no
	// other tasks left, read adds the next task of each of these keys.
	passed []fsm.PendingTask
}

func newPendingTasks(s fullState, nodes *assigner, f *inFlight, t *turns, tooLong map[*fsm.Line]passedOver) *pendingTasks {
	p := &pendingTasks{state: s, nodes: nodes, flight: f, turns: t, places: math.MaxUint64 / 2, tooLong: tooLong}
	t.begin()
	for queue, n := range nodes.pending {
		if n > 0 && nodes.hasRoom(queue, pace{ahead: maxAhead, brief: true, priority: math.MaxUint8}) {
			t.add(s, queue)
		}
	}
	t.rank()
	t.forget(nodes.pending)
	return p
}

// next returns the next task to assign: the next one of the highest priority or, if oldest is true,
// the oldest task that would not just wait for others. If no node has room for a task, next skips
// all tasks of its queue that have the same priority. ok is false if no task can be assigned.
func (p *pendingTasks) next(oldest bool) (r fsm.PendingTask, ok bool) {
	for {
		var user *waitingUser
		var best *pendingLine
		if oldest {
			user, best = p.oldestLine()
		}
		if best == nil {
			user, best = p.bestLine()
		}
		if best == nil {
			return fsm.PendingTask{}, false
		}
		r = best.tasks[0]
		if queue := best.queue; !p.nodes.hasRoom(r.Queue, p.nodes.paceOf(r.Type).withPriority(r.Priority)) {
			p.skip(func(s *pendingLine) bool { return s.queue == queue && s.Priority == r.Priority })
			p.turns.leave(queue)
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
		p.turns.take(user)
		return r, true
	}
}

// bestLine returns the line with the next task by rank, nil if there is none.
func (p *pendingTasks) bestLine() (*waitingUser, *pendingLine) {
	for waiting := &p.turns.waiting; len(*waiting) > 0; {
		first := &(*waiting)[0]
		u := first.user
		if first.rank.turn != u.turn { // others may be next now, which saves a read
			first.rank.turn = u.turn
			heap.Fix(waiting, 0)
			continue
		}
		p.refill(u)
		var best *pendingLine
		if *first, best = u.ranked(); best == nil {
			heap.Pop(waiting)
		} else if heap.Fix(waiting, 0); first.user == u {
			return u, best
		}
	}
	return nil, nil
}

// oldestLine returns the line with the oldest task that would not just wait for others, nil if there is none.
func (p *pendingTasks) oldestLine() (user *waitingUser, oldest *pendingLine) {
	waiting, order := p.turns.waiting, uint64(math.MaxUint64)
	if len(waiting) == 0 {
		return nil, nil
	}
	consider := func(w *rankedUser) {
		p.refill(w.user)
		for i := range w.user.lines {
			if s := &w.user.lines[i]; s.tasks[0].Order < order && !p.nodes.wouldWait(s.tasks[0]) {
				user, oldest, order = w.user, s, s.tasks[0].Order
			}
		}
		exact, _ := w.user.ranked()
		w.order = exact.order
	}
	likeliest := &waiting[0]
	for i := range waiting {
		if waiting[i].order < likeliest.order {
			likeliest = &waiting[i]
		}
	}
	consider(likeliest) // usually, this rules out all others
	for i := range waiting {
		if w := &waiting[i]; w.order < order && w != likeliest {
			consider(w)
		}
	}
	return user, oldest
}

// refill reads the next task of each line of a user, and removes the lines that have none.
func (p *pendingTasks) refill(u *waitingUser) {
	u.removeLines(func(s *pendingLine) bool {
		if len(s.tasks) == 0 {
			p.read(s)
		}
		if len(s.tasks) == 0 {
			return true
		}
		if s.MinPlace = s.tasks[0].Place; s.MinOrder > 0 {
			s.MinOrder = s.tasks[0].Order
		}
		return false
	})
}

func (p *pendingTasks) skip(lines func(*pendingLine) bool) {
	for _, w := range p.turns.waiting {
		w.user.removeLines(lines)
	}
	p.turns.rank()
}

// removeLines is slices.DeleteFunc with a function that may change the lines.
func (u *waitingUser) removeLines(remove func(*pendingLine) bool) {
	kept := 0
	for i := range u.lines {
		if remove(&u.lines[i]) {
			continue
		}
		if kept != i {
			u.lines[kept] = u.lines[i]
		}
		kept++
	}
	u.lines = u.lines[:kept]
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

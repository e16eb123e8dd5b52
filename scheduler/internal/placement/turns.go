package placement

import (
	"cmp"
	"container/heap"
	"math"
	"slices"
	"time"

	"pytasks/fsm"
)

// Users take turns: the next task to start belongs to the user who has waited longest since their
// last turn. Only users with a task that could start now count. So a thousand tasks of one user
// delay another user by one task. The tasks of one user start in the order in which they were
// queued.
//
// A turn counts only for the queues that have room at that time. Otherwise, a user who starts a
// small task every second would never get a GPU if others wait for it, too.

// turns remembers when users had their last turn in each queue. It is in the leader's memory: after
// an election, all users are equal.
type turns struct {
	last   uint64 // number of the last turn
	round  uint64 // counts the calls of beginTurns
	queues map[fsm.QueueKey]*queueTurns
	users  map[string]*waitingUser // those who are in any of the queues, by name
	served []*waitingUser          // those who had a turn in this round

	// Each round reuses the memory of these. With thousands of users, allocating it would cost more than
	// the tasks that a round assigns.
	heads   []fsm.LineHead
	waiting userHeap
}

// queueTurns has the turns in one queue.
type queueTurns struct {
	// users has the last turn of each user. Users who have no more tasks stay there until nobody waits in
	// the queue. Otherwise, a user who always has one task there would always be first.
	users map[string]*lastTurn
	// byLine caches users by the position of their lines in the queue, which rarely changes.
	byLine  []lineTurn
	hasRoom bool   // in this round
	last    uint64 // number of the last turn here
}

type lineTurn struct {
	line *fsm.Line
	last *lastTurn
}

// lastTurn is the last turn of a user in a queue.
type lastTurn struct {
	user   *waitingUser
	queue  *queueTurns
	number uint64 // 0 if there was none
}

// waitingUser is a user with tasks that could start now, or could in an earlier round.
type waitingUser struct {
	queueCount int    // how many queues remember the user
	round      uint64 // in which the other fields were set

	turn    uint64        // number of the last one; 0 for a new user, who is next
	hadTurn bool          // in this round
	queues  []*lastTurn   // in which the tasks wait
	lines   []pendingLine // those that may still have tasks to assign
}

func newTurns() turns {
	return turns{queues: map[fsm.QueueKey]*queueTurns{}, users: map[string]*waitingUser{}}
}

// add adds the lines of a queue to their users.
func (t *turns) add(s State, queue fsm.QueueKey) {
	q := t.queues[queue]
	if q == nil {
		q = &queueTurns{users: map[string]*lastTurn{}}
		t.queues[queue] = q
	}
	q.hasRoom = true
	t.heads = s.AppendLineHeads(t.heads[:0], queue)
	for i, head := range t.heads {
		if i == len(q.byLine) {
			q.byLine = append(q.byLine, lineTurn{})
		}
		if q.byLine[i].line != head.Line {
			q.byLine[i] = lineTurn{head.Line, t.lastTurnOf(head.Line.Owner, q)}
		}
		last := q.byLine[i].last
		u := last.user
		if u.round != t.round {
			u.round, u.turn, u.hadTurn, u.queues, u.lines = t.round, 0, false, u.queues[:0], u.lines[:0]
			t.waiting = append(t.waiting, rankedUser{user: u})
		}
		if n := len(u.queues); n == 0 || u.queues[n-1] != last {
			u.queues = append(u.queues, last)
		}
		if u.turn == 0 || last.number > 0 && last.number < u.turn {
			u.turn = last.number
		}
		u.lines = append(u.lines, pendingLine{LineHead: head, queue: q, count: firstRead, more: true})
	}
}

func (t *turns) lastTurnOf(name string, q *queueTurns) *lastTurn {
	if q.users[name] == nil {
		if t.users[name] == nil {
			t.users[name] = new(waitingUser)
		}
		t.users[name].queueCount++
		q.users[name] = &lastTurn{user: t.users[name], queue: q}
	}
	return q.users[name]
}

// take gives a user a turn.
func (t *turns) take(u *waitingUser) {
	if !u.hadTurn {
		t.served = append(t.served, u)
	}
	t.last++
	u.turn, u.hadTurn = t.last, true
}

// leave stops counting the turns of this round for a queue that has no more room.
func (t *turns) leave(q *queueTurns) {
	t.remember()
	q.hasRoom = false
}

// remember stores the turns of this round in the queues that still have room.
func (t *turns) remember() {
	for _, u := range t.served {
		for _, last := range u.queues {
			if last.queue.hasRoom {
				last.number, last.queue.last = u.turn, max(last.queue.last, u.turn)
			}
		}
	}
}

// forget removes the turns of queues that have no pending tasks. The last turn of all stays while others wait:
// the queue of a chain is empty after each step, so its user would always be new, and first.
func (t *turns) forget(pending map[fsm.QueueKey]int) {
	for key, q := range t.queues {
		if pending[key] > 0 || q.last == t.last && len(pending) > 0 {
			continue
		}
		delete(t.queues, key)
		for name, last := range q.users {
			if last.user.queueCount--; last.user.queueCount == 0 {
				delete(t.users, name)
			}
		}
	}
}

// rank decides whose task is next.
type rank struct {
	priority    uint8
	turn, place uint64
}

func (r rank) before(o rank) bool {
	switch {
	case r.priority != o.priority:
		return r.priority > o.priority
	case r.turn != o.turn:
		return r.turn < o.turn
	}
	return r.place < o.place
}

// rankedUser is a user with bounds for their next task. It may have a later rank and a higher Order, because
// the lines are read only when the bounds say that the user could be next.
type rankedUser struct {
	user  *waitingUser
	rank  rank
	order uint64
}

// ranked returns the bounds for a user who has lines, and the line with that rank.
func (u *waitingUser) ranked() (r rankedUser, best *pendingLine) {
	r = rankedUser{user: u, order: math.MaxUint64}
	for i := range u.lines {
		s := &u.lines[i]
		if of := (rank{s.Priority, u.turn, s.MinPlace}); best == nil || of.before(r.rank) {
			r.rank, best = of, s
		}
		r.order = min(r.order, s.MinOrder)
	}
	return r, best
}

// rank sorts the users of this round, and removes those without lines.
func (t *turns) rank() {
	left := t.waiting[:0]
	for _, w := range t.waiting {
		if r, best := w.user.ranked(); best != nil {
			left = append(left, r)
		}
	}
	t.waiting = left
	heap.Init(&t.waiting)
}

// userHeap implements heap.Interface. The user with the best rank is first.
type userHeap []rankedUser

func (h *userHeap) Len() int           { return len(*h) }
func (h *userHeap) Less(i, j int) bool { return (*h)[i].rank.before((*h)[j].rank) }
func (h *userHeap) Swap(i, j int)      { (*h)[i], (*h)[j] = (*h)[j], (*h)[i] }
func (h *userHeap) Push(x any)         { *h = append(*h, x.(rankedUser)) }

func (h *userHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last.user
}

// firstRead and maxRead are how many pending tasks of a line are read at a time. The first read is
// small, because nodes usually have room for only a few tasks of a line.
const (
	firstRead = 2
	maxRead   = 128
)

// pendingLine has the pending tasks of a line.
type pendingLine struct {
	fsm.LineHead // refill raises its bounds
	queue        *queueTurns
	tasks        []fsm.PendingTask // read, but not yet returned by next
	last         uint64            // Place of the last task that was read
	count        int               // how many to read next
	more         bool              // there may be more tasks to read
	retries      int               // how many next has passed over, because they wait for another node
	// passed has the tasks with a limit key that are being assigned already. When the line has no
	// other tasks left, read adds the next task of each of these keys.
	passed []fsm.PendingTask
}

// beginTurns begins the turns of one log entry, among the users of the queues with room.
func (r *Round) beginTurns() {
	t := &r.turns
	t.round++
	t.served, t.waiting = t.served[:0], t.waiting[:0]
	for queue, n := range r.pending {
		if n > 0 && r.hasRoom(queue, anyPace) {
			t.add(r.state, queue)
		}
	}
	t.rank()
	t.forget(r.pending)
}

// next returns the next task to assign: the next one of the highest priority or, if oldest is true,
// the oldest task that would not just wait for others. If no node has room for a task, next skips
// all tasks of its queue that have the same priority. The record is nil if no task can be assigned.
func (r *Round) next(oldest bool) (task fsm.PendingTask, record *fsm.Task) {
	for {
		var user *waitingUser
		var best *pendingLine
		if oldest {
			user, best = r.oldestLine()
		}
		if best == nil {
			user, best = r.bestLine()
		}
		if best == nil {
			return fsm.PendingTask{}, nil
		}
		task = best.tasks[0]
		p := r.paceOf(task.Type).withPriority(task.Priority)
		maxTimeoutMs := r.maxTimeoutMs(task, p)
		if queue := best.queue; maxTimeoutMs < 0 && !r.hasRoom(task.Queue, p) {
			r.skip(func(s *pendingLine) bool { return s.queue == queue && s.Priority == task.Priority })
			r.turns.leave(queue)
			continue
		}
		if maxTimeoutMs < 0 { // the nodes with room serve other users
			user.removeLines(func(s *pendingLine) bool { return s.Line == task.Line })
			continue
		}
		if maxTimeoutMs < math.MaxInt64 {
			if !r.overtake(best) {
				r.passOver(best, maxTimeoutMs)
			}
			continue
		}
		best.tasks = best.tasks[1:]
		if r.cfg.IsHeld(task) {
			if r.held++; r.held <= maxPassedOver { // a later task with its limit key may start
				best.passed = append(best.passed, task)
			}
			continue
		}
		record, _ = r.state.TaskByKey(task.Key) // Apply reports a damaged record
		if record.GetStatus() != fsm.Status_PENDING || record.IsOver(r.entry.NowMs) {
			if task.LimitKey != "" {
				best.passed = append(best.passed, task)
			}
			continue // it changed in the meantime, or a Tick ends it
		}
		if !r.hasCandidate(task, record) {
			// Tasks behind a retry may use the node that it avoids.
			if best.retries++; !hasFailed(record) || best.retries >= maxPassedOver {
				user.removeLines(func(s *pendingLine) bool { return s.Line == task.Line })
			}
			continue
		}
		if task.Limited {
			full, ok := r.takeSlots(r.state.LimitsOf(task.Key))
			if !ok && full.taskType != "" {
				r.skip(func(s *pendingLine) bool { return fsm.CoversType(full.taskType, s.Type) })
			}
			if !ok {
				continue // the next tasks with this limit key would not start either
			}
		}
		if task.LimitKey != "" {
			best.passed = append(best.passed, task)
		}
		r.turns.take(user)
		return task, record
	}
}

// bestLine returns the line with the next task by rank, nil if there is none.
func (r *Round) bestLine() (*waitingUser, *pendingLine) {
	for waiting := &r.turns.waiting; len(*waiting) > 0; {
		first := &(*waiting)[0]
		u := first.user
		if first.rank.turn != u.turn { // others may be next now, which saves a read
			first.rank.turn = u.turn
			heap.Fix(waiting, 0)
			continue
		}
		r.refill(u)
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
func (r *Round) oldestLine() (user *waitingUser, oldest *pendingLine) {
	waiting, order := r.turns.waiting, uint64(math.MaxUint64)
	if len(waiting) == 0 {
		return nil, nil
	}
	consider := func(w *rankedUser) {
		r.refill(w.user)
		for i := range w.user.lines {
			if s := &w.user.lines[i]; s.tasks[0].Order < order && !r.wouldWait(s.tasks[0]) {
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
func (r *Round) refill(u *waitingUser) {
	u.removeLines(func(s *pendingLine) bool {
		if len(s.tasks) == 0 {
			r.read(s)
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

func (r *Round) skip(lines func(*pendingLine) bool) {
	for _, w := range r.turns.waiting {
		w.user.removeLines(lines)
	}
	r.turns.rank()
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
func (r *Round) read(s *pendingLine) {
	if s.more {
		s.more = false
		r.state.VisitPending(s.Line, s.last, func(task fsm.PendingTask) bool {
			s.last = task.Place
			if r.isAssigning(task.Key) {
				if task.LimitKey != "" {
					s.passed = append(s.passed, task)
				}
				return true
			}
			s.tasks = append(s.tasks, task)
			s.more = len(s.tasks) == s.count
			return !s.more
		})
		s.count = min(4*s.count, maxRead)
	}
	if len(s.tasks) > 0 {
		return
	}
	for _, task := range s.passed {
		next, ok := r.state.NextOfKey(task)
		for ok && r.isAssigning(next.Key) {
			next, ok = r.state.NextOfKey(next)
		}
		if ok {
			r.places++
			next.Place = r.places
			s.tasks = append(s.tasks, next)
		}
	}
	s.passed = nil
}

const (
	// maxPassedOver is how many tasks the leader passes over while it builds one entry.
	maxPassedOver = 256
	// The leader looks at the tasks that it has passed over again after rescanAfter, plus rescanPerTask for
	// each. A requeued task may have taken its old place among them.
	rescanAfter, rescanPerTask = 2 * time.Second, time.Millisecond
)

// passedOver describes the tasks at the start of a line that were too long for all nodes with room.
type passedOver struct {
	last       uint64    // Place of the last one; its Order in Placer.tooLongAfter
	shortestMs int64     // of their timeouts
	until      time.Time // when to forget this
}

// passOver removes the next task of a line, whose timeout is more than the nodes with room can honour. It also removes
// those that are known to be too long as well.
func (r *Round) passOver(s *pendingLine, maxTimeoutMs int64) {
	task := s.tasks[0]
	known, ok := r.tooLong[s.Line]
	if ok = ok && known.shortestMs > maxTimeoutMs; ok && task.Place <= known.last {
		s.tasks = slices.DeleteFunc(s.tasks, func(task fsm.PendingTask) bool { return task.Place <= known.last })
		s.last = max(s.last, known.last)
		return
	}
	s.tasks = s.tasks[1:]
	if task.Place > s.last { // it follows another task with its limit key, and has no place in the line yet
		return
	}
	timeout := r.timeoutOf(task)
	if !ok {
		known = passedOver{shortestMs: timeout, until: r.now.Add(rescanAfter)}
	}
	r.tooLong[s.Line] = passedOver{task.Place, min(known.shortestMs, timeout), known.until.Add(rescanPerTask)}
	if r.passedOver++; r.passedOver >= maxPassedOver {
		s.tasks, s.passed, s.more = nil, nil, false
	}
}

// overtake replaces the next task of a line if it is too long for every node, busy or not. Its place goes to the first
// task with its limit key that is not, because the line does not show that one. It returns false if nothing has changed.
func (r *Round) overtake(s *pendingLine) bool {
	first := s.tasks[0]
	fits := func(task fsm.PendingTask) bool { return len(r.ableFor(task.Queue, task.Owner, r.timeoutOf(task))) > 0 }
	if first.LimitKey == "" || fits(first) {
		return false
	}
	last, known := first, cmp.Or(r.tooLongAfter[first.Key], passedOver{last: first.Order, until: r.now.Add(rescanAfter)})
	for last.Order = known.last; r.passedOver < maxPassedOver; r.passedOver++ {
		next, ok := r.state.NextOfKey(last)
		switch {
		case !ok:
			return false
		case r.isAssigning(next.Key):
			s.tasks, s.passed = s.tasks[1:], append(s.passed, next)
			return true
		case fits(next):
			s.tasks[0], s.tasks[0].Place = next, first.Place
			return true
		}
		last, known.last, known.until = next, next.Order, known.until.Add(rescanPerTask)
		r.tooLongAfter[first.Key] = known
	}
	s.tasks, s.passed, s.more = nil, nil, false
	return true
}

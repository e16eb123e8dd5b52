package scheduler

import (
	"container/heap"
	"math"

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
	round  uint64 // counts the calls of begin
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
	hasRoom bool // in this round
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

func newTurns() *turns {
	return &turns{queues: map[fsm.QueueKey]*queueTurns{}, users: map[string]*waitingUser{}}
}

// begin begins a round: the turns of one log entry. Call add for each queue with room, and then rank.
func (t *turns) begin() {
	t.round++
	t.served, t.waiting = t.served[:0], t.waiting[:0]
}

// add adds the lines of a queue to their users.
func (t *turns) add(s fullState, queue fsm.QueueKey) {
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
				last.number = u.turn
			}
		}
	}
}

// forget removes the turns of queues that have no pending tasks.
func (t *turns) forget(pending map[fsm.QueueKey]int) {
	for key, q := range t.queues {
		if pending[key] > 0 {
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

package executor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
	"pytasks/taskpacks/machine"
)

const (
	// memoryPerWait is how much memory the node must have for each attempt that waits for other tasks,
	// in bytes. A process that has imported a few large modules uses about that much.
	memoryPerWait = 64 << 20
	// However little memory a node has, minWaits attempts may wait for other tasks, or minWaitsPerCPU for
	// each CPU if that is more: the attempts on all CPUs may start to wait at the same time.
	minWaits, minWaitsPerCPU = 64, 2
	// lendAfterRequest is how long a submitted program lends its CPUs after a request. The next one usually comes sooner,
	// and one that only polls must leave the leader time to start a call.
	lendAfterRequest = time.Second
)

// room tracks the free resources of a node, and the attempts that wait for other tasks. The executor's mu
// guards it.
type room struct {
	free     fsm.Amounts    // CPU is below 0 while a group has taken back CPUs that others still use
	taken    fsm.Amounts    // the part of free that new attempts leave to other people
	cards    []*card        // its GPUs
	running  int            // attempts that have a reservation, except those that wait for other tasks
	waits    int            // attempts that wait for other tasks
	held     int            // reservations
	lent     int            // reservations whose attempts all wait for other tasks
	maxLent  int            // limit for lent
	resuming []*reservation // those that need their CPUs back, in order

	groups  map[groupKey][]*reservation // those that attempts may share
	numbers []bool                      // which values of reservation.number are in use, from 1
	warm    map[warmKey]warmth
	workers []bool // which values of attempt.worker are in use, from 1
	changed bool   // the leader does not know the latest Lending, Groups, Taken or Cards yet

	hasLevel func(uint32) bool // see Executor.hasLevel
}

// reservation has the resources that one attempt holds on its node, or several attempts of a group.
type reservation struct {
	group  groupKey // has the amounts, even if the attempt belongs to no group
	gpus   []string // names of its GPUs
	cards  []*card  // the same GPUs
	use    cardUse  // of each
	share  int64    // see taskpacks.Call.GPUShare; in thousandths
	pack   string   // its fsm.PackKey, once room.warm counts it
	number uint64   // see taskpacks.Call.Reservation

	attempts int           // that hold it
	waits    int           // those of them that wait for other tasks
	lent     bool          // all of them wait, so others may use its CPUs
	resumed  chan struct{} // closed when it gets its CPUs back; nil unless it is in room.resuming
	lastEnd  time.Time     // when the last of their timeouts ends
}

func newRoom(capacity fsm.Amounts, gpus []string) room {
	var cards []*card
	for _, name := range gpus {
		cards = append(cards, &card{Card: machine.Card{Name: name}})
	}
	return room{
		free: capacity, cards: cards, groups: map[groupKey][]*reservation{}, warm: map[warmKey]warmth{},
		maxLent: int(max(minWaits, minWaitsPerCPU*capacity.CPU/1000, min(capacity.Memory, fsm.MaxMemory)/memoryPerWait)),
	}
}

// take gives an attempt what it needs. It returns false if there is too little, or if other attempts
// need their CPUs back.
func (r *room) take(a *attempt) bool {
	if len(r.resuming) > 0 {
		return false
	}
	group := a.group
	s := r.joinable(group)
	if s == nil {
		if !group.needs.FitsIn(r.free.Minus(r.taken)) {
			return false
		}
		if s = (&reservation{group: group}); !r.takeCards(s, a.task) {
			return false
		}
		r.held++
		r.free = r.free.Minus(group.needs)
		r.changed = r.changed || s.cards != nil && r.reportsCards()
		if s.isShared() {
			r.addToGroup(s)
		}
	}
	a.held, a.worker = s, takeNumber(&r.workers)
	s.attempts++
	r.running++
	r.updateLending(s)
	return true
}

// takeNumber returns the lowest number, from 1, that is not in use, and marks it as used.
func takeNumber(inUse *[]bool) int {
	i := slices.Index(*inUse, false)
	if i < 0 {
		i, *inUse = len(*inUse), append(*inUse, false)
	}
	(*inUse)[i] = true
	return i + 1
}

// giveBack ends an attempt's part in its reservation. The last attempt frees it.
func (r *room) giveBack(a *attempt) {
	s := a.held
	if a.waits > 0 {
		r.countWaiting(s, -1)
	}
	a.held, a.waits, r.workers[a.worker-1] = nil, 0, false
	s.attempts--
	r.running--
	if r.updateLending(s); s.attempts > 0 {
		return
	}
	r.held--
	if s.pack != "" {
		r.countWarm(s, -1)
	}
	back := s.group.needs
	if s.resumed != nil {
		r.stopResuming(s)
		back.CPU = 0
	}
	r.giveBackCards(s)
	r.free = r.free.Plus(back)
	if s.isShared() {
		r.removeFromGroup(s)
	}
}

// lend records that a thread of an attempt's code waits for other tasks. It returns false if too many
// processes wait already.
func (r *room) lend(a *attempt) (ok bool) {
	s := a.held
	switch {
	case s == nil: // the attempt has ended, but a part of its code still runs
		return true
	case a.waits > 0:
	case s.waits+1 == s.attempts && r.lent >= r.maxLent && !a.task.Program: // programs have a limit of their own
		return false
	default:
		r.countWaiting(s, 1)
		r.updateLending(s)
	}
	a.waits++
	return true
}

// resume undoes one call of lend. The channel is closed once the attempt has its CPUs back. It is nil if the
// attempt may continue at once.
func (r *room) resume(a *attempt) <-chan struct{} {
	if a.waits == 0 { // the attempt has ended
		return nil
	}
	if a.waits--; a.waits > 0 {
		return nil
	}
	r.countWaiting(a.held, -1)
	r.updateLending(a.held)
	return a.held.resumed
}

// countWaiting counts an attempt that starts (by is 1) or stops (-1) waiting for other tasks.
func (r *room) countWaiting(s *reservation, by int) {
	s.waits += by
	r.waits += by
	r.running -= by
}

// updateLending frees the CPUs of a reservation while all its attempts wait for other tasks, and takes them
// back afterwards. A group does not wait for them: its calls mostly wait anyway, and their timeouts would
// all end behind one long task.
func (r *room) updateLending(s *reservation) {
	lent := s.attempts > 0 && s.waits == s.attempts
	if lent == s.lent {
		return
	}
	s.lent, r.changed = lent, true
	switch {
	case lent && s.resumed != nil:
		r.lent++
		r.stopResuming(s)
	case lent:
		r.lent++
		r.free.CPU += s.group.needs.CPU
	case s.isShared():
		r.lent--
		r.free.CPU -= s.group.needs.CPU
	default:
		r.lent--
		s.resumed = make(chan struct{})
		r.resuming = append(r.resuming, s)
	}
}

// resumeAttempts gives attempts their CPUs back, in order, while enough are free.
func (r *room) resumeAttempts() {
	for len(r.resuming) > 0 && r.resuming[0].group.needs.CPU <= r.free.CPU {
		s := r.resuming[0]
		r.free.CPU -= s.group.needs.CPU
		r.stopResuming(s)
	}
}

func (r *room) stopResuming(s *reservation) {
	close(s.resumed)
	s.resumed = nil
	i := slices.Index(r.resuming, s)
	r.resuming = slices.Delete(r.resuming, i, i+1)
}

// wait lends the CPUs of an attempt to others while its code waits for other tasks. The code must call
// resume before it continues. resume returns once the attempt has its CPUs back, or when ctx ends.
func (e *Executor) wait(ctx context.Context, a *attempt) (resume func(), err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.room.lend(a) {
		return nil, &taskpacks.Error{Reason: taskpacks.ReasonMemory, Type: "TooManyWaiting", Message: fmt.Sprintf(
			"%d tasks on node %s wait for other tasks, and it has no memory for more: "+
				"call fewer tasks from tasks, or start more nodes", e.room.waits, e.cfg.Node)}
	}
	e.startAttempts()
	return sync.OnceFunc(func() {
		e.mu.Lock()
		resumed := e.room.resume(a)
		e.startAttempts()
		e.mu.Unlock()
		if resumed == nil {
			return
		}
		loops.Wait(ctx, resumed)
	}), nil
}

// LendCPUs is like taskpacks.Waiting, for a task that sends an API request to wait for another one. If too
// many tasks wait already, the task keeps its CPUs.
func (e *Executor) LendCPUs(ctx context.Context, t *fsm.Task) (resume func()) {
	e.mu.Lock()
	a := e.attempts[fsm.Key(t.Key)]
	e.mu.Unlock()
	if a != nil && a.task == t {
		if resume, err := e.wait(ctx, a); err == nil && t.Program {
			return func() { time.AfterFunc(lendAfterRequest, resume) }
		} else if err == nil {
			return resume
		}
	}
	return func() {}
}

// Lending returns the resources of the attempts that wait for other tasks, and the types of their tasks. The
// leader assigns more tasks to the CPUs. The attempts keep their memory and GPUs. Attempts that share their
// resources count once, and only while all of them wait.
func (e *Executor) Lending() (has fsm.Amounts, types []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.room.lent == 0 {
		return has, nil
	}
	counted := make(map[*reservation]bool, e.room.lent)
	for _, a := range e.attempts {
		if a.held == nil || !a.held.lent {
			continue
		}
		if !counted[a.held] {
			has, counted[a.held] = has.Plus(a.held.group.needs), true
		}
		if !slices.Contains(types, a.task.Type) {
			types = append(types, a.task.Type)
		}
	}
	return has, types
}

// SetTaken sets how many of the node's CPUs, and how many bytes of its memory, other people use. New attempts get only
// the rest. It does nothing below level 5: an older leader would assign the same tasks here again and again.
func (e *Executor) SetTaken(cpus int, memory int64) {
	taken := fsm.Amounts{CPU: 1000 * int64(cpus), Memory: memory}
	e.mu.Lock()
	defer e.mu.Unlock()
	if taken != e.room.taken && e.hasLevel(fsm.Level5) {
		e.room.taken, e.room.changed = taken, true
		e.startAttempts()
	}
}

// Taken returns what the node leaves to other people.
func (e *Executor) Taken() fsm.Amounts {
	e.mu.Lock()
	defer e.mu.Unlock()
	taken := e.room.taken
	for _, c := range e.room.cards {
		if e.room.skips(c) {
			taken.GPUs++
		}
	}
	return taken
}

// LendingChanged returns a channel that receives a value after the result of Lending, Groups, Taken or Cards has changed.
func (e *Executor) LendingChanged() <-chan struct{} { return e.lendingChanged }

// Usage returns how many attempts run, how many wait until there is room for them, and how many have
// started and wait for other tasks.
func (e *Executor) Usage() (running, queued, waiting int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.room.running, len(e.waiting), e.room.waits
}

// Busy is the first result of Usage, except that attempts that share their resources count once.
func (e *Executor) Busy() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.room.held - e.room.lent
}

// startAttempts starts the attempts for which there is room. Those that continue after they waited for
// other tasks come first. It also signals LendingChanged, and sends gathered results. mu is held.
func (e *Executor) startAttempts() { e.startOrKeep(false) }

// startOrKeep is startAttempts. With keep, it may return one attempt, which the caller must run.
func (e *Executor) startOrKeep(keep bool) (keptCtx context.Context, kept *attempt) {
	if !e.running || e.closed {
		return nil, nil
	}
	if e.leaving {
		e.requeueWaiting()
	}
	e.room.resumeAttempts()
	started := false
	for a := e.takeWaiting(); a != nil; a = e.takeWaiting() {
		e.lastStart, started = time.Now(), true
		a.taken = e.lastStart
		switch {
		case a.mustLoad():
			ctx := e.beginLoading(a)
			e.wg.Go(func() { e.loadAndRun(ctx, a) })
		case keep && kept == nil:
			keptCtx, kept = e.beginRunning(a), a
		default:
			ctx := e.beginRunning(a)
			e.wg.Go(func() { e.run(ctx, a) })
		}
	}
	e.prefetchInputs()
	if e.room.changed {
		e.room.changed = false
		loops.Notify(e.lendingChanged)
	}
	// The last attempts of a backlog have only just started. If they are short, they end within minGather.
	e.sendGathered(len(e.waiting) == 0 && (!started || e.gathered.wait > minGather))
	return keptCtx, kept
}

// takeWaiting removes the first attempt that may start from waiting, and gives it what it needs. It
// returns nil if there is no room for that one: later attempts do not overtake it. It also removes
// dropped attempts on the way. mu is held.
func (e *Executor) takeWaiting() *attempt {
	if !e.hasContact() {
		return nil // canStart would refuse them all
	}
	for i := 0; i < len(e.waiting); i++ {
		a := e.waiting[i]
		if !a.dropped && !e.canStart(a) {
			continue
		}
		if !a.dropped && !e.room.take(a) {
			return nil
		}
		if i == 0 {
			e.waiting[0] = nil
			e.waiting = e.waiting[1:]
		} else {
			e.waiting = slices.Delete(e.waiting, i, i+1)
		}
		if !a.dropped {
			return a
		}
		i--
	}
	return nil
}

// The attempts of a group share reservations; see fsm.Group. An attempt never moves to another
// reservation, because each stands for a process.

// groupKey is equal for attempts that may share a reservation.
type groupKey struct {
	fsm.Group
	needs fsm.Amounts
}

// groupOf returns the group of a task. A task that has moved to another release shares a process only with as
// many others as that release allows. code is nil if this node does not have it.
func groupOf(t *fsm.Task, code *taskpacks.Func) groupKey {
	key := groupKey{t.Resources.GroupFor(t.Type, t.Release), t.Resources.Needs()}
	if code != nil && (t.Latest || t.Step != nil) && code.Concurrency < key.Size {
		if key.Size = code.Concurrency; key.Size < 2 {
			key.Group = fsm.Group{}
		}
	}
	return key
}

// isShared reports whether the reservation belongs to a group.
func (s *reservation) isShared() bool { return s.group.Size > 0 }

// joinable returns the reservation that the next attempt of a group should join, or nil if all are
// full. That is the fullest one, so that the others end when the load falls. One that lends its CPUs
// comes last.
func (r *room) joinable(group groupKey) (best *reservation) {
	for _, s := range r.groups[group] {
		if slices.ContainsFunc(s.cards, r.skips) {
			continue
		}
		if s.attempts < group.Size && (best == nil || best.lent && !s.lent ||
			best.lent == s.lent && s.attempts > best.attempts) {
			best = s
		}
	}
	return best
}

// addToGroup lets other attempts join a new reservation, and gives it the lowest free number.
func (r *room) addToGroup(s *reservation) {
	s.number = uint64(takeNumber(&r.numbers))
	r.groups[s.group] = append(r.groups[s.group], s)
	r.changed = r.changed || len(r.groups[s.group]) > 1
}

func (r *room) removeFromGroup(s *reservation) {
	r.numbers[s.number-1] = false
	others := slices.DeleteFunc(r.groups[s.group], func(other *reservation) bool { return other == s })
	if len(others) == 0 {
		delete(r.groups, s.group)
		return
	}
	r.groups[s.group], r.changed = others, true
}

// Groups returns the groups that hold several reservations. The leader cannot derive that from the
// number of their attempts, because each reservation may be partly empty.
func (e *Executor) Groups() (groups []*fsm.HeldGroup) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for g, held := range e.room.groups {
		if len(held) < 2 {
			continue
		}
		groups = append(groups, &fsm.HeldGroup{Pack: g.Pack, Reservations: uint32(len(held)), Resources: &fsm.Resources{
			CpuMilli: uint32(g.needs.CPU), Memory: g.needs.Memory, Gpus: uint32(g.needs.GPUs), GpuShare: uint32(g.needs.GPUShare),
			Concurrency: uint32(g.Size), Group: g.Key,
		}})
	}
	return groups
}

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

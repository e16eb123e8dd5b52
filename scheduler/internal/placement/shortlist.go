package placement

import (
	"cmp"
	"container/list"
	"iter"
	"math"
	"slices"

	"pytasks/fsm"
)

// In a large cluster, a round reads only the workers that it needs, and a task goes to the best of a sample. The
// sample comes from the shortlist of the task's queue, which has all workers that may have room for it. So a task
// gets a node whenever one has room, and neither full nor unsuitable nodes cost anything.
//
// A rule that must compare all workers calls ableTo, which reads the rest. That is slower, but never wrong.

const (
	// manyWorkers is the number of nodes up to which every round reads all of them.
	manyWorkers = 64
	// sampleSize is how many workers of a shortlist a task chooses from.
	sampleSize = 8
	// The tasks of one entry stay with a worker until they need one in burstPart of its CPUs. Each node that gets any
	// costs messages, so a burst would otherwise cost more with each node that it can spread to.
	burstPart = 4
	// goldenRatio scatters consecutive numbers that are multiplied with it.
	goldenRatio = 0x9e3779b9
)

// anyPace has room wherever a task of any pace and priority has.
var anyPace = pace{ahead: maxAhead, brief: true, priority: math.MaxUint8}

// Roster gives a round the workers, without their load.
type Roster struct {
	Count    int
	List     func() []Worker
	Get      func(number uint32) (w Worker, ok bool)
	NumberOf func(id string) uint32 // 0 if the node is unknown or down
}

// useRoster makes an assigner without workers read them when it needs them, beginning with those that the
// requested commands concern.
func (a *assigner) useRoster(roster *Roster, ended []endedWork, requested iter.Seq[*fsm.Command]) {
	a.mu.Lock()
	touched := a.touched
	a.touched = map[uint32]bool{}
	a.mu.Unlock()
	a.roster, a.byNumber, a.hasTimeLimits, a.hasUserLimits = roster, map[uint32]*Worker{}, true, true
	for _, e := range ended {
		touched[e.node] = true
		a.worker(e.node)
	}
	for c := range requested {
		if put := c.GetFilePut(); put != nil {
			a.worker(roster.NumberOf(put.NodeId)) // for NoteUpload
		}
	}
	for _, l := range a.shortlists {
		for number := range touched {
			l.touched[number] = true
		}
	}
}

// Touch says that a node may have more room than before. Review finds what nobody has reported.
func (p *Placer) Touch(number uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.touched[number] = true
}

// worker returns the worker with a number, nil if there is none. From then on, it is in a.workers.
func (a *assigner) worker(number uint32) *Worker {
	if a.roster == nil {
		if i := slices.IndexFunc(a.workers, func(w *Worker) bool { return w.Number == number }); i >= 0 {
			return a.workers[i]
		}
		return nil
	}
	if w := a.byNumber[number]; w != nil {
		return w
	}
	w, ok := a.roster.Get(number)
	if !ok {
		return nil
	}
	a.include(&w)
	return &w
}

// include adds a worker of the roster to the round.
func (a *assigner) include(w *Worker) {
	a.readFlight(w)
	a.addLoad(w, a.state.NodeLoadByPriority(w.Number), true)
	a.countIdleModelsOf(w)
	w.lastPicked = a.lastPicked[w.Number]
	a.workers, a.byNumber[w.Number] = append(a.workers, w), w
}

// includeAll makes sure that a.workers is complete.
func (a *assigner) includeAll() {
	if a.roster == nil || a.hasAll {
		return
	}
	all := a.roster.List()
	for i := range all {
		if a.byNumber[all[i].Number] == nil {
			a.include(&all[i])
		}
	}
	a.hasAll = true
	a.findRivals()
}

// isSampled reports whether the tasks of a queue choose from a sample. Groups weigh their rivals on all workers.
func (a *assigner) isSampled(queue fsm.QueueKey) bool {
	return a.roster != nil && queue.Group.Size == 0
}

// shortlist has the workers that could run the tasks of a queue, and had room when a round last read them. It lives
// until the next Review.
type shortlist struct {
	tiers   [3]list.List // of numbers; see tierOf
	places  map[uint32]place
	touched map[uint32]bool // workers that may belong elsewhere now
}

type place struct {
	tier int
	*list.Element
}

// tierOf follows the large terms of the score, which a sample would miss: models and shares of a card attract
// tasks, and the CPUs beside GPUs come last.
func (w *Worker) tierOf(queue fsm.QueueKey) int {
	switch {
	case w.modelBonus(queue) > 0 || w.fillsCard(queue.Needs):
		return 0
	case queue.Needs.MilliGPUs() == 0 && w.Capacity.GPUs > 0:
		return 2
	}
	return 1
}

// shortlistOf returns the shortlist of a queue, with all changes before this round.
func (a *assigner) shortlistOf(queue fsm.QueueKey) *shortlist {
	l := a.shortlists[queue]
	if l == nil {
		l = &shortlist{places: map[uint32]place{}, touched: map[uint32]bool{}}
		a.shortlists[queue] = l
		a.includeAll()
		// Nodes that have joined together are often equally busy, so they must not make up a sample.
		shuffled := slices.Clone(a.workers)
		hash := func(w *Worker) uint32 { return (w.Number + uint32(a.picks)) * goldenRatio }
		slices.SortFunc(shuffled, func(v, w *Worker) int { return cmp.Compare(hash(v), hash(w)) })
		for _, w := range shuffled {
			a.file(l, queue, w.Number)
		}
	}
	if len(l.touched) > 0 {
		for number := range l.touched {
			a.file(l, queue, number)
		}
		l.touched = map[uint32]bool{}
	}
	return l
}

// file moves a worker to the end of its tier. If it has no room, file removes it, and returns nil.
func (a *assigner) file(l *shortlist, queue fsm.QueueKey, number uint32) *Worker {
	w := a.worker(number)
	old, isListed := l.places[number]
	hasRoom := w != nil && w.Alive && w.canRun(queue) && w.hasRoom(queue, anyPace)
	if isListed && hasRoom && old.tier == w.tierOf(queue) {
		l.tiers[old.tier].MoveToBack(old.Element)
		return w
	}
	if isListed {
		l.tiers[old.tier].Remove(old.Element)
		delete(l.places, number)
	}
	if !hasRoom {
		return nil
	}
	tier := w.tierOf(queue)
	l.places[number] = place{tier, l.tiers[tier].PushBack(number)}
	return w
}

// search returns up to most workers of a queue's shortlist that match, from the best tier that has any. The next
// search begins behind them.
func (a *assigner) search(queue fsm.QueueKey, most int, matches func(*Worker) bool) (found []*Worker) {
	l := a.shortlistOf(queue)
	for tier := 0; tier < len(l.tiers) && len(found) == 0; tier++ {
		for left := l.tiers[tier].Len(); left > 0 && len(found) < most; left-- {
			w := a.file(l, queue, l.tiers[tier].Front().Value.(uint32))
			if w != nil && w.tierOf(queue) <= tier && matches(w) {
				found = append(found, w)
			}
		}
	}
	return found
}

// anyAble reports whether a live worker that can run the tasks of a queue matches. Only workers with room may match.
func (a *assigner) anyAble(queue fsm.QueueKey, matches func(*Worker) bool) bool {
	if a.isSampled(queue) {
		return len(a.search(queue, 1, matches)) > 0
	}
	return slices.ContainsFunc(a.ableTo(queue), matches)
}

// sampleFor is ableFor, but in a large cluster it returns only some of the workers with room: a sample, the one
// that got the last task of the queue, and some that have the task's bytes.
func (a *assigner) sampleFor(queue fsm.QueueKey, p pace, want wishes) []*Worker {
	if !a.isSampled(queue) || want.upSinceMs != 0 {
		return a.ableFor(queue, want.owner, want.timeoutMs)
	}
	suits := func(w *Worker) bool { return w.takes(queue, p, want.owner, want.timeoutMs) }
	var sample []*Worker
	add := func(numbers ...uint32) {
		for _, number := range numbers {
			if w := a.worker(number); w != nil && w.Alive && w.canRun(queue) && suits(w) && !slices.Contains(sample, w) {
				sample = append(sample, w)
			}
		}
	}
	if add(a.lastWorker.get(queue)); len(sample) > 0 && want.isOpen {
		sample[0].lastPicked = 0 // it wins a tie, so that the task finds the process of the last one
	}
	if len(sample) > 0 && a.shortlistOf(queue).continuesBurst(sample[0], queue, want) && a.trustsAny(sample, want.risk) {
		return sample
	}
	for _, w := range a.search(queue, sampleSize, func(w *Worker) bool { return w.Number != want.avoid && suits(w) }) {
		add(w.Number)
	}
	add(want.avoid)
	add(want.holders()...)
	if len(sample) > 0 && !a.trustsAny(sample, want.risk) { // the task may have to wait for a full node
		return a.ableFor(queue, want.owner, want.timeoutMs)
	}
	return sample
}

// continuesBurst reports whether the worker that got the last task also gets the next, without a sample.
func (l *shortlist) continuesBurst(w *Worker, queue fsm.QueueKey, want wishes) bool {
	for better := range w.tierOf(queue) {
		if l.tiers[better].Len() > 0 {
			return false
		}
	}
	return w.given > 0 && w.given+queue.Needs.CPU <= w.Capacity.CPU/burstPart && queue.Needs.FitsIn(w.free()) &&
		w.Number != want.avoid && !want.hasValues()
}

// takes reports whether a worker has room for a user's task, and enough time.
func (w *Worker) takes(queue fsm.QueueKey, p pace, owner string, timeoutMs int64) bool {
	return w.serves(owner) && timeoutMs <= w.maxTimeoutMs() && w.hasRoom(queue, p)
}

// trustsAny reports whether nothing speaks against one of the workers.
func (a *assigner) trustsAny(workers []*Worker, r risk) bool {
	a.outcomes.mu.Lock()
	defer a.outcomes.mu.Unlock()
	h := a.outcomes.doubted[r.kind]
	return slices.ContainsFunc(workers, func(w *Worker) bool {
		return w.Number != r.failedOn && (h == nil || !h.on(w).isDoubted())
	})
}

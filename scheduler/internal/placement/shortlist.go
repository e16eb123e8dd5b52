package placement

import (
	"cmp"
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
	Count int
	List  func() []Worker
	Get   func(number uint32) (w Worker, ok bool)
}

// Touch says that a node may have more room than before. Review finds what nobody has reported.
func (p *Placer) Touch(number uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.touched.push(number)
}

// listTouched puts the nodes that may have more room into the first tier of all shortlists. Searches sort them out.
func (p *Placer) listTouched() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.touched.numbers) > 0 {
		number := p.touched.pop()
		for _, l := range p.shortlists {
			l[0].push(number)
		}
	}
}

// worker returns the worker with a number, nil if there is none. From then on, it is in a.workers.
func (a *assigner) worker(number uint32) *Worker {
	if w := a.byNumber[number]; w != nil || a.roster == nil {
		return w
	}
	w, ok := a.roster.Get(number)
	if !ok {
		return nil
	}
	a.addWorker(&w)
	return &w
}

// includeAll makes sure that a.workers is complete.
func (a *assigner) includeAll() {
	if a.roster != nil {
		a.addWorkers(a.roster.List())
		a.roster = nil
	}
}

// isSampled reports whether the tasks of a queue choose from a sample. Groups weigh their rivals on all workers.
func (a *assigner) isSampled(queue fsm.QueueKey) bool {
	return a.isLarge && queue.Group.Size == 0
}

// shortlist has the workers that may have room for the tasks of a queue, by tierOf. It lives until the next Review.
type shortlist [3]ring

// ring has numbers of nodes, each at most once, in the order of their turns. The zero value is empty.
type ring struct {
	numbers []uint32
	has     map[uint32]bool
}

func (r *ring) push(number uint32) {
	if r.has == nil {
		r.has = map[uint32]bool{}
	}
	if !r.has[number] {
		r.numbers, r.has[number] = append(r.numbers, number), true
	}
}

func (r *ring) pop() uint32 {
	number := r.numbers[0]
	r.numbers = r.numbers[1:]
	delete(r.has, number)
	return number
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

// shortlistOf returns the shortlist of a queue.
func (a *assigner) shortlistOf(queue fsm.QueueKey) *shortlist {
	l := a.shortlists[queue]
	if l == nil {
		l = new(shortlist)
		a.shortlists[queue] = l
		// Nodes that have joined together are often equally busy, so they must not make up a sample.
		hash := func(w *Worker) uint32 { return (w.Number + uint32(a.picks)) * goldenRatio }
		byHash := func(v, w *Worker) int { return cmp.Compare(hash(v), hash(w)) }
		for _, w := range slices.SortedFunc(slices.Values(a.ableTo(queue)), byHash) {
			l.offer(w, queue)
		}
	}
	return l
}

// offer adds a worker to the end of its tier if it has room, and reports whether it has.
func (l *shortlist) offer(w *Worker, queue fsm.QueueKey) bool {
	hasRoom := w.isAble(queue) && w.hasRoom(queue, anyPace)
	if hasRoom {
		l[w.tierOf(queue)].push(w.Number)
	}
	return hasRoom
}

// search returns up to most workers of a queue's shortlist that match, from the best tier that has any. It drops those
// without room, and moves the others to the end of their tiers, so the next search begins behind them.
func (a *assigner) search(queue fsm.QueueKey, most int, matches func(*Worker) bool) (found []*Worker) {
	l := a.shortlistOf(queue)
	for tier := 0; tier < len(l) && len(found) == 0; tier++ {
		for left := len(l[tier].numbers); left > 0 && len(found) < most; left-- {
			w := a.worker(l[tier].pop())
			if l.offer(w, queue) && w.tierOf(queue) <= tier && matches(w) {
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
	suits := func(w *Worker) bool { return w.allows(want.owner, want.timeoutMs) && w.hasRoom(queue, p) }
	var sample []*Worker
	add := func(numbers ...uint32) {
		for _, number := range numbers {
			if w := a.worker(number); w.isAble(queue) && suits(w) && !slices.Contains(sample, w) {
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
		if len(l[better].numbers) > 0 {
			return false
		}
	}
	return w.given > 0 && w.given+queue.Needs.CPU <= w.Capacity.CPU/burstPart && queue.Needs.FitsIn(w.free()) &&
		w.Number != want.avoid && !want.hasValues()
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

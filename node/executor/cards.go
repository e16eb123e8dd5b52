package executor

import (
	"cmp"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks/machine"
)

// wholeCard is one GPU in thousandths.
const wholeCard = 1000

// card is one GPU of the node. The executor's mu guards it.
type card struct {
	machine.Card           // the last sample
	held         []cardUse // by reservations
	// left has the reservations that have ended, oldest first, as far as they fit beside held. Their workers are
	// probably idle, and still have their models on the card.
	left     []cardUse
	lastLeft time.Time
}

// cardUse is the part of a card that a reservation has.
type cardUse struct {
	pack, taskType string
	size           int64 // in thousandths
}

func sizeOf(uses []cardUse) (size int64) {
	for _, u := range uses {
		size += u.size
	}
	return size
}

// isLocked reports whether the driver would refuse another process on the card.
func (c *card) isLocked() bool { return c.Exclusive && len(c.held) > 0 }

// idleFor returns the position in left of a worker that could run a task, or -1. fit is 2 if that worker has run the
// same task type, and 1 if it only has the pack.
func (c *card) idleFor(use cardUse) (i, fit int) {
	if i = slices.Index(c.left, use); i >= 0 {
		return i, 2
	}
	i = slices.IndexFunc(c.left, func(u cardUse) bool { return u.pack == use.pack && u.size == use.size })
	return i, min(i+1, 1)
}

// takeCards gives a new reservation its GPUs, and returns false if there are too few. It prefers a card with an idle
// worker for the task, then the fullest one, then one on which no idle worker must end, and then the least recently used.
func (r *room) takeCards(s *reservation, t *fsm.Task) bool {
	needs := s.group.needs
	if needs.MilliGPUs() == 0 {
		return true
	}
	use := cardUse{fsm.PackKey(t.Type, t.Release), t.Type, cmp.Or(needs.GPUShare, wholeCard)}
	able := slices.DeleteFunc(slices.Clone(r.cards), func(c *card) bool {
		return r.skips(c) || c.isLocked() || sizeOf(c.held)+use.size > wholeCard
	})
	if int64(len(able)) < max(1, needs.GPUs) {
		return false
	}
	excess := func(c *card) int64 { return max(0, sizeOf(c.held)+sizeOf(c.left)+use.size-wholeCard) }
	slices.SortStableFunc(able, func(a, b *card) int {
		_, aFit := a.idleFor(use)
		_, bFit := b.idleFor(use)
		order := cmp.Or(bFit-aFit, cmp.Compare(sizeOf(b.held), sizeOf(a.held)))
		if excess(a) > 0 && excess(b) > 0 {
			return cmp.Or(order, a.lastLeft.Compare(b.lastLeft))
		}
		return cmp.Or(order, cmp.Compare(excess(a), excess(b)), cmp.Compare(sizeOf(b.left), sizeOf(a.left)))
	})
	for _, c := range r.cards { // in this order, because an idle worker is reused only with the same list
		if !slices.Contains(able[:max(1, needs.GPUs)], c) {
			continue
		}
		if i, _ := c.idleFor(use); i >= 0 {
			c.left = slices.Delete(c.left, i, i+1)
		}
		for excess(c) > 0 {
			c.left = c.left[1:]
		}
		c.held, s.cards, s.gpus = append(c.held, use), append(s.cards, c), append(s.gpus, c.Name)
	}
	if s.use = use; !s.cards[0].Exclusive { // otherwise, all idle workers must leave the card
		s.share = needs.GPUShare
	}
	return true
}

func (r *room) giveBackCards(s *reservation) {
	for _, c := range s.cards {
		r.changed = r.changed || r.reportsCards()
		i := slices.Index(c.held, s.use)
		c.held, c.left, c.lastLeft = slices.Delete(c.held, i, i+1), append(c.left, s.use), time.Now()
	}
}

// skips reports whether new attempts leave a card to other people. That needs level 5: an older leader would assign
// the same tasks here again and again.
func (r *room) skips(c *card) bool { return c.Taken && r.hasLevel(fsm.Level5) }

// reportsCards reports whether the leader needs more than sums to know what fits.
func (r *room) reportsCards() bool {
	return len(r.cards) > 1 && (r.free.GPUShare != 0 || slices.ContainsFunc(r.cards, r.skips)) ||
		r.free.GPUShare != 0 && slices.ContainsFunc(r.cards, (*card).isLocked)
}

// Cards returns who uses each GPU, or nil if the leader can do without that.
func (e *Executor) Cards() (cards []*fsm.Card) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.room.reportsCards() {
		return nil
	}
	for _, c := range e.room.cards {
		card := &fsm.Card{Taken: e.room.skips(c) || c.isLocked()}
		for _, u := range c.held {
			card.Held = append(card.Held, uint32(u.size))
		}
		cards = append(cards, card)
	}
	return cards
}

// WhyTaken returns a text for each GPU that the node leaves to other people.
func (e *Executor) WhyTaken() (reasons []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, c := range e.room.cards {
		if e.room.skips(c) {
			reasons = append(reasons, "GPU "+c.Name+": "+c.Why)
		}
	}
	return reasons
}

// SetCards takes a sample of each GPU in Config.GPUs. Attempts that already run on a card of other people continue.
func (e *Executor) SetCards(samples []machine.Card) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i, c := range e.room.cards {
		e.room.changed = e.room.changed || c.Taken != samples[i].Taken
		for c.Card = samples[i]; len(c.left) > 0 && (c.Taken || sizeOf(c.left) > c.Own); {
			c.left = c.left[1:] // its process is gone
		}
	}
	for _, a := range e.attempts {
		if a.held != nil {
			a.gpus.add(a.held.cards)
		}
	}
	e.startAttempts()
}

// gpuSamples are the samples of the cards of an attempt.
type gpuSamples struct {
	count  int
	busy   float64 // their sum
	memory int64   // the highest
}

func (s *gpuSamples) add(cards []*card) {
	for _, c := range cards {
		s.count, s.busy, s.memory = s.count+1, s.busy+c.Busy, max(s.memory, c.Memory)
	}
}

// measureGPUs adds to the usage of an attempt that still has its reservation.
func (e *Executor) measureGPUs(a *attempt, u *fsm.Measured) *fsm.Measured {
	if a.group.needs.MilliGPUs() == 0 || !e.hasLevel(fsm.Level5) {
		return u
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if a.gpus.count == 0 { // it was shorter than the time between samples
		a.gpus.add(a.held.cards)
	}
	u.GpuUs = u.BusyUs() * a.group.needs.MilliGPUs() / wholeCard / int64(max(1, a.group.Size))
	u.GpuBusyUs, u.GpuMemory = int64(float64(u.GpuUs)*a.gpus.busy/float64(a.gpus.count)), a.gpus.memory
	return u
}

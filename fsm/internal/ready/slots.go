package ready

import (
	"fmt"
	"math"
	"strings"

	"github.com/google/btree"
)

// Limit says how many tasks may start. The zero value allows any number.
type Limit struct {
	Running uint32 // at once; 0 means any number
	Rate    Rate
	Paused  bool // only for task types
}

// Rate is a number of tasks in a period, in ms. The zero value allows any number.
type Rate struct {
	Tasks uint32
	PerMs int64
}

func (r Rate) none() bool { return r == Rate{} }

// slots counts the tasks under one limit: that of a task type or of a limit key. The limit itself
// is in the typeLimit, or in the tasks with the key.
type slots struct {
	id      string // see New and LoadRate
	running int
	pending int
	// nextUs is when the next task is due if all start evenly, in µs of the cluster's time; 0 if
	// that is past.
	nextUs int64
	key    *limitKey // the limit key of these slots; nil for a task type
	pace   Rate      // the rate of these slots if they are in key.paces; zero otherwise
}

// earlyUs is how much earlier than nextUs a task may start, in µs. Assigning a task takes a moment.
// Without this, each of these delays would also delay all later tasks.
const earlyUs = 20_000

// intervalUs returns the time between two starts, in µs. It is a little longer than PerMs divided
// by Tasks, so that no period has too many starts, even if its first task starts late and its last
// one early.
func (r Rate) intervalUs() int64 {
	tasks := int64(r.Tasks)
	return (r.PerMs*1000 + earlyUs + tasks - 1) / tasks
}

// nextAfter returns when a task is due if the one before it was due at us, both in µs. It returns 0
// for the zero Rate.
func (r Rate) nextAfter(us int64) int64 {
	if r.none() {
		return 0
	}
	return us + r.intervalUs()
}

// free returns how many more tasks may start now.
func (s *slots) free(l Limit, nowUs int64) int {
	free := math.MaxInt32
	if l.Running > 0 {
		free = max(0, int(l.Running)-s.running)
	}
	switch {
	case l.Paused:
		return 0
	case l.Rate.none():
		return free
	case s.opensUs() > nowUs:
		return 0
	}
	return int(min(int64(free), (nowUs-max(s.opensUs(), nowUs-earlyUs))/l.Rate.intervalUs()+1))
}

// opensUs returns the earliest time at which the rate lets another task start, in µs.
func (s *slots) opensUs() int64 { return s.nextUs - earlyUs }

func (s *slots) opensMs() int64 { return (s.opensUs() + 999) / 1000 }

// rates has the slots that have a rate, and whose next task is due in the future.
type rates struct {
	nowUs int64                 // the cluster's time
	all   *btree.BTreeG[*slots] // by nextUs
	// awaited has those whose rate holds back pending tasks.
	awaited *btree.BTreeG[*slots]
	maxKeys int // maxRateKeys, except in tests
}

// latestKey returns the slots of the limit key whose next task is due last.
func (r *rates) latestKey() (latest *slots) {
	r.all.Descend(func(s *slots) bool {
		if s.key != nil {
			latest = s
		}
		return latest == nil
	})
	return latest
}

// Prefixes of slots.id.
const (
	keyRate  = "key/"
	paceRate = "pace/"
	typeRate = "type/"
)

func nextBefore(a, b *slots) bool {
	if a.nextUs != b.nextUs {
		return a.nextUs < b.nextUs
	}
	return a.id < b.id
}

// set changes when the next task is due.
func (r *rates) set(s *slots, nextUs int64) {
	if s.nextUs > 0 {
		r.all.Delete(s)
		r.awaited.Delete(s)
	}
	s.nextUs = nextUs
	if s.key != nil {
		s.key.changed = true
	}
	if nextUs > 0 {
		r.all.ReplaceOrInsert(s)
		r.updateAwaited(s)
	}
	s.forgetIfUnused()
}

// updateAwaited must be called after s.pending has changed.
func (r *rates) updateAwaited(s *slots) {
	switch {
	case s.nextUs == 0:
	case s.pending > 0 && s.opensUs() > r.nowUs:
		r.awaited.ReplaceOrInsert(s)
	default:
		r.awaited.Delete(s)
	}
}

// maxRateKeys limits the limit keys for which the queue remembers a rate: see forgetRates. It must be the
// same on all nodes.
const maxRateKeys = 100_000

// forgetRates lets the next task of some limit keys start at once if the queue remembers too many rates. It
// chooses the keys that would have to wait longest. Otherwise, anybody could fill the memory of all
// nodes with keys that allow one task a year.
func (x *Queue) forgetRates() {
	for x.rates.all.Len() > x.rates.maxKeys+len(x.limits) {
		s := x.rates.latestKey()
		x.setNext(s, 0)
		x.update(s.key, nil)
	}
}

// setNext changes when the next task under a limit is due. 0 means now.
func (x *Queue) setNext(s *slots, nextUs int64) {
	x.rates.set(s, nextUs)
	x.saveRate(s.id, nextUs)
}

// Advance sets the cluster's time, and updates the limits whose rate has allowed another task to start since.
func (x *Queue) Advance(nowMs int64) {
	x.rates.nowUs = nowMs * 1000
	for { // tasks may start a little before nextUs, see earlyUs
		s, ok := x.rates.awaited.Min()
		if !ok || s.opensUs() > x.rates.nowUs {
			break
		}
		x.rates.awaited.Delete(s)
		if s.key != nil {
			x.update(s.key, nil)
		}
	}
	for { // after nextUs, there is nothing left to remember
		s, ok := x.rates.all.Min()
		if !ok || s.nextUs > x.rates.nowUs {
			return
		}
		x.setNext(s, 0)
		if s.key != nil {
			x.update(s.key, nil)
		}
	}
}

// NextStart returns when a rate lets a pending task start, in ms. ok is false if no rate holds one back.
func (x *Queue) NextStart() (ms int64, ok bool) {
	if s, ok := x.rates.awaited.Min(); ok {
		return s.opensMs(), true
	}
	return 0, false
}

// LoadRate restores what the queue has passed to saveRate. Call it after Advance and SetLimit, and before Add.
func (x *Queue) LoadRate(id string, nextUs int64) error {
	switch kind, name, _ := strings.Cut(id, "/"); kind + "/" {
	case typeRate:
		if limit := x.limits[name]; limit != nil {
			x.rates.set(&limit.slots, nextUs)
		}
	case keyRate:
		x.rates.set(&x.keyFor(name).slots, nextUs)
	case paceRate:
		var r Rate
		rate, key, _ := strings.Cut(name, "/")
		if _, err := fmt.Sscanf(rate, "%d:%d", &r.Tasks, &r.PerMs); err != nil {
			return err
		}
		x.rates.set(x.keyFor(key).paceFor(r), nextUs)
	}
	return nil
}

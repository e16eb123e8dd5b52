package fsm

import (
	"math"

	"github.com/google/btree"
)

// slots counts the tasks under one limit: that of a task type or of a limit key. The limit itself
// is in the type's record, or in the records of the tasks with the key.
type slots struct {
	id      string // key in bucketRates
	running int
	pending int
	// nextUs is when the next task is due if all start evenly, in µs of the cluster's time; 0 if
	// that is past.
	nextUs int64
	key    *limitKey // the limit key of these slots; nil for a task type
	pace   pace      // the rate of these slots if they are in key.paces; zero otherwise
}

// earlyUs is how much earlier than nextUs a task may start, in µs. Assigning a task takes a moment.
// Without this, each of these delays would also delay all later tasks.
const earlyUs = 20_000

// intervalUs returns the time between two starts, in µs. It is a little longer than PerMs divided
// by Tasks, so that no period has too many starts, even if its first task starts late and its last
// one early.
func (r *Rate) intervalUs() int64 {
	tasks := int64(r.Tasks)
	return (r.PerMs*1000 + earlyUs + tasks - 1) / tasks
}

// nextAfter returns when a task is due if the one before it was due at us, both in µs. It returns 0
// for a nil rate.
func (r *Rate) nextAfter(us int64) int64 {
	if r == nil {
		return 0
	}
	return us + r.intervalUs()
}

// free returns how many more tasks may start now. running and r are the limit: 0 and nil mean
// unlimited.
func (s *slots) free(running uint32, r *Rate, nowUs int64) int {
	free := math.MaxInt32
	if running > 0 {
		free = max(0, int(running)-s.running)
	}
	if r == nil {
		return free
	}
	if s.opensUs() > nowUs {
		return 0
	}
	return int(min(int64(free), (nowUs-max(s.opensUs(), nowUs-earlyUs))/r.intervalUs()+1))
}

// opensUs returns the earliest time at which the rate lets another task start, in µs.
func (s *slots) opensUs() int64 { return s.nextUs - earlyUs }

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

func newRates() rates {
	return rates{all: btree.NewG(32, nextBefore), awaited: btree.NewG(32, nextBefore), maxKeys: maxRateKeys}
}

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

// Package stats counts what the cluster did in the last hour, for GET /stats. Every node applies
// the whole log, so it has its own counts and can answer without a leader. The counts are only in
// memory: a node that starts or gets a snapshot counts the task records that it finds.
package stats

import (
	"cmp"
	"log/slog"
	"maps"
	"math"
	"math/bits"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
)

const (
	// recountPage is how many records a recount has in memory at once.
	recountPage = 1000
	// maxRecount limits the records that a recount reads, because the node applies nothing
	// meanwhile. It reads some 250,000 per second.
	maxRecount = 250_000
	// recountAge limits a recount to tasks that were created in this time. It is longer than an hour,
	// because a task that finished in the last hour may have been created before.
	recountAge = 3 * time.Hour
)

// State is the part of fsm.State that a Recorder reads.
type State interface {
	Now() int64
	ClockOffset() int64
	List(f fsm.Filter) (fsm.Page, error)
}

// Recorder counts the tasks in the log entries that a node applies. It implements httpapi.Stats.
type Recorder struct {
	state State
	now   func() time.Time
	log   *slog.Logger

	mu      sync.Mutex
	hour    *hour     // guarded by mu
	clock   int64     // guarded by mu; time of the last log entry in ms since 1970, by the members' clocks
	applied time.Time // guarded by mu; when this node applied that entry
}

// New returns a Recorder that has counted the tasks in state. The caller must pass all later changes to
// Observe. now is this node's clock, which measures the time since the last log entry.
func New(state State, now func() time.Time, log *slog.Logger) *Recorder {
	r := &Recorder{state: state, now: now, log: log.With("component", "stats")}
	r.recount()
	return r
}

// Observe counts the changes of a log entry.
func (r *Recorder) Observe(c fsm.Changes) {
	if c.Reset {
		r.recount()
		return
	}
	clock, applied := r.entryClock(), r.now()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clock, r.applied = clock, applied
	for _, t := range c.Tasks {
		if t.Old == nil {
			r.hour.addSubmitted(t.New)
		}
		if t.New.Status.Final() {
			r.hour.addFinished(t.New)
		}
	}
}

// entryClock returns the time of the last log entry, by the clock that the records use. Before the
// first entry, it returns this node's time.
func (r *Recorder) entryClock() int64 {
	now := r.state.Now()
	if now == 0 {
		return r.now().UnixMilli()
	}
	return now - r.state.ClockOffset()
}

// recount replaces the counts with new ones from the task records. It misses tasks that were deleted in
// the last hour, and those beyond maxRecount and recountAge.
func (r *Recorder) recount() {
	h, clock := new(hour), r.entryClock()
	if err := r.countRecords(h, clock); err != nil {
		r.log.Warn("statistics of the last hour are incomplete", "err", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hour, r.clock, r.applied = h, clock, r.now()
}

func (r *Recorder) countRecords(h *hour, clock int64) error {
	inHour := func(ms int64) bool { return ms > clock-time.Hour.Milliseconds() && ms <= clock }
	f := fsm.Filter{Limit: recountPage, SinceMs: clock - recountAge.Milliseconds()}
	for range maxRecount / recountPage {
		page, err := r.state.List(f)
		if err != nil {
			return err
		}
		for _, t := range page.Tasks {
			if inHour(t.CreatedMs) {
				h.addSubmitted(t)
			}
			if t.Status.Final() && inHour(t.FinishedMs) {
				h.addFinished(t)
			}
		}
		if page.Next == "" {
			return nil
		}
		f.Cursor = page.Next
	}
	return nil
}

// LastHour returns the counts of the last hour. step is the length of a point. It must be a
// multiple of 10s that divides an hour.
func (r *Recorder) LastHour(step time.Duration) httpapi.StatsView {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.clock + r.now().Sub(r.applied).Milliseconds()
	return r.hour.view(now, step.Milliseconds())
}

const (
	slotMs   = int64(10 * time.Second / time.Millisecond) // the shortest step of LastHour
	minuteMs = int64(time.Minute / time.Millisecond)
	hourMs   = int64(time.Hour / time.Millisecond)

	// maxTypes limits the task types that are counted separately in each minute. Each takes 1 KB. All
	// further types are counted together, as otherType.
	maxTypes  = 100
	otherType = "other"
	// maxShownTypes limits the task types in an answer.
	maxShownTypes = 50
)

// hour has the counts of the last hour in two ring buffers. A new slot or minute replaces the one
// from an hour before.
type hour struct {
	slots   [hourMs / slotMs]slot
	minutes [hourMs / minuteMs]minute
}

// slot has the counts of 10 seconds.
type slot struct {
	number int64 // time since 1970, in slots
	counts
}

// minute has the counts of one minute by task type.
type minute struct {
	number int64 // time since 1970, in minutes
	types  map[string]*counts
}

// counts counts the tasks of a period. All but submitted are about those that have finished in it.
type counts struct {
	submitted int // not counted by type
	byStatus  [fsm.Status_REVOKED + 1]int
	wait, run histogram
}

func (h *hour) slotAt(ms int64) *slot {
	number := ms / slotMs
	s := &h.slots[uint64(number)%uint64(len(h.slots))]
	if s.number != number {
		*s = slot{number: number}
	}
	return s
}

// typeAt returns the counts of a task type in the minute of a time.
func (h *hour) typeAt(ms int64, taskType string) *counts {
	number := ms / minuteMs
	m := &h.minutes[uint64(number)%uint64(len(h.minutes))]
	if m.number != number || m.types == nil {
		*m = minute{number: number, types: map[string]*counts{}}
	}
	f := m.types[taskType]
	if f == nil && len(m.types) >= maxTypes {
		taskType = otherType
		f = m.types[taskType]
	}
	if f == nil {
		f = new(counts)
		m.types[strings.Clone(taskType)] = f // without Clone, the key could keep a whole log entry in memory
	}
	return f
}

func (h *hour) addSubmitted(t *fsm.Task) { h.slotAt(t.CreatedMs).submitted++ }

func (h *hour) addFinished(t *fsm.Task) {
	h.slotAt(t.FinishedMs).add(t)
	h.typeAt(t.FinishedMs, t.Type).add(t)
}

// add counts a finished task. The histograms leave out tasks that were cancelled, tasks that never
// started because their pack was removed, and steps with parts, whose parts are counted as tasks.
func (f *counts) add(t *fsm.Task) {
	f.byStatus[t.Status]++
	due, start := max(t.CreatedMs, t.DueMs), max(t.AssignedMs, t.StartedMs)
	if t.Status != fsm.Status_REVOKED && t.Parts == nil && start >= due {
		f.wait.add(start - due)
		f.run.add(t.FinishedMs - start)
	}
}

func (f *counts) merge(other *counts) {
	f.submitted += other.submitted
	for status, n := range other.byStatus {
		f.byStatus[status] += n
	}
	f.wait.merge(&other.wait)
	f.run.merge(&other.run)
}

func (f *counts) finished() (n int) {
	for _, c := range f.byStatus {
		n += c
	}
	return n
}

func (f *counts) view() httpapi.StatsFinished {
	return httpapi.StatsFinished{
		Succeeded: f.byStatus[fsm.Status_SUCCESS], Failed: f.byStatus[fsm.Status_FAILURE],
		Revoked: f.byStatus[fsm.Status_REVOKED], Wait: f.wait.times(), Run: f.run.times(),
	}
}

func (f *counts) viewTotals() httpapi.StatsTotals {
	return httpapi.StatsTotals{Submitted: f.submitted, StatsFinished: f.view()}
}

// view returns the counts of the hour before now. Points begin at multiples of step, so that they
// stay the same from one answer to the next. Both are in ms.
func (h *hour) view(now, step int64) httpapi.StatsView {
	points := make([]counts, hourMs/step)
	first := now/step - int64(len(points)) + 1
	var total counts
	for i := range h.slots {
		s := &h.slots[i]
		if s.number <= (now-hourMs)/slotMs || s.number > now/slotMs {
			continue
		}
		total.merge(&s.counts)
		if p := s.number*slotMs/step - first; p >= 0 { // the total includes slots from before the first point
			points[p].merge(&s.counts)
		}
	}
	v := httpapi.StatsView{Step: int(step / 1000), Total: total.viewTotals(), Types: h.viewTypes(now)}
	for i := range points {
		at := time.UnixMilli((first + int64(i)) * step).UTC()
		v.Points = append(v.Points, httpapi.StatsPoint{At: at, StatsTotals: points[i].viewTotals()})
	}
	return v
}

func (h *hour) viewTypes(now int64) []httpapi.StatsType {
	types := map[string]*counts{}
	for _, m := range h.minutes {
		if m.number <= (now-hourMs)/minuteMs || m.number > now/minuteMs {
			continue
		}
		for name, f := range m.types {
			if types[name] == nil {
				types[name] = new(counts)
			}
			types[name].merge(f)
		}
	}
	names := slices.SortedFunc(maps.Keys(types), func(a, b string) int {
		return cmp.Or(cmp.Compare(types[b].finished(), types[a].finished()), cmp.Compare(a, b))
	})
	views := []httpapi.StatsType{}
	for _, name := range names[:min(len(names), maxShownTypes)] {
		views = append(views, httpapi.StatsType{Type: name, StatsFinished: types[name].view()})
	}
	return views
}

// histogram counts durations. There are four buckets between one power of two and the next, in ms, so a
// duration that is read from the histogram is off by at most an eighth. The last bucket has all
// durations above 21 days.
type histogram [120]uint32

// bucketOf returns the bucket for a time in ms.
func bucketOf(ms int64) int {
	if ms < 4 {
		return int(max(0, ms))
	}
	shift := bits.Len64(uint64(ms)) - 3 // leaves three bits, of which the first is always 1
	return min(4*shift+int(ms>>shift), len(histogram{})-1)
}

// middleOf returns the time in the middle of a bucket, in ms.
func middleOf(bucket int) float64 {
	if bucket < 4 {
		return float64(bucket)
	}
	shift := bucket/4 - 1
	first, size := (4+bucket%4)<<shift, 1<<shift
	return float64(first) + float64(size-1)/2
}

func (h *histogram) add(ms int64) { h[bucketOf(ms)]++ }

func (h *histogram) merge(other *histogram) {
	for i, n := range other {
		h[i] += n
	}
}

// times returns the median and the 95th percentile, or nil if h is empty.
func (h *histogram) times() *httpapi.StatsTimes {
	total := uint64(0)
	for _, n := range h {
		total += uint64(n)
	}
	if total == 0 {
		return nil
	}
	return &httpapi.StatsTimes{Median: h.quantile(0.5, total), P95: h.quantile(0.95, total)}
}

// quantile returns the duration, in seconds, that this share of all durations does not exceed.
func (h *histogram) quantile(share float64, total uint64) float64 {
	rank, seen := uint64(math.Ceil(share*float64(total))), uint64(0)
	for i, n := range h {
		if seen += uint64(n); seen >= rank {
			return middleOf(i) / 1000
		}
	}
	return 0 // not reached, because rank is at most total
}

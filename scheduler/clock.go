package scheduler

import (
	"slices"
	"sync"
	"time"

	"pytasks/fsm"
)

const (
	// maxSampleAge is how long a node's report of its clock is used.
	maxSampleAge = 10 * time.Second
	// maxDrift is the largest difference from the clocks that counts as drift. If it is larger, the
	// clocks were set.
	maxDrift = time.Minute
	// minStepInterval is the shortest time between two ClockSteps.
	minStepInterval = time.Second
	// The median of more than manySamples clocks is used for keepMedian, because every log entry needs it.
	manySamples, keepMedian = 32, 250 * time.Millisecond
)

// clock is the time that the leader writes into log entries. It is the median of the clocks that
// the members report in their heartbeats, so it is right as long as most of them are. The cluster's
// time never goes back. If it is a little ahead, it runs at half speed until the members have
// caught up. If most clocks are set forward or back by a lot, it continues with the monotonic
// clock, so that timers are not affected, and the log records the difference: see stepped and
// fsm.ClockStep.
type clock struct {
	wall          func() time.Time // this node's clock
	start         time.Time        // when this clock was made; all durations here are since then
	state         State
	slept         func() time.Duration // how long this machine has been suspended since it was started
	heardFromMost func() bool          // see workers.heardFromMost; nil means yes

	mu           sync.Mutex
	samples      map[uint32]sample // by node; guarded by mu
	last         int64             // the last result of now, in ms; guarded by mu
	at           time.Duration     // when last was returned; guarded by mu
	wasDown      bool              // the cluster may have been down until now, so last may be too early; guarded by mu
	suspendedFor time.Duration     // the last result of slept; guarded by mu
	lastStep     time.Duration     // when stepped last returned true; guarded by mu
	middle       sample            // the last median; guarded by mu
}

// sample is a node's clock minus the monotonic clock.
type sample struct {
	ahead int64 // ms
	at    time.Duration
}

// appliedTime is the cluster's time in a log entry, and when this process applied the entry.
type appliedTime struct {
	now int64 // ms
	at  time.Time
}

// newClock returns the clock of a new leader. It continues from now, the cluster's time in ms,
// whatever the clocks show. now is 0 if this process does not know the time, because it has just
// started. Then another node may know it; see continueFrom. If none does, the whole cluster was
// down. Only the members' clocks show for how long, so the time moves forward to them once most
// have reported.
func newClock(wall func() time.Time, state State, now int64) *clock {
	return &clock{
		wall: wall, start: time.Now(), state: state, slept: cachedSuspended(), suspendedFor: Suspended(),
		samples: map[uint32]sample{}, last: max(now, state.Now()), wasDown: now == 0,
	}
}

// cachedSuspended returns a function like Suspended, for one goroutine at a time. It asks the kernel only if a
// second has passed by the wall clock, which counts a suspension.
func cachedSuspended() func() time.Duration {
	var (
		slept time.Duration
		asked int64
	)
	return func() time.Duration {
		if second := time.Now().Unix(); second != asked {
			slept, asked = Suspended(), second
		}
		return slept
	}
}

// continueFrom takes over the cluster's time, in ms, from a node that was up before this leader was
// elected.
func (c *clock) continueFrom(now int64) {
	at := time.Since(c.start)
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.wasDown {
		return
	}
	c.wasDown = false
	if now > c.last {
		c.last, c.at = now, at
	}
}

// addSample records the clock that a node reported. It ignores the few milliseconds that the report
// took.
func (c *clock) addSample(node uint32, ms int64) {
	at := time.Since(c.start)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.samples[node] = sample{ms - at.Milliseconds(), at}
}

// now returns the cluster's time in ms since 1970. It never goes back.
func (c *clock) now() int64 {
	at := time.Since(c.start)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.advance(at)
}

// advance returns the time at a duration since start. mu is held.
func (c *clock) advance(at time.Duration) int64 {
	// The monotonic clock stops while the machine is suspended. Count that time, too.
	if slept := c.slept(); slept-c.suspendedFor > time.Second {
		c.at -= slept - c.suspendedFor
		c.suspendedFor = slept
		clear(c.samples)
		c.middle = sample{}
	}
	passed := (at - c.at).Milliseconds()
	target := c.median(at) + c.state.ClockOffset()
	off := target - c.last - passed
	// After the whole cluster was down, a new leader moves the time forward to the members' clocks,
	// once. It first waits until most of them have reported: its own clock may be wrong, and
	// finished tasks would expire early.
	mostReported := !c.wasDown || c.heardFromMost == nil || c.heardFromMost()
	wasSet := off < -maxDrift.Milliseconds() || off > maxDrift.Milliseconds() && !(c.wasDown && mostReported)
	c.wasDown = c.wasDown && !mostReported
	if wasSet && c.state.Level() >= fsm.Level2 {
		c.last, c.at = c.last+passed, c.at+time.Duration(passed)*time.Millisecond
	} else if ms := max(target, c.last+passed/2); ms > c.last {
		c.last, c.at = ms, at
	}
	return c.last
}

// stepped returns the cluster's time minus the members' clocks, in ms. ok is true if the clocks
// were set and the log does not contain that yet.
func (c *clock) stepped() (ahead int64, ok bool) {
	at := time.Since(c.start)
	c.mu.Lock()
	defer c.mu.Unlock()
	ahead = c.advance(at) - c.median(at)
	off := ahead - c.state.ClockOffset()
	if max(off, -off) <= maxDrift.Milliseconds() || c.state.Level() < fsm.Level2 ||
		c.lastStep > 0 && at-c.lastStep < minStepInterval {
		return 0, false
	}
	c.lastStep = at
	return ahead, true
}

// median returns the median of the reported clocks, the lower one of two. If no node has reported,
// it returns this node's clock. mu is held.
func (c *clock) median(at time.Duration) int64 {
	if len(c.samples) > manySamples && c.middle.at > 0 && at-c.middle.at < keepMedian {
		return at.Milliseconds() + c.middle.ahead
	}
	clocks := make([]int64, 0, 8) // minus the monotonic clock
	for node, s := range c.samples {
		if at-s.at > maxSampleAge {
			delete(c.samples, node)
			continue
		}
		clocks = append(clocks, s.ahead)
	}
	if len(clocks) == 0 {
		return c.wall().UnixMilli()
	}
	slices.Sort(clocks)
	if len(clocks) > manySamples {
		c.middle = sample{clocks[(len(clocks)-1)/2], at}
	}
	return at.Milliseconds() + clocks[(len(clocks)-1)/2]
}

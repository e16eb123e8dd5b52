package placement

import (
	"testing"
	"time"

	"pytasks/fsm"
)

var now = time.Unix(1000, 0)

func (t *taskDurations) record(taskType string, d time.Duration) {
	var r runs
	r.add(d)
	t.recordRuns(taskType, r, now)
}

func TestPaceAhead(t *testing.T) {
	for name, c := range map[string]struct {
		runs []time.Duration
		want int
	}{
		"not known":            {nil, 0},
		"long":                 {[]time.Duration{time.Second}, 0},
		"just short":           {[]time.Duration{MaxShortTask}, 7},
		"short":                {[]time.Duration{time.Millisecond}, 150},
		"very short":           {[]time.Duration{time.Microsecond}, maxAhead},
		"no time at all":       {[]time.Duration{0}, maxAhead},
		"one long among short": {[]time.Duration{time.Millisecond, time.Millisecond, time.Second}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			var p taskDurations
			for _, d := range c.runs {
				p.record("p.f", d)
			}
			if got := p.pace("p.f", now).ahead; got != c.want {
				t.Errorf("got %d ahead, want %d", got, c.want)
			}
			if got := p.pace("p.other", now).ahead; got != 0 {
				t.Errorf("another type: got %d ahead, want 0", got)
			}
		})
	}
}

// TestDurationsForget checks that a type counts as short again after enough short runs.
func TestDurationsForget(t *testing.T) {
	var p taskDurations
	p.record("p.f", time.Second)
	for range 100 {
		p.record("p.f", time.Millisecond)
	}
	if got := p.pace("p.f", now).ahead; got < 90 {
		t.Errorf("got %d ahead after 100 runs of 1 ms, want about 150", got)
	}
}

func TestPaceSlow(t *testing.T) {
	var p taskDurations
	p.record("p.short", time.Millisecond)
	p.record("p.long", time.Second)
	one := fsm.Amounts{CPU: 1000}
	load := fsm.Load{{Type: "p.short", Needs: one}: 100, {Type: "p.long", Needs: one.Times(2)}: 2, {Type: "p.new", Needs: one}: 3}
	placer := New(Config{State: loadedState{load: load}})
	placer.durations.byType, placer.reservations.byNode = p.byType, map[uint32]fsm.QueueKey{1: plain}
	w := placer.newAssigner([]Worker{{Number: 1}}, now).workers[0]
	if got, want := w.Slow, one.Times(7); got != want {
		t.Errorf("got %v, want %v: the long and the unknown ones", got, want)
	}
	if got, want := w.Lasting, one.Times(3); got != want {
		t.Errorf("got %v, want %v: the unknown ones", got, want)
	}
	for taskType, want := range map[string]bool{"p.short": true, "p.long": true, "p.new": false} {
		if got := p.pace(taskType, now).brief; got != want {
			t.Errorf("%s is brief: %v, want %v", taskType, got, want)
		}
	}
}

// loadedState has some tasks on node 1, and a pending one.
type loadedState struct {
	State
	load fsm.Load
}

func (s loadedState) LoadByPriority() map[uint32]fsm.Load { return map[uint32]fsm.Load{1: s.load} }
func (loadedState) PendingCounts() map[fsm.QueueKey]int   { return map[fsm.QueueKey]int{plain: 1} }
func (loadedState) TypeLimits() []fsm.LimitUse            { return nil }

package scheduler

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

const milli = time.Millisecond

// leadFar returns the leader of a cluster at level 4. Its nodes have one CPU each, and these round trips.
func leadFar(t *testing.T, trips ...time.Duration) (*desk, *term) {
	d, _ := lead(t, Config{})
	for i := range trips {
		d.apply(nodeUp(i+1, 1))
	}
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level4}}})
	term := d.term()
	for i, trip := range trips {
		d.beatAfter(uint32(i+1), trip)
	}
	return d, term
}

// beatAfter sends a heartbeat that reports a round trip.
func (d *desk) beatAfter(node uint32, trip time.Duration) {
	d.t.Helper()
	h := &fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: node, Boot: 1}, RoundTripUs: uint32(trip.Microseconds())}
	if err := d.Heartbeat(h); err != nil {
		d.t.Fatal(err)
	}
}

// queueMany queues tasks of the type p.f.
func (d *desk) queueMany(count int) (keys []fsm.Key) {
	for range count {
		keys = append(keys, d.queue(d.task("p.f"))...)
	}
	return keys
}

func (d *desk) wantRunning(node uint32, want int) {
	d.t.Helper()
	if got := d.state.Running(node); got != want {
		d.t.Errorf("node %d got %d tasks, want %d", node, got, want)
	}
}

func TestAheadFollowsRoundTrip(t *testing.T) {
	for name, c := range map[string]struct {
		trip, takes time.Duration
		wantAhead   int
	}{
		"near":                    {milli, 30 * milli, 0},
		"a node that cannot tell": {0, 30 * milli, 0},
		"far":                     {50 * milli, 30 * milli, 4},
		"longer than the trip":    {50 * milli, 150 * milli, 1},
		"the trip hardly counts":  {10 * milli, 60 * milli, 0},
		"it would be given back":  {100 * milli, 300 * milli, 0},
		"short anywhere":          {50 * milli, 10 * milli, 20},
		"an absurd trip":          {time.Hour, 100 * milli, 10},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d, term := leadFar(t, c.trip)
			d.teach(term, "p.f", c.takes)
			d.queueMany(30)
			term.commit()
			d.wantRunning(1, 1+c.wantAhead)
		})
	}
}

func TestSlowCommitsCountAsDistance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadFar(t, 0)
		d.cluster.propose = func(context.Context) error { time.Sleep(50 * milli); return nil }
		d.teach(term, "p.f", 30*milli)
		keys := d.queueMany(30)
		term.commit()
		term.commit()
		d.wantRunning(1, 5)
		if e := term.commit(asked(finish(keys[0], 1, 30*milli))); len(e.Assignments) != 1 {
			t.Errorf("the entry with a result assigned %v, want one task in its place", e.places())
		}
	})
}

func TestOneSlowHeartbeatIsNoDistance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadFar(t, milli)
		d.teach(term, "p.f", 30*milli)
		d.queueMany(30)
		for range 7 {
			d.beatAfter(1, 50*milli)
		}
		term.commit()
		d.wantRunning(1, 1)
		d.beatAfter(1, 50*milli)
		term.commit()
		d.wantRunning(1, 5)
	})
}

func TestFarNodeDoesNotEndMapAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for tasks, wantFar := range map[int]int{5: 1, 8: 2, 30: 5} {
			d, term := leadFar(t, 50*milli, milli, milli, milli)
			d.teach(term, "p.f", 30*milli)
			d.queueMany(tasks)
			term.commit()
			d.wantRunning(1, wantFar)
			d.wantRunning(2, 1)
		}
	})
}

func TestFarBacklogLeavesRoomForOtherQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadFar(t, 50*milli)
		d.teach(term, "p.f", 100*milli)
		keys := d.queueMany(3)
		term.commit()
		long := d.queue(d.task("q.long"))
		d.queueMany(10)
		for _, k := range keys {
			term.commit(asked(finish(k, 1, 100*milli)))
			term.commit()
		}
		d.is(fsm.Status_STARTED, long...)
	})
}

func TestUrgentTasksOvertakeOnFarNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, later := range []time.Duration{30 * milli, 10 * time.Second} {
			d, term := leadFar(t, 50*milli)
			d.teach(term, "p.f", 30*milli)
			d.queueMany(10)
			term.commit()
			d.teach(term, "p.f", later)
			urgent := d.queue(d.task("p.urgent", prio(9)))
			term.commit()
			d.is(fsm.Status_STARTED, urgent...)
		}
	})
}

func TestNoMoreAheadBelowLevel4(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		d.beatAfter(1, 50*milli)
		d.teach(term, "p.f", 30*milli)
		d.queueMany(5)
		term.commit()
		d.wantRunning(1, 1)
	})
}

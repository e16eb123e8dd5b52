package scheduler

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
)

// timeState is a State that has only a time.
type timeState struct {
	State
	now   int64
	level uint32
}

func (s timeState) Now() int64         { return s.now }
func (s timeState) ClockOffset() int64 { return 0 }
func (s timeState) Level() uint32      { return s.level }

// TestClockSuspended checks that the cluster's time includes the time for which a machine was
// suspended. If the clocks jump by as much without that, they were set.
func TestClockSuspended(t *testing.T) {
	const night = 8 * time.Hour
	for _, slept := range []time.Duration{0, night} {
		synctest.Test(t, func(t *testing.T) {
			skew, start, asleep := time.Duration(0), time.Now(), time.Duration(0)
			clock := func() time.Time { return time.Now().Add(skew) }
			c := newClock(clock, timeState{now: start.UnixMilli(), level: fsm.Level2}, 0)
			c.slept = func() time.Duration { return asleep }
			c.suspendedFor = 0
			c.addSample(1, clock().UnixMilli())
			c.now()
			time.Sleep(time.Second)
			skew, asleep = night, slept
			if slept == 0 { // then the other nodes report the same jump
				c.addSample(1, clock().UnixMilli())
			}
			if got, want := time.UnixMilli(c.now()).Sub(start), time.Second+slept; got != want {
				t.Errorf("suspended for %s: %s have passed, want %s", slept, got, want)
			}
			if ahead, set := c.stepped(); set != (slept == 0) {
				t.Errorf("suspended for %s: the clocks were set is %v, by %d ms", slept, set, ahead)
			}
		})
	}
}

// TestClocksSet sets all clocks a day forward or back for ten minutes, with and without a change of
// leader in that time, or at the moment they are set. The new leader may have just been started, and the
// other nodes may be slow to report. Delays must last as long as they should, and nothing may be purged
// early. Times that users see follow the clocks.
func TestClocksSet(t *testing.T) {
	short := []string{"ahead, two leaders", "behind, restarted leader, slow reports"}
	for name, by := range map[string]time.Duration{"ahead": 24 * time.Hour, "behind": -24 * time.Hour} {
		for _, leaders := range []string{"one leader", "two leaders", "two leaders at once", "restarted leader", "restarted leader, slow reports"} {
			if testing.Short() && !slices.Contains(short, name+", "+leaders) {
				continue
			}
			t.Run(name+", "+leaders, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { testClocksSet(t, by, leaders) }) })
		}
	}
}

func testClocksSet(t *testing.T, by time.Duration, leaders string) {
	var skew atomic.Int64
	clock := func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
	var restarted, silent atomic.Bool
	d := newDesk(t, Config{Now: clock, KeepFinished: 2 * time.Hour,
		Registered: func() bool { return !restarted.Load() }}, 4, 4, 4)
	defer d.close()
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() {
		for ctx.Err() == nil {
			for _, n := range d.state.Nodes() {
				if silent.Load() {
					break
				}
				_ = d.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: n.Number, Boot: n.Boot},
					ClockMs: clock().UnixMilli(), TimeMs: time.Now().UnixMilli()})
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
	lead := func(term uint64) (end func()) {
		ctx, cancel := context.WithCancel(ctx)
		ended := make(chan struct{})
		go func() { _ = d.Lead(ctx, term); close(ended) }()
		return func() { cancel(); <-ended }
	}
	do := func(cmds ...*fsm.Command) {
		t.Helper()
		if _, err := d.Do(t.Context(), cmds); err != nil {
			t.Fatal(err)
		}
	}
	// waits submits a task with a delay and one with an eta. Later it checks that both started
	// after the given wait.
	waits := func(what string, wait time.Duration) {
		t.Helper()
		eta := func(n *fsm.NewTask) { n.EtaMs = clock().Add(wait).UnixMilli() }
		tasks, start := []*fsm.NewTask{d.task("p.f", delayed(wait)), d.task("p.f", eta)}, time.Now()
		do(submit(tasks...))
		for _, k := range keysOf(tasks...) {
			wg.Go(func() {
				time.Sleep(time.Until(start.Add(wait - time.Second/2)))
				early := d.record(k).Status
				time.Sleep(time.Second)
				if late := d.record(k).Status; early != fsm.Status_SCHEDULED || late == fsm.Status_SCHEDULED {
					t.Errorf("%s: task %d is %v before its time, and %v after it", what, k[15], early, late)
				}
			})
		}
	}
	shows := func(what string) {
		t.Helper()
		n := d.task("p.f")
		do(submit(n))
		got := time.UnixMilli(d.record(fsm.Key(n.Key)).CreatedMs)
		if off := got.Sub(clock()).Abs(); off > time.Second {
			t.Errorf("%s: a record is %s off the clocks", what, off)
		}
	}

	end := lead(1)
	time.Sleep(1500 * time.Millisecond) // until the leader has heard from the nodes
	done := d.task("p.f")
	do(submit(done))
	do(finish(fsm.Key(done.Key), 1, time.Second))
	d.is(fsm.Status_SUCCESS, fsm.Key(done.Key))
	waits("before", time.Hour)
	fresh := strings.HasPrefix(leaders, "restarted leader")
	atOnce := leaders == "two leaders at once" || fresh
	if atOnce {
		end()
		time.Sleep(5 * time.Minute) // without an entry, as in an idle cluster
		restarted.Store(fresh)
	}
	skew.Store(int64(by))
	if atOnce {
		silent.Store(strings.HasSuffix(leaders, "slow reports"))
		end = lead(2)
		time.Sleep(2 * clockReportWait)
		silent.Store(false)
	}
	time.Sleep(2 * time.Second)
	waits("at once", 4*time.Second)
	if leaders == "two leaders" {
		end()
		end = lead(2)
		time.Sleep(time.Second)
	}
	shows("while they are wrong")
	waits("while they are wrong", 20*time.Minute)
	time.Sleep(10 * time.Minute)
	skew.Store(0)
	time.Sleep(2 * time.Second)
	shows("after they were right again")
	waits("after they were right again", time.Hour)
	time.Sleep(100 * time.Minute)
	d.record(fsm.Key(done.Key)) // it is kept for two hours
	time.Sleep(15 * time.Minute)
	if task, err := d.state.TaskByKey(fsm.Key(done.Key)); task != nil || err != nil {
		t.Errorf("the first task is kept for more than two hours: %v, %v", task, err)
	}
	end()
}

// TestClockOutvotesWrongOnes checks that a leader with a wrong clock uses the clocks of the others.
func TestClockOutvotesWrongOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now().UnixMilli()
		wrong := func() time.Time { return time.Now().Add(time.Hour) }
		c := newClock(wrong, timeState{}, 0)
		c.addSample(1, wrong().UnixMilli())
		c.addSample(2, start)
		c.addSample(3, start-5)
		time.Sleep(3 * time.Second)
		if got, want := c.now(), start+3000; got != want {
			t.Errorf("got %d ms after the right time, want 0", got-want)
		}
		time.Sleep(2 * maxSampleAge)
		if got, want := c.now(), wrong().UnixMilli(); got != want {
			t.Errorf("with nobody left to ask: got %d ms off its own clock, want 0", got-want)
		}
	})
}

// TestClockWaitsForMost checks that after a restart of all nodes, a new leader with a wrong clock
// waits until the others have reported theirs. It then follows them, even if the cluster was down
// for hours.
func TestClockWaitsForMost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now().UnixMilli()
		down := (3 * time.Hour).Milliseconds()
		wrong := func() time.Time { return time.Now().Add(4 * time.Hour) }
		most := false
		c := newClock(wrong, timeState{now: start, level: fsm.Level2}, 0)
		c.heardFromMost = func() bool { return most }
		time.Sleep(time.Second)
		if got := c.now() - start; got != 1000 {
			t.Errorf("alone, the time went on by %d ms in a second", got)
		}
		most = true
		for node := range uint32(3) {
			c.addSample(node, start+1000+down)
		}
		if got, want := c.now()-start, 1000+down; got != want {
			t.Errorf("after the others were heard %d ms have passed, want %d", got, want)
		}
	})
}

// TestTimeIgnoresOldEntries checks that a node keeps counting the cluster's time when it applies an entry
// that is far behind, and follows one that is ahead.
func TestTimeIgnoresOldEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start, ahead := time.Now(), time.Duration(0)
		d := newDesk(t, Config{Now: func() time.Time { return start.Add(ahead) }, Registered: func() bool { return true }}, 1)
		defer d.close()
		time.Sleep(5 * time.Minute)
		for _, want := range []time.Duration{5 * time.Minute, time.Hour} {
			d.apply(nodeUp(1, 1))
			if got := time.UnixMilli(d.Time()).Sub(start); got != want {
				t.Errorf("after an entry from %s: got %s, want %s", ahead, got, want)
			}
			ahead = time.Hour
		}
	})
}

// TestLeaderAloneAfterRestart restarts all nodes. The new leader's clock is a day ahead, and it must not
// follow it before the others have registered and reported theirs.
func TestLeaderAloneAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		d := newDesk(t, Config{}, 1, 1, 1)
		defer d.close()
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
		d.cfg.Now = func() time.Time { return time.Now().Add(24 * time.Hour) }
		lead := newTerm(d.Scheduler, 2)
		d.Scheduler.term.Store(lead)
		for _, n := range d.state.Nodes() {
			boot := &fsm.NodeBoot{Node: n.Number, Boot: n.Boot}
			d.apply(&fsm.Command{Kind: &fsm.Command_NodeDown{NodeDown: &fsm.NodeDown{NodeBoot: boot}}})
		}
		if got := time.UnixMilli(lead.clock.now()).Sub(start); got != 0 {
			t.Errorf("while all nodes are down, the time went on by %s", got)
		}
	})
}

// TestClockAheadGoesOn checks that the time runs at half speed while it is ahead of all clocks.
func TestClockAheadGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now().UnixMilli()
		const ahead = 10_000
		c := newClock(time.Now, timeState{now: start + ahead}, 0)
		for i := range int64(40) {
			want := max(start+ahead+i*500, start+i*1000)
			if got := c.now(); got != want {
				t.Errorf("after %d s: got %d ms, want %d", i, got-start, want-start)
			}
			time.Sleep(time.Second)
		}
	})
}

// TestClockNeverGoesBack checks that the time does not go back, even if it is read more than once
// in a millisecond.
func TestClockNeverGoesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		skew := time.Duration(0)
		c := newClock(func() time.Time { return time.Now().Add(skew) }, timeState{}, 0)
		first := c.now()
		skew = -time.Minute
		last := first
		for range 4000 {
			now := c.now()
			if now < last {
				t.Fatalf("%d ms follow %d ms", now, last)
			}
			last = now
			time.Sleep(500 * time.Microsecond)
		}
		if got := last - first; got < 990 || got > 1000 {
			t.Errorf("2 s later the clock has gone on by %d ms, want 1000", got)
		}
	})
}

// TestLeaderHearsClocksFirst checks that a new leader builds no entry before most nodes have
// reported their clocks, but waits no longer than clockReportWait.
func TestLeaderHearsClocksFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, silent := range []bool{false, true} {
			r := newDesk(t, Config{}, 1, 1, 1)
			r.cfg.Now = func() time.Time { return time.Now().Add(time.Hour) }
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan struct{})
			go func() { _ = r.Lead(ctx, 1); close(ended) }()
			synctest.Wait()
			start := time.Now()
			keys := make(chan []*fsm.Outcome, 1)
			go func() {
				outs, err := r.Do(t.Context(), []*fsm.Command{submit(r.task("p.f"))})
				if err != nil {
					t.Errorf("Do: %v", err)
				}
				keys <- outs
			}()
			synctest.Wait()
			if n := len(r.cluster.commands()); n > 0 {
				t.Errorf("%d commands before any clock was heard", n)
			}
			(&queueCollector{r.Scheduler}).Collect(make(chan prometheus.Metric, 100)) // must not read the clock yet
			want := start.Add(time.Hour + clockReportWait)
			if !silent {
				for _, n := range r.state.Nodes() {
					h := &fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: n.Number, Boot: n.Boot}, ClockMs: time.Now().UnixMilli()}
					if err := r.Heartbeat(h); err != nil {
						t.Error(err)
					}
				}
				want = start
			}
			<-keys
			if got := r.cluster.entries[0].NowMs; got != want.UnixMilli() {
				t.Errorf("silent %v: the first entry is %d ms off", silent, got-want.UnixMilli())
			}
			cancel()
			<-ended
			r.close()
		}
	})
}

// TestMedianOfManyClocks: a large cluster sorts its clocks only now and then, and still follows them.
func TestMedianOfManyClocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClock(time.Now, timeState{now: time.Now().UnixMilli(), level: fsm.Level2}, 0)
		for _, ahead := range []time.Duration{time.Second, 5 * time.Second} {
			time.Sleep(keepMedian)
			for node := range uint32(2*manySamples + 1) {
				c.addSample(node, time.Now().Add(ahead).UnixMilli()+int64(node)-manySamples)
			}
			for range 2 {
				if got, want := c.now(), time.Now().Add(ahead).UnixMilli(); got != want {
					t.Errorf("the clocks are %s ahead: got the time %d, want %d", ahead, got, want)
				}
				time.Sleep(keepMedian / 2)
			}
		}
	})
}

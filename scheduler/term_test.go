package scheduler

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
)

// reign is a leader that runs with fake time.
type reign struct {
	*desk
	depose context.CancelFunc
	ended  chan struct{}
}

// serve runs f with a leader. The nodes send heartbeats until f stops them.
func serve(t *testing.T, cfg Config, slots []uint32, story func(t *testing.T, r *reign)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &reign{desk: newDesk(t, cfg, slots...)}
		defer r.close()
		r.lead()
		defer func() { r.end() }()
		story(t, r)
	})
}

// lead starts a term.
func (r *reign) lead() {
	ctx, cancel := context.WithCancel(r.t.Context())
	r.depose, r.ended = cancel, make(chan struct{})
	ended := r.ended
	go func() {
		_ = r.Lead(ctx, 1)
		close(ended)
	}()
	synctest.Wait()
	for _, n := range r.state.Nodes() {
		if !n.Down {
			r.beat(n.Number)
		}
	}
	synctest.Wait()
}

// end ends the term and waits until the leader has stopped.
func (r *reign) end() {
	r.depose()
	<-r.ended
}

// do sends commands to the leader, which must accept them.
func (r *reign) do(cmds ...*fsm.Command) []*fsm.Outcome {
	r.t.Helper()
	outs, err := r.Do(r.t.Context(), cmds)
	if err != nil {
		r.t.Fatalf("Do: %v", err)
	}
	synctest.Wait()
	return outs
}

// beatFor sends heartbeats of nodes for some time.
func (r *reign) beatFor(d time.Duration, nodes ...uint32) {
	for range d / time.Second {
		for _, n := range nodes {
			r.beat(n)
		}
		time.Sleep(time.Second)
	}
	synctest.Wait()
}

func TestTermRunsTheQueue(t *testing.T) {
	serve(t, Config{}, []uint32{1, 1}, func(t *testing.T, r *reign) {
		first, second, third := r.task("p.f"), r.task("p.f"), r.task("p.f")
		outs := r.do(submit(first), submit(second, third))
		if len(outs) != 2 || len(outs[0].Ids) != 1 || len(outs[1].Ids) != 2 || outs[0].Status != fsm.Status_STARTED {
			t.Errorf("got %v, want the ids of 1 and 2 tasks", outs)
		}
		r.is(fsm.Status_PENDING, keysOf(third)...)
		r.do(finish(fsm.Key(second.Key), 1, time.Second))
		r.is(fsm.Status_SUCCESS, keysOf(second)...)
		r.is(fsm.Status_STARTED, keysOf(first, third)...) // the free slot is used at once
		if stale := r.do(finish(fsm.Key(second.Key), 1, time.Second))[0].Code; stale != fsm.Code_STALE {
			t.Errorf("a second outcome: got %v, want STALE", stale)
		}
	})
}

// TestTermFollower checks that a follower accepts no commands.
func TestTermFollower(t *testing.T) {
	d := newDesk(t, Config{}, 1)
	defer d.close()
	if _, err := d.Do(t.Context(), []*fsm.Command{submit(d.task("p.f"))}); !errors.Is(err, fsm.ErrNoLeader) {
		t.Errorf("Do: got %v, want %v", err, fsm.ErrNoLeader)
	}
	if err := d.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}}); !errors.Is(err, fsm.ErrNoLeader) {
		t.Errorf("Heartbeat: got %v, want %v", err, fsm.ErrNoLeader)
	}
	if got := d.Workers(); got != nil {
		t.Errorf("Workers: got %v, want none", got)
	}
	d.Suspect("id1")
}

// TestTermEndAnswersEveryone checks that all calls are answered when the term ends: those in flight
// with their outcomes, the others with ErrNoLeader.
func TestTermEndAnswersEveryone(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		stuck := make(chan error)
		r.cluster.propose = func(ctx context.Context) error {
			select {
			case err := <-stuck:
				return err
			case <-ctx.Done():
				return fsm.ErrUnknown
			}
		}
		const callers = 3 * fewInFlight
		var mu sync.Mutex
		got := map[error]int{}
		var wg sync.WaitGroup
		for range callers {
			wg.Go(func() {
				mu.Lock()
				cmd := submit(r.task("p.f"))
				mu.Unlock()
				_, err := r.Do(t.Context(), []*fsm.Command{cmd})
				mu.Lock()
				defer mu.Unlock()
				got[err]++
			})
			synctest.Wait() // one entry for each, as far as entriesInFlight allows
		}
		r.end()
		wg.Wait()
		if got[fsm.ErrUnknown] != fewInFlight || got[fsm.ErrNoLeader] != callers-fewInFlight {
			t.Errorf("got %v, want %d unknown, as they were in flight, and the rest without leader", got, fewInFlight)
		}
		r.lead()
		r.cluster.propose = nil
		r.do(submit(r.task("p.f")))
	})
}

// TestTermMayPropose checks that small entries wait while a few are in flight. Large ones are
// proposed as well, up to entriesInFlight.
func TestTermMayPropose(t *testing.T) {
	for name, tt := range map[string]struct{ tasks, want int }{
		"small": {1, fewInFlight},
		"large": {largeEntry, entriesInFlight},
	} {
		t.Run(name, func(t *testing.T) {
			serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
				gate := make(chan struct{})
				inFlight := 0
				var mu sync.Mutex
				r.cluster.propose = func(context.Context) error {
					mu.Lock()
					inFlight++
					mu.Unlock()
					<-gate
					return nil
				}
				var wg sync.WaitGroup
				for range 2 * entriesInFlight {
					var tasks []*fsm.NewTask
					for range tt.tasks {
						tasks = append(tasks, r.task("p.f"))
					}
					wg.Go(func() {
						if _, err := r.Do(t.Context(), []*fsm.Command{submit(tasks...)}); err != nil {
							t.Errorf("Do: %v", err)
						}
					})
					synctest.Wait()
				}
				mu.Lock()
				got := inFlight
				mu.Unlock()
				if got != tt.want {
					t.Errorf("%d entries are in flight, want %d", got, tt.want)
				}
				close(gate)
				wg.Wait()
			})
		})
	}
}

// TestTermLargeRequests checks that an entry takes only as many large calls as fit, plus one.
func TestTermLargeRequests(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		gate := make(chan struct{})
		r.cluster.propose = func(context.Context) error { <-gate; return nil }
		const callers = 8
		var wg sync.WaitGroup
		for i := range fewInFlight + callers {
			task := r.task("p.f")
			if i >= fewInFlight { // the first are proposed at once, and the others gather behind them
				task.Args = fmt.Appendf(nil, `{"x":"%s"}`, strings.Repeat("x", maxEntryBytes*3/4))
			}
			wg.Go(func() {
				if _, err := r.Do(t.Context(), []*fsm.Command{submit(task)}); err != nil {
					t.Errorf("Do: %v", err)
				}
			})
			synctest.Wait()
		}
		close(gate)
		wg.Wait()
		r.cluster.mu.Lock()
		defer r.cluster.mu.Unlock()
		for i, e := range r.cluster.entries {
			if n := e.SizeVT(); n > 2*maxEntryBytes {
				t.Errorf("entry %d has %d bytes, %d at most", i, n, 2*maxEntryBytes)
			}
		}
	})
}

// TestTermPassesOnErrors checks that a failed entry returns its error to the callers, and frees its
// tasks and slots for the next one.
func TestTermPassesOnErrors(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		for _, want := range []error{fsm.ErrNoLeader, fsm.ErrUnknown} {
			r.cluster.propose = func(context.Context) error { return want }
			if _, err := r.Do(t.Context(), []*fsm.Command{submit(r.task("p.f"))}); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		r.cluster.propose = nil
		task := r.task("p.f")
		r.do(submit(task))
		r.is(fsm.Status_STARTED, keysOf(task)...)
	})
}

// TestTermCallerGivesUp checks the error for a caller whose deadline ends. Before an entry has its
// commands, nothing was written. After that, the outcome is unknown.
func TestTermCallerGivesUp(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		release := make(chan struct{})
		r.cluster.propose = func(context.Context) error { <-release; return nil }
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := r.Do(ctx, []*fsm.Command{submit(r.task("p.f"))}); !errors.Is(err, fsm.ErrUnknown) {
			t.Errorf("got %v, want %v", err, fsm.ErrUnknown)
		}
		close(release)
		synctest.Wait()
		if _, err := r.Do(ctx, []*fsm.Command{submit(r.task("p.f"))}); !errors.Is(err, fsm.ErrNoLeader) && !errors.Is(err, fsm.ErrUnknown) {
			t.Errorf("with a time that is up: got %v, want an error", err)
		}
	})
}

// TestTermOutcomesGoFirst checks that outcomes do not wait behind new work.
func TestTermOutcomesGoFirst(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		running := r.task("p.f")
		r.do(submit(running))
		gate := make(chan struct{})
		r.cluster.propose = func(context.Context) error { <-gate; return nil }
		var wg sync.WaitGroup
		call := func(cmd *fsm.Command) {
			wg.Go(func() {
				if _, err := r.Do(t.Context(), []*fsm.Command{cmd}); err != nil {
					t.Errorf("Do: %v", err)
				}
			})
			synctest.Wait()
		}
		for range fewInFlight + 1 { // the last one waits
			call(submit(r.task("p.f")))
		}
		call(submit(r.task("q.f")))
		call(submit(r.task("q.f")))
		call(finish(fsm.Key(running.Key), 1, time.Second))
		close(gate)
		wg.Wait()
		var order []string
		for _, c := range r.cluster.commands() {
			switch {
			case c.GetFinish() != nil:
				order = append(order, "outcome")
			case c.GetSubmit() != nil && c.GetSubmit().Tasks[0].Type == "q.f":
				order = append(order, "new")
			}
		}
		if want := []string{"outcome", "new", "new"}; !slices.Equal(order, want) {
			t.Errorf("written in the order %v, want %v", order, want)
		}
	})
}

// TestTermTimers checks that a delayed task starts at its time, once, with one Tick, also if the
// leader changes in the meantime.
func TestTermTimers(t *testing.T) {
	serve(t, Config{}, []uint32{4}, func(t *testing.T, r *reign) {
		tasks := []*fsm.NewTask{r.task("p.f", delayed(10*time.Second)), r.task("p.f", delayed(10*time.Second)), r.task("p.f", delayed(20*time.Second))}
		r.do(submit(tasks...))
		r.beatFor(9*time.Second, 1)
		r.is(fsm.Status_SCHEDULED, keysOf(tasks...)...)
		r.beatFor(time.Second, 1)
		time.Sleep(10 * time.Millisecond)
		synctest.Wait()
		r.is(fsm.Status_STARTED, keysOf(tasks[:2]...)...)
		if got := r.cluster.count(isTick); got != 1 {
			t.Errorf("%d ticks, want one for both", got)
		}
		r.end()
		time.Sleep(30 * time.Second)
		r.is(fsm.Status_SCHEDULED, keysOf(tasks[2])...)
		r.lead()
		time.Sleep(10 * time.Millisecond)
		synctest.Wait()
		r.is(fsm.Status_STARTED, keysOf(tasks[2])...)
		if got := r.cluster.count(isTick); got != 2 {
			t.Errorf("%d ticks, want two", got)
		}
		for _, k := range keysOf(tasks...) {
			if got := r.record(k).Attempt; got != 1 {
				t.Errorf("task %d is in attempt %d, want the first", k[15], got)
			}
		}
	})
}

// TestTermIdle checks that an idle leader writes nothing.
func TestTermIdle(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		r.do(submit(r.task("p.f", delayed(time.Hour))))
		before := len(r.cluster.commands())
		r.beatFor(10*time.Minute, 1)
		if got := len(r.cluster.commands()) - before; got != 0 {
			t.Errorf("%d commands in ten idle minutes, want none", got)
		}
	})
}

func TestTermPurges(t *testing.T) {
	for name, c := range map[string]struct {
		cfg  Config
		keep int
	}{
		"by age":   {Config{KeepFinished: time.Minute}, 0},
		"by count": {Config{MaxFinished: 3}, 3},
		"by bytes": {Config{MaxFinishedBytes: 1}, 0},
		"not yet":  {Config{}, 10},
	} {
		t.Run(name, func(t *testing.T) {
			serve(t, c.cfg, []uint32{10}, func(t *testing.T, r *reign) {
				for range 10 {
					n := r.task("p.f")
					r.do(submit(n))
					r.do(finish(fsm.Key(n.Key), 1, time.Millisecond))
				}
				r.beatFor(70*time.Second, 1)
				if got := r.state.Counts().Finished; got != c.keep {
					t.Errorf("%d finished tasks are kept, want %d", got, c.keep)
				}
				before := r.cluster.count(isPurge)
				if (before > 0) != (c.keep < 10) {
					t.Errorf("%d purges", before)
				}
				r.beatFor(time.Minute, 1)
				if got := r.cluster.count(isPurge); got != before {
					t.Errorf("%d more purges with nothing to forget", got-before)
				}
			})
		})
	}
}

// TestRefusedEntriesPause checks that the leader pauses between tries while the log refuses
// entries, for example while the leadership is being transferred.
func TestRefusedEntriesPause(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		tries, over := 0, make(chan struct{})
		r.cluster.propose = func(context.Context) error {
			r.cluster.mu.Lock()
			defer r.cluster.mu.Unlock()
			if tries++; tries > 1000 {
				<-over // otherwise the fake time would stand still
			}
			return fsm.ErrNoLeader
		}
		r.queue(r.task("p.f"))
		time.Sleep(time.Second)
		close(over)
		r.cluster.mu.Lock()
		defer r.cluster.mu.Unlock()
		if most := fewInFlight * int(time.Second/refusedPause); tries < 2 || tries > most+fewInFlight {
			t.Errorf("%d entries were tried in a second, want 2 to %d", tries, most)
		}
	})
}

// Workers returns the nodes as the leader sees them, without their load. It returns nil on a
// follower.
func (s *Scheduler) Workers() []Worker {
	t := s.term.Load()
	if t == nil {
		return nil
	}
	return t.workers.list()
}

// TestEmptyEntriesAreNotKept checks entries that are never proposed. They refer to the requests that they refused.
func TestEmptyEntriesAreNotKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{MaxQueued: 1}, 1)
		term.proposeNext(t.Context())
		r := asked(submit(d.task("p.f"), d.task("p.f")))
		term.newWork <- r
		term.proposeNext(t.Context())
		if got := r.outs[0].GetCode(); got != fsm.Code_QUEUE_FULL {
			t.Fatalf("got %v, want QUEUE_FULL", got)
		}
		if got := len(term.flight.entries); got != 0 {
			t.Errorf("got %d entries in flight, want 0", got)
		}
	})
}

func expires(d time.Duration) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.Expires = &fsm.Moment{AfterMs: d.Milliseconds()} }
}

func deadline(d time.Duration) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.Deadline = &fsm.Moment{AfterMs: d.Milliseconds()} }
}

// TestOverdueTasks checks that a new leader ends the waiting tasks whose time is up, and does not assign
// them.
func TestOverdueTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDesk(t, Config{}, 1)
		defer d.close()
		keys := d.queue(d.task("p.f", expires(time.Minute)), d.task("p.f", deadline(time.Minute)), d.task("p.f"))
		time.Sleep(time.Minute)
		term := d.term()
		e := term.build(nil)
		if len(e.Assignments) != 1 || e.Assignments[0].Key != keys[2] {
			t.Errorf("assigned %v, want only the task that has time", e.Assignments)
		}
		term.propose(t.Context(), e)
		d.is(fsm.Status_REVOKED, keys[0])
		d.is(fsm.Status_FAILURE, keys[1])
		d.is(fsm.Status_STARTED, keys[2])
	})
}

// TestTimerOfOverdueTasks checks that the leader wakes up when a task expires, even if nothing else
// happens.
func TestTimerOfOverdueTasks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDesk(t, Config{})
		defer d.close()
		keys := d.queue(d.task("p.f", expires(1234*time.Millisecond)))
		queued := time.Now()
		go d.Lead(t.Context(), 1) //nolint:errcheck // it ends with the test
		if _, err := d.state.WaitFinished(t.Context(), keys[0].String()); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(queued); took < 1234*time.Millisecond || took > 1300*time.Millisecond {
			t.Errorf("the task expired after %v", took)
		}
	})
}

// TestDeadlineReachesTheNode checks that a node learns the deadline of a task, whether the task was
// assigned at once or had to wait.
func TestDeadlineReachesTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Unix(1000, 0)
		d, term := lead(t, Config{Now: func() time.Time { return now }}, 2)
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
		d.queue(d.task("p.f", deadline(time.Minute)))
		now = now.Add(time.Second)
		term.commit(asked(submit(d.task("q.f", deadline(time.Hour)))))
		for _, n := range d.cluster.nudges["id1"] {
			for _, task := range n.Tasks {
				if want := d.record(fsm.Key(task.Key)).Deadline; !proto.Equal(task.Deadline, want) || want == nil {
					t.Errorf("the node learns that the deadline of %s is %v, want %v", task.Type, task.Deadline, want)
				}
			}
		}
		if got := len(d.cluster.nudges["id1"]); got != 1 || len(d.cluster.nudges["id1"][0].Tasks) != 2 {
			t.Errorf("%d notices, want one with two tasks", got)
		}
	})
}

func TestPatience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term, keys := busyNode(t, 0)
		for name, c := range map[string]struct {
			cmds []*fsm.Command
			want time.Duration
		}{
			"much work left": {finishAll(keys[:2], 1), maxPatience},
			"some work left": {finishAll(keys[:12], 1), 18 * time.Millisecond},
			"one task left":  {finishAll(keys[:16], 1), 0},
			"one result":     {finishAll(keys[:1], 1), 0},
			"a failure":      {append(finishAll(keys[:2], 1), fail(keys[2], 1)), 0},
			"unknown tasks":  {finishAll(keysOf(d.task("p.f"), d.task("p.f")), 1), 0},
			"new tasks":      {[]*fsm.Command{submit(d.task("p.f")), submit(d.task("p.f"))}, 0},
		} {
			if got := term.patience(c.cmds); got != c.want {
				t.Errorf("%s: got %v, want %v", name, got, c.want)
			}
		}
	})
}

func TestPatientResultsWakeLeaderLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, term, keys := busyNode(t, 0)
		term.notify()
		<-term.wake // now no earlier signal is left
		start := time.Now()
		go term.do(t.Context(), finishAll(keys[:2], 1))
		<-term.wake
		if got := time.Since(start); got != maxPatience {
			t.Errorf("the leader woke after %v, want %v", got, maxPatience)
		}
	})
}

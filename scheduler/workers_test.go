package scheduler

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// TestProgress checks that the leader has the latest progress of each running attempt.
func TestProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 2, 2)
		tasks := []*fsm.NewTask{d.task("p.f", placed(1)), d.task("p.f", placed(1))}
		keys := d.queue(tasks...)
		told := func(k fsm.Key, attempt uint32, f float64, text string) *fsm.TaskProgress {
			return &fsm.TaskProgress{Key: k[:], Attempt: attempt, Fraction: f, Text: text}
		}
		beat := func(node uint32, progress ...*fsm.TaskProgress) {
			t.Helper()
			if err := d.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: node, Boot: 1}, Progress: progress}); err != nil {
				t.Fatal(err)
			}
		}
		is := func(k fsm.Key, attempt uint32, want string) {
			t.Helper()
			got := "none"
			if p := d.Progress(k, attempt); p != nil {
				got = p.Text
			}
			if got != want {
				t.Errorf("attempt %d of task %d is at %q, want %q", attempt, k[15], got, want)
			}
		}
		is(keys[0], 1, "none")
		beat(1, told(keys[0], 1, 0.25, "a quarter"), told(keys[1], 1, 0.5, "half"), &fsm.TaskProgress{Key: []byte("bad")})
		beat(2, told(keys[0], 1, 1, "not mine"))
		is(keys[0], 1, "a quarter")
		is(keys[1], 1, "half")
		is(keys[0], 2, "none")
		beat(1, told(keys[0], 1, 0.75, "three quarters"))
		is(keys[0], 1, "three quarters")
		is(keys[1], 1, "none") // the last heartbeat does not include it

		d.apply(&fsm.Command{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{Key: keys[0][:], Attempt: 1, Reason: fsm.ReasonDrain}}})
		d.apply(assign(keys[0], 2, 1))
		is(keys[0], 1, "none")
		is(keys[0], 2, "none") // the progress was that of the previous attempt
		beat(1, told(keys[1], 1, 0.9, "nearly"))
		d.apply(&fsm.Command{Kind: &fsm.Command_NodeDown{NodeDown: &fsm.NodeDown{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}}}})
		is(keys[1], 1, "none")
		if term.workers.byNumber[1].progress != nil {
			t.Error("the progress of a node that is down is kept")
		}
		beat(2)
		if got := term.workers.byNumber[2].progress; got != nil {
			t.Errorf("the progress %v is kept of a node that told of none", got)
		}
		d.Scheduler.term.Store(nil)
		is(keys[0], 1, "none")
	})
}

// TestProgressBounds checks that invalid values from a node are corrected.
func TestProgressBounds(t *testing.T) {
	k := fsm.Key{15: 1}
	long := strings.Repeat("ä", maxProgressText)
	for _, tt := range []struct{ told, want float64 }{{-1, 0}, {0.5, 0.5}, {7, 1}, {math.NaN(), 0}, {math.Inf(1), 1}} {
		h := &fsm.Heartbeat{Progress: []*fsm.TaskProgress{{Key: k[:], Attempt: 1, Fraction: tt.told, Text: "x" + long}}}
		got := progressIn(h)[attemptID{k, 1}]
		if got.Fraction != tt.want || got.Text != ("x" + long)[:maxProgressText-1] {
			t.Errorf("%v is kept as %v with %d bytes of text, want %v with %d, whole letters", tt.told, got.Fraction, len(got.Text), tt.want, maxProgressText-1)
		}
	}
}

func (d *desk) raiseToLevel3() {
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}})
}

// leased starts three tasks on node 2: a new one, one whose lease has grown to a minute, and one with a
// lost_after of five minutes.
func (r *reign) leased() []fsm.Key {
	r.raiseToLevel3()
	keys := r.queue(r.task("p.f", placed(2)), r.task("p.f", placed(2)),
		r.task("p.f", placed(2), func(n *fsm.NewTask) { n.LostAfterMs = 300_000 }))
	r.do(&fsm.Command{Kind: &fsm.Command_Begin{Begin: &fsm.Begin{Key: keys[1][:], Attempt: 1, LeaseMs: 60_000}}})
	return keys
}

// wantLeft checks how many attempts node 2 still has, and that it is down exactly if it has none.
func (r *reign) wantLeft(want int) {
	r.t.Helper()
	synctest.Wait()
	if got, down := r.state.Running(2), r.state.Node(2).Down; got != want || down != (want == 0) {
		r.t.Fatalf("the silent node has %d attempts, want %d; down: %v", got, want, down)
	}
}

func TestEachAttemptHasItsLease(t *testing.T) {
	serve(t, Config{}, []uint32{3, 3}, func(t *testing.T, r *reign) {
		keys, start := r.leased(), time.Now()
		if e := r.Explain(r.record(keys[0])); e != nil {
			t.Errorf("a task on a node that answers says %v", e)
		}
		for i, lease := range []time.Duration{fsm.MinLease, time.Minute, 5 * time.Minute} {
			r.beatFor(lease-time.Second-time.Since(start), 1)
			r.wantLeft(3 - i)
			if got := r.Explain(r.record(keys[i])).GetReason(); !strings.HasSuffix(got, "lost in 1s") {
				t.Errorf("the task says %q, want that it is lost in 1s", got)
			}
			r.beatFor(2*time.Second, 1)
			r.wantLeft(2 - i)
		}
		if got := r.record(keys[1]); got.Attempt != 2 || got.Lease() != fsm.MinLease {
			t.Errorf("got %v, want attempt 2 with the shortest lease", got)
		}
	})
}

func TestLongLeaseAcrossElection(t *testing.T) {
	serve(t, Config{}, []uint32{3, 3}, func(t *testing.T, r *reign) {
		r.leased()
		r.end()
		r.cluster.silent = map[string]time.Duration{"id2": time.Hour}
		term := newTerm(r.Scheduler, 2)
		if got := term.workers.silentFor(2); got != 0 {
			t.Errorf("a new leader counts %v of silence, want none", got)
		}
		if moved, kept := term.expiredAttempts(2, 59*time.Second); len(moved) != 1 || kept != 2 {
			t.Errorf("a new leader moves %d attempts and keeps %d, want 1 and 2", len(moved), kept)
		}
	})
}

func TestProcessEndsDuringLongLease(t *testing.T) {
	serve(t, Config{}, []uint32{3, 3}, func(t *testing.T, r *reign) {
		r.leased()
		var dead atomic.Bool
		r.cluster.probe = func(string) (uint64, error) {
			if dead.Load() {
				return 0, ErrNotRunning
			}
			return 0, errors.New("timeout")
		}
		r.beatFor(30*time.Second, 1)
		r.wantLeft(2)
		dead.Store(true)
		r.beatFor(probeSilentEvery, 1)
		r.wantLeft(0)
	})
}

// TestNodeReturnsDuringMove: the node gets an answer only once the state shows what has moved.
func TestNodeReturnsDuringMove(t *testing.T) {
	serve(t, Config{}, []uint32{3, 3}, func(t *testing.T, r *reign) {
		commit, start := make(chan struct{}), time.Now()
		r.cluster.propose = func(context.Context) error {
			if time.Since(start) > fsm.MinLease {
				<-commit
			}
			return nil
		}
		keys := r.leased()
		r.beatFor(20*time.Second, 1)
		if err := r.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 2, Boot: 1}}); !errors.Is(err, fsm.ErrNoLeader) {
			t.Errorf("got %v, want %v", err, fsm.ErrNoLeader)
		}
		close(commit)
		r.wantLeft(2)
		r.beatFor(10*time.Minute, 1, 2)
		if got := r.record(keys[2]).Attempt; got != 1 {
			t.Errorf("the long task is in attempt %d, want 1", got)
		}
	})
}

func TestTemporaryNodeIsLostQuietly(t *testing.T) {
	var log bytes.Buffer
	serve(t, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}, []uint32{1}, func(t *testing.T, r *reign) {
		r.raiseToLevel3()
		up := nodeUp(2, 1)
		up.GetNodeUp().Temporary = true
		r.do(up)
		r.beat(2)
		r.do(submit(r.task("p.f"), r.task("p.f")))
		r.beatFor(20*time.Second, 1)
		synctest.Wait()
		if n := len(r.Scheduler.term.Load().workers.byNumber); n != 1 {
			t.Errorf("the leader remembers %d nodes, want 1", n)
		}
	})
	if got := log.String(); !strings.Contains(got, `INFO msg="node lost"`) || strings.Contains(got, "WARN") {
		t.Errorf("want the loss without a warning, got:\n%s", got)
	}
}

func TestClocksOfTemporaryNodesDoNotCount(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		r.raiseToLevel3()
		up := nodeUp(2, 1)
		up.GetNodeUp().Temporary = true
		r.do(up)
		term := r.Scheduler.term.Load()
		if !term.workers.heardFromMost() {
			t.Error("the leader waits for the clock of a temporary node")
		}
		now := time.Now().UnixMilli()
		err := r.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 2, Boot: 1}, ClockMs: now + 30_000})
		if got := term.clock.now(); err != nil || got != now {
			t.Errorf("the cluster's time is off by %d ms; heartbeat: %v", got-now, err)
		}
	})
}

// TestLostByLease checks that a node is declared down when it is silent for a lease. Its tasks run
// elsewhere, and it must register again.
func TestLostByLease(t *testing.T) {
	serve(t, Config{Lease: 10 * time.Second}, []uint32{2, 2}, func(t *testing.T, r *reign) {
		tasks := []*fsm.NewTask{r.task("p.f"), r.task("p.f")}
		r.do(submit(tasks[0]), submit(tasks[1]))
		silent, k := uint32(2), fsm.Key(tasks[0].Key)
		if r.record(k).NodeBoot.Node != silent {
			k = fsm.Key(tasks[1].Key)
		}
		r.beatFor(10*time.Second, 1)
		if got := r.cluster.count(isNodeDown); got != 0 {
			t.Errorf("given up after %d s, want a lease of 10 s", 10)
		}
		r.beatFor(2*time.Second, 1)
		if got := r.record(k); got.Status != fsm.Status_STARTED || got.NodeBoot.Node != 1 || got.Attempt != 2 || got.PastAttempts[0].Reason != fsm.ReasonWorkerLost {
			t.Errorf("the task is %v, want it running on node 1 in attempt 2 after a lost worker", got)
		}
		if got := r.state.Node(silent); !got.Down {
			t.Error("the silent node is not down")
		}
		if err := r.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: silent, Boot: 1}}); !errors.Is(err, fsm.ErrStale) {
			t.Errorf("its heartbeat: got %v, want %v", err, fsm.ErrStale)
		}
		if got := r.cluster.count(isNodeDown); got != 1 {
			t.Errorf("it was given up %d times, want once", got)
		}
		r.apply(nodeUp(2, 2))
		r.beat(silent)
	})
}

// TestLostNewLeaderWaits checks that a new leader gives every node a full lease, whatever gossip says.
func TestLostNewLeaderWaits(t *testing.T) {
	serve(t, Config{Lease: 10 * time.Second}, []uint32{1, 1}, func(t *testing.T, r *reign) {
		r.beatFor(8*time.Second, 1) // node 2 is silent
		r.end()
		r.cluster.silent = map[string]time.Duration{"id2": time.Hour}
		r.lead()
		time.Sleep(9 * time.Second)
		synctest.Wait()
		if got := r.cluster.count(isNodeDown); got != 0 {
			t.Errorf("%d nodes were given up within the lease of a new leader", got)
		}
		r.beatFor(5*time.Second, 1)
		if r.state.Node(1).Down || !r.state.Node(2).Down {
			t.Errorf("down: %v and %v, want node 2 alone", r.state.Node(1).Down, r.state.Node(2).Down)
		}
	})
}

// TestLostFreshOnly checks that a node gets new tasks only while its heartbeats arrive.
func TestLostFreshOnly(t *testing.T) {
	serve(t, Config{}, []uint32{1, 8}, func(t *testing.T, r *reign) {
		r.beatFor(5*time.Second, 1) // node 2 is silent, but not declared down
		first, second := r.task("p.f"), r.task("p.f")
		r.do(submit(first), submit(second))
		if got := r.record(fsm.Key(first.Key)); got.NodeBoot.GetNode() != 1 {
			t.Errorf("the first went to node %d, want 1", got.NodeBoot.GetNode())
		}
		r.is(fsm.Status_PENDING, fsm.Key(second.Key))
		r.beat(2)
		r.do(finish(fsm.Key(first.Key), 1, time.Second))
		r.is(fsm.Status_STARTED, fsm.Key(second.Key))
	})
}

// TestLostNewBoot checks that a new boot of a node gets no tasks before its first heartbeat. It may
// not know yet that it is registered, and would ignore them.
func TestLostNewBoot(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		up := nodeUp(1, 1)
		up.GetNodeUp().Boot = 2
		r.do(up)
		task := r.task("p.f")
		r.do(submit(task))
		r.is(fsm.Status_PENDING, fsm.Key(task.Key))
		r.beat(1)
		synctest.Wait()
		r.is(fsm.Status_STARTED, fsm.Key(task.Key))
	})
}

// TestLostSuspects checks that a suspected node is declared down only if its process has certainly
// ended.
func TestLostSuspects(t *testing.T) {
	for name, c := range map[string]struct {
		boot uint64
		err  error
		want bool
	}{
		"it answers":            {1, nil, false},
		"nobody answers":        {0, errors.New("timeout"), false},
		"no process":            {0, ErrNotRunning, true},
		"a later start answers": {2, nil, true},
	} {
		t.Run(name, func(t *testing.T) {
			serve(t, Config{}, []uint32{1, 1}, func(t *testing.T, r *reign) {
				tasks := []*fsm.NewTask{r.task("p.f"), r.task("p.f")}
				r.do(submit(tasks...))
				r.cluster.probe = func(id string) (uint64, error) {
					time.Sleep(time.Second)
					if id == "id2" {
						return c.boot, c.err
					}
					return 1, nil
				}
				before := r.cluster.probed()
				for range 5 {
					r.Suspect("id2")
				}
				r.Suspect("nobody")
				synctest.Wait()
				if got := r.cluster.probed() - before; got != 1 {
					t.Errorf("%d probes at once, want one", got)
				}
				time.Sleep(probeTimeout + time.Second) // all probes have ended
				synctest.Wait()
				if got := r.state.Node(2).Down; got != c.want {
					t.Errorf("down: %v, want %v", got, c.want)
				}
				if got := r.state.Counts().Tasks[fsm.Status_PENDING] > 0; got != c.want {
					t.Errorf("its task waits for a node again: %v, want %v", got, c.want)
				}
			})
		})
	}
}

// TestLostWhileEnding checks a process that is just ending: its connections break before its port
// is closed, so the leader asks until it is certain.
func TestLostWhileEnding(t *testing.T) {
	serve(t, Config{}, []uint32{1, 1}, func(t *testing.T, r *reign) {
		start := time.Now()
		r.cluster.probe = func(string) (uint64, error) {
			if time.Since(start) < 200*time.Millisecond {
				return 0, errors.New("connection reset by peer")
			}
			return 0, ErrNotRunning
		}
		r.Suspect("id2")
		time.Sleep(300 * time.Millisecond)
		synctest.Wait()
		if !r.state.Node(2).Down {
			t.Error("it is not given up yet")
		}
	})
}

// TestLostUnderTheLeaderBefore checks that a new leader checks every node at once. So it does not
// wait for the lease of a node that died under the old leader.
func TestLostUnderTheLeaderBefore(t *testing.T) {
	serve(t, Config{}, []uint32{1, 1}, func(t *testing.T, r *reign) {
		tasks := []*fsm.NewTask{r.task("p.f"), r.task("p.f")}
		r.do(submit(tasks...))
		r.end()
		r.cluster.probe = func(id string) (uint64, error) {
			if id == "id2" {
				return 0, ErrNotRunning
			}
			return 1, nil
		}
		r.lead()
		if !r.state.Node(2).Down || r.state.Node(1).Down {
			t.Errorf("down: %v and %v, want node 2 alone", r.state.Node(1).Down, r.state.Node(2).Down)
		}
	})
}

// TestLostNameTaken checks that a new node gets the name of a dead node as soon as the leader knows
// that it is dead.
func TestLostNameTaken(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		r.cluster.probe = func(string) (uint64, error) { return 0, ErrNotRunning }
		up := nodeUp(9, 1)
		up.GetNodeUp().Name = "n1"
		if got := r.do(up)[0].Code; got != fsm.Code_NAME_TAKEN {
			t.Errorf("got %v, want NAME_TAKEN", got)
		}
		if got := r.do(up)[0]; got.Code != fsm.Code_OK || got.Node != 2 {
			t.Errorf("the second time: got %v, want it to be node 2", got)
		}
	})
}

// TestLostAndBack checks that a node that registers again gets a full lease, however long it was
// away.
func TestLostAndBack(t *testing.T) {
	const lease = 10 * time.Second
	for name, c := range map[string]struct {
		away time.Duration
		boot uint64
	}{
		"the same start, given up": {time.Minute, 1},
		"a new start, given up":    {time.Minute, 2},
		"a new start in time":      {lease - time.Second, 2},
	} {
		t.Run(name, func(t *testing.T) {
			serve(t, Config{Lease: lease}, []uint32{1, 1}, func(t *testing.T, r *reign) {
				r.beatFor(c.away, 1)
				up := nodeUp(2, 1)
				up.GetNodeUp().Boot = c.boot
				r.do(up)
				r.beatFor(lease-time.Second, 1)
				if r.state.Node(2).Down {
					t.Error("it was given up again before its lease was over")
				}
				r.beatFor(5*time.Second, 1)
				if !r.state.Node(2).Down {
					t.Error("it was silent for a lease and not given up")
				}
			})
		})
	}
}

// TestWorkers checks what the leader knows about the nodes.
func TestWorkers(t *testing.T) {
	serve(t, Config{}, []uint32{3, 5}, func(t *testing.T, r *reign) {
		r.cluster.pressure["id2"] = 99
		r.apply(&fsm.Command{Kind: &fsm.Command_NodeDrain{NodeDrain: &fsm.NodeDrain{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, Draining: true}}})
		ws := r.Workers()
		if len(ws) != 2 || ws[0].Alive || !ws[1].Alive || ws[0].Capacity.CPU != 3000 || ws[1].Capacity.CPU != 5000 || ws[1].Pressure != 99 || !ws[1].Packs["q"] || ws[1].Packs["x"] {
			t.Errorf("got %+v, want a draining node of 3 slots and a living one of 5 with packs p and q", ws)
		}
		for _, h := range []*fsm.NodeBoot{nil, {Node: 1, Boot: 2}, {Node: 7, Boot: 1}} {
			if err := r.Heartbeat(&fsm.Heartbeat{NodeBoot: h}); !errors.Is(err, fsm.ErrStale) {
				t.Errorf("heartbeat from %v: got %v, want %v", h, err, fsm.ErrStale)
			}
		}
	})
}

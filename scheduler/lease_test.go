package scheduler

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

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
		term := r.Scheduler.term.Load()
		w := term.workers
		if n := max(len(w.lastHeartbeat), len(w.parsed), len(w.lastPicked), len(term.flight.assignedByNode)); n != 1 {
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

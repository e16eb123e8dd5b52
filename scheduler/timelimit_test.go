package scheduler

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

func timeoutAfter(d time.Duration) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.TimeoutMs = d.Milliseconds() }
}

// beatWithLimit sends the heartbeat of a node with a time limit.
func (r *reign) beatWithLimit(number uint32, left time.Duration) {
	r.t.Helper()
	h := &fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: number, Boot: 1}, TimeLeftMs: left.Milliseconds()}
	if err := r.Heartbeat(h); err != nil {
		r.t.Fatal(err)
	}
	synctest.Wait()
}

// TestTimeLimit: tasks that are too long wait and say why. Those behind them start.
func TestTimeLimit(t *testing.T) {
	serve(t, Config{}, []uint32{3}, func(t *testing.T, r *reign) {
		r.beatWithLimit(1, time.Minute)
		var long []*fsm.NewTask
		for i := range 3 * maxPassedOver {
			long = append(long, r.task("p.f", timeoutAfter(time.Minute), func(n *fsm.NewTask) { n.Key[13] = byte(1 + i>>8) }))
		}
		short, undeclared := r.task("p.f", timeoutAfter(50*time.Second)), r.task("p.f")
		r.do(submit(long...), submit(short, undeclared))
		r.is(fsm.Status_PENDING, keysOf(long...)...)
		r.is(fsm.Status_STARTED, keysOf(short, undeclared)...)
		e := r.Explain(r.record(fsm.Key(long[0].Key)))
		if want := "stops tasks for its time limit in 1m0s"; !strings.Contains(e.Reason, want) || !strings.Contains(e.Nodes[0].Reason, want) {
			t.Errorf("got %v, want %q", e, want)
		}

		r.do(nodeUp(2, 1))
		r.beatWithLimit(2, time.Hour)
		if got := r.record(fsm.Key(long[0].Key)); got.NodeBoot.GetNode() != 2 {
			t.Errorf("the first long task is %v, want it on the node with enough time", got)
		}
		r.is(fsm.Status_PENDING, keysOf(long[1:]...)...)
	})
}

// TestTimeLimitFindsRequeuedTask: a task starts that returns to a place which the leader has passed.
func TestTimeLimitFindsRequeuedTask(t *testing.T) {
	serve(t, Config{}, []uint32{2}, func(t *testing.T, r *reign) {
		r.beatWithLimit(1, time.Minute)
		short := r.task("p.f")
		r.do(submit(short, r.task("p.f", timeoutAfter(time.Hour))))
		r.do(&fsm.Command{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{Key: short.Key, Attempt: 1, Reason: fsm.ReasonCutOff}}})
		time.Sleep(rescanAfter + 2*upkeepEvery)
		r.is(fsm.Status_STARTED, fsm.Key(short.Key))
	})
}

// TestTimeLimitAndReservations: a task reserves a busy node, although one with too little time is idle.
func TestTimeLimitAndReservations(t *testing.T) {
	serve(t, Config{}, []uint32{1, 1}, func(t *testing.T, r *reign) {
		r.beatWithLimit(1, time.Minute)
		waiting := r.task("p.f", timeoutAfter(time.Hour))
		r.do(submit(r.task("p.f", timeoutAfter(time.Hour)), waiting))
		for range reserveAfter/time.Second + 2 {
			r.beatFor(time.Second, 2)
			r.beatWithLimit(1, time.Minute)
		}
		if got := r.Explain(r.record(fsm.Key(waiting.Key))).GetReason(); !strings.Contains(got, "n2, which is reserved") {
			t.Errorf("got %q, want that n2 is reserved", got)
		}
	})
}

// TestDrainedTaskPrefersRestartedNode: in a rolling restart, a task goes where it will not be stopped again.
func TestDrainedTaskPrefersRestartedNode(t *testing.T) {
	serve(t, Config{}, []uint32{1, 1, 8}, func(t *testing.T, r *reign) {
		key := r.queue(r.task("p.f", placed(2)))[0]
		time.Sleep(time.Second)
		up := nodeUp(1, 1)
		up.GetNodeUp().Boot = 2
		r.do(up)
		r.beat(1)
		r.do(&fsm.Command{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{Key: key[:], Attempt: 1, Reason: fsm.ReasonDrain}}})
		if got := r.record(key).NodeBoot.Node; got != 1 {
			t.Errorf("the task went to node %d, want 1", got)
		}
	})
}

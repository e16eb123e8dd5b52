package backend

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
)

// TestStatusOf: if the leader has recorded that a node ended, the status shows that before gossip
// does.
func TestStatusOf(t *testing.T) {
	for _, c := range []struct {
		name   string
		gossip cluster.MemberStatus
		boot   uint64 // according to gossip; the record is of boot 2
		record *fsm.Node
		want   cluster.MemberStatus
	}{
		{"running", cluster.Alive, 2, &fsm.Node{}, cluster.Alive},
		{"killed", cluster.Alive, 2, &fsm.Node{Down: true}, cluster.Failed},
		{"stopped", cluster.Alive, 2, &fsm.Node{Down: true, Draining: true}, cluster.Left},
		{"started again", cluster.Alive, 3, &fsm.Node{Down: true}, cluster.Alive},
		{"only gossip knows", cluster.Failed, 2, &fsm.Node{}, cluster.Failed},
	} {
		c.record.Boot = 2
		if got := statusOf(&cluster.Member{Status: c.gossip, Boot: c.boot}, c.record); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// TestIsStopping: a node that was stopped and started again is not stopping, even if there is no leader that could
// update its record.
func TestIsStopping(t *testing.T) {
	record := &fsm.Node{Boot: 2, Draining: true}
	if !isStopping(&cluster.Member{Boot: 2}, record) {
		t.Error("a node that is shutting down is not stopping")
	}
	if isStopping(&cluster.Member{Boot: 3}, record) {
		t.Error("a node that has started again is still stopping")
	}
}

// fakePeer is a cluster in which each call gets the same answer.
type fakePeer struct {
	Membership
	answer func(context.Context) ([]byte, error)
}

func (p fakePeer) Call(ctx context.Context, _, _ string, _ []byte) ([]byte, error) {
	return p.answer(ctx)
}

// TestReportOf: requests wait at most one second for a node's report. For the next few seconds, other
// requests reuse the result, even if the node did not answer.
func TestReportOf(t *testing.T) {
	for name, tt := range map[string]struct {
		answer  string
		err     error
		hangs   bool
		checks  int // -1 means that there must be no report
		waiting time.Duration
	}{
		"fine":          {answer: `{"checks": [{"name": "disk", "ok": true}], "now": "2000-01-01T00:03:00Z"}`, checks: 1},
		"hangs":         {hangs: true, checks: -1, waiting: reportTimeout},
		"older release": {err: cluster.ErrNoMethod, checks: 0},
		"unreachable":   {err: cluster.ErrUnreachable, checks: -1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int32
				call := func(ctx context.Context) ([]byte, error) {
					calls.Add(1)
					if tt.hangs {
						<-ctx.Done()
						return nil, cluster.ErrUnknown
					}
					return []byte(tt.answer), tt.err
				}
				r := NewNodes(NodesConfig{Now: time.Now, Cluster: fakePeer{answer: call}})
				start := time.Now()
				for range 2 {
					var asking sync.WaitGroup
					for range 3 {
						asking.Go(func() {
							got := r.reportOf(t.Context(), "b")
							if (got == nil) != (tt.checks < 0) || got != nil && (got.Checks == nil || len(got.Checks) != tt.checks) {
								t.Errorf("got %+v, want %d checks", got, tt.checks)
							}
						})
					}
					asking.Wait()
				}
				if got := time.Since(start); got != tt.waiting || calls.Load() != 1 {
					t.Errorf("waited %s for %d calls, want %s and one", got, calls.Load(), tt.waiting)
				}
				time.Sleep(keepReport)
				synctest.Wait() // the report expires at this very moment
				if got := r.reportOf(t.Context(), "b"); tt.checks > 0 && got.clockOffset != 3*time.Minute-keepReport {
					t.Errorf("got the clock offset %s after %s, want three minutes minus that time", got.clockOffset, keepReport)
				}
				if calls.Load() != 2 {
					t.Errorf("got %d calls after %s, want 2", calls.Load(), keepReport)
				}
			})
		})
	}
}

package scheduler

import (
	"crypto/sha256"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
)

// invite registers the next node as an invited one, which claims to have all packs.
func (d *desk) invite(has fsm.Amounts, limits *fsm.Invited) {
	d.t.Helper()
	number := len(d.state.Nodes()) + 1
	up := bigNode(number, has)
	id := up.GetNodeUp().Id
	hash := sha256.Sum256([]byte(id))
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level4}}})
	d.apply(&fsm.Command{Kind: &fsm.Command_InvitationPut{InvitationPut: &fsm.InvitationPut{Invitation: &fsm.Invitation{
		Id: id, Hash: hash[:], Temporary: true, ExpiresMs: time.Now().Add(time.Hour).UnixMilli(),
		Users: limits.Users, Packs: limits.Packs, Pool: limits.Pool,
	}}}}, &fsm.Command{Kind: &fsm.Command_InvitationRedeem{InvitationRedeem: &fsm.InvitationRedeem{
		Id: id, Hash: hash[:], NodeId: id, CredentialHash: hash[:],
	}}}, up)
	if d.state.Node(uint32(number)).GetInvited() == nil {
		d.t.Fatal("the node is not invited")
	}
	d.beat(uint32(number))
	synctest.Wait()
}

var onlyAnn = &fsm.Invited{Users: []string{"ann"}}

// TestInvitedNodeGetsOnlyItsTasks puts forbidden tasks in front of allowed ones, on each way to a node.
func TestInvitedNodeGetsOnlyItsTasks(t *testing.T) {
	for name, tt := range map[string]struct {
		takes time.Duration
		opts  []func(*fsm.NewTask)
	}{
		"long":       {takes: time.Second},
		"sent ahead": {takes: time.Millisecond},
		"in groups":  {time.Second, []func(*fsm.NewTask){sharing(4)}},
		"with a key": {time.Second, []func(*fsm.NewTask){limited("k", 2)}},
		"delayed":    {time.Second, []func(*fsm.NewTask){delayed(time.Second)}},
	} {
		t.Run(name, func(t *testing.T) {
			serveFactory(t, nil, func(f *factory) {
				f.invite(amounts(2, 8, 0), &fsm.Invited{Users: []string{"ann"}, Packs: []string{"p"}})
				var allowed, forbidden []fsm.Key
				for range 2 { // the second time, the leader knows how long they take
					forbidden = append(forbidden, f.batch("bob", "p.f", 20, tt.takes, append(tt.opts, prio(9))...)...)
					forbidden = append(forbidden, f.batch("", "p.f", 2, tt.takes, tt.opts...)...)
					forbidden = append(forbidden, f.batch("ann", "q.f", 2, tt.takes, tt.opts...)...)
					allowed = append(allowed, f.batch("ann", "p.f", 20, tt.takes, tt.opts...)...)
					f.run(20 * time.Second)
				}
				f.is(fsm.Status_SUCCESS, allowed...)
				f.is(fsm.Status_PENDING, forbidden...)
			})
		})
	}
}

func TestInvitedNodeGetsOnlyItsSteps(t *testing.T) {
	for user, want := range map[string]fsm.Status{"ann": fsm.Status_STARTED, "bob": fsm.Status_PENDING} {
		runWithFakeTime(t, user, func(t *testing.T) {
			d, term := leadWorkflows(t, Config{}, 1)
			d.invite(amounts(8, 8, 0), onlyAnn)
			d.apply(submit(d.task("p.f", placed(1)))) // the other node is full
			term.commit(asked(sentBy(user, startWorkflow(2))))
			first := workflowKey.At(1)
			if d.is(want, first); want == fsm.Status_PENDING {
				d.apply(assign(first, 1, 1))
			}
			term.commit(asked(finish(first, 1, time.Second)))
			d.is(want, workflowKey.At(2))
		})
	}
}

// TestInvitedNodeKeepsReservation: ann's large tasks keep starting on her node. They wait in the same queue as bob's,
// which must still get the other node from the small tasks there.
func TestInvitedNodeKeepsReservation(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(4, 8, 0)}, func(f *factory) {
		for i, key := range f.batch("eve", "p.small", 4, 20*time.Second) {
			f.takes[key] += time.Duration(i%4) * 3 * time.Second
		}
		f.invite(amounts(4, 8, 0), onlyAnn)
		large := needing(amounts(4, 0, 0))
		bobs := f.batch("bob", "p.large", 1, time.Second, large)
		f.batch("ann", "p.large", 400, 0, large)
		f.batch("eve", "p.small", 200, 20*time.Second)
		f.run(reserveAfter + 35*time.Second)
		f.is(fsm.Status_SUCCESS, bobs...)
	})
}

// TestGroupIgnoresOtherUsers: a group leaves no room for tasks that may not use its node.
func TestGroupIgnoresOtherUsers(t *testing.T) {
	serveFactory(t, nil, func(f *factory) {
		f.invite(amounts(4, 8, 0), onlyAnn)
		f.batch("bob", "p.f", 3, time.Second)
		f.batch("ann", "p.call", 4, time.Hour, sharing(4))
		f.run(3 * time.Second)
		f.batch("ann", "p.call", 20, time.Hour, sharing(4))
		f.run(time.Second)
		f.wantRunning(16)
	})
}

func TestExplainInvited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		d, _ := lead(t, Config{Registry: registry})
		d.invite(amounts(2, 8, 0), &fsm.Invited{Users: []string{"ann", "eve"}, Packs: []string{"p"}})
		for _, tt := range [][3]string{
			{"bob", "p.f", "was invited only for the tasks of ann and eve"}, {"ann", "q.f", "was invited only for the tasks in p"},
		} {
			e := d.Explain(d.record(d.queueFor(tt[0], d.task(tt[1]))))
			want := "the nodes that could run it were invited only for other users or packs"
			if e.Reason != want || e.Nodes[0].Reason != tt[2] {
				t.Errorf("got %v, want %q and %q", e, want, tt[2])
			}
		}
		for range 3 { // the node has room for two
			d.queueFor("ann", d.task("p.f"))
		}
		got := series(t, registry)
		for name, want := range map[string]float64{
			"resource_demand cpus node": 2, "resource_demand cpus room": 1, "tasks_pending node": 2, "tasks_pending room": 3,
		} {
			if got["pytasks_"+name] != want {
				t.Errorf("%s is %v, want %v", name, got["pytasks_"+name], want)
			}
		}
	})
}

// firewalled is a Cluster in which some nodes are unreachable.
type firewalled struct {
	Cluster
	ids []string
}

func (f *firewalled) IsUnreachable(id string) bool { return slices.Contains(f.ids, id) }

func TestUnreachableNodeGetsNoWork(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		network := &firewalled{r.cfg.Cluster, []string{"id1"}}
		r.end()
		r.cfg.Cluster = network
		r.lead()
		task := r.task("p.f")
		r.do(submit(task))
		r.beatFor(3*time.Second, 1)
		e := r.Explain(r.record(fsm.Key(task.Key)))
		if !strings.Contains(e.GetReason(), "other nodes cannot connect to it") || !strings.Contains(e.Advice, "invite") {
			t.Errorf("got %v, want that the node is unreachable", e)
		}
		network.ids = nil
		r.beat(1)
		synctest.Wait()
		r.is(fsm.Status_STARTED, fsm.Key(task.Key))
	})
}

func TestUnplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := lead(t, Config{}, 1) // these two lack the pack x, but the node of a pool is about to get it
		d.invite(amounts(2, 8, 0), &fsm.Invited{Users: []string{"ann"}, Pool: "slurm"})
		for range 5 {
			d.queueFor("ann", d.task("x.f"))
			d.queueFor("ann", d.task("x.f", delayed(time.Hour)))
			d.queueFor("bob", d.task("x.f", limited("k", 2)))
			d.queueFor("eve", d.task("x.f", sharing(4), timeoutAfter(time.Hour)))
		}
		got := map[string][2]int64{}
		for _, w := range d.Unplaced() {
			got[w.Owner] = [2]int64{got[w.Owner][0] + int64(w.Count), w.TimeoutMs}
		}
		if len(got) != 3 || got["ann"] != [2]int64{3, 0} || got["bob"] != [2]int64{2, 0} || got["eve"] != [2]int64{2, 3_600_000} {
			t.Errorf("got the counts and timeouts %v, want 3 of ann, 2 of bob, and 2 processes of eve with an hour", got)
		}
	})
}

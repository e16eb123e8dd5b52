package scheduler

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// TestWhere checks that tasks with labels go to nodes that have all of them. If there is no such
// node, they wait until one gets the labels, and do not delay other tasks.
func TestWhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 8, 8)
		d.apply(label(1, "zone", "eu"), label(2, "zone", "us"), label(2, "gpu", "yes"))
		eu, us, both, none := d.task("p.f", where("zone=eu")), d.task("q.f", where("zone=us")), d.task("p.f", where("gpu=yes,zone=us")), d.task("p.f", where("gpu=yes,zone=eu"))
		waiting := d.queue(none, eu, us, both, d.task("p.f"))
		fresh := []*fsm.NewTask{d.task("p.f", where("zone=us")), d.task("p.f", where("gpu=no")), d.task("p.f", where("gpu=yes,zone=eu")), d.task("p.f")}
		term.commit()
		term.commit(asked(submit(fresh...)))
		is := func(k fsm.Key, nodes ...uint32) {
			t.Helper()
			got := d.record(k)
			for _, n := range nodes {
				if got.Status == fsm.Status_STARTED && got.NodeBoot.Node == n {
					return
				}
			}
			if len(nodes) > 0 || got.Status != fsm.Status_PENDING {
				t.Errorf("task %d for %q is %v on node %d, want it on %v", k[15], got.Where, got.Status, got.NodeBoot.GetNode(), nodes)
			}
		}
		is(waiting[0])
		is(waiting[1], 1)
		is(waiting[2], 2)
		is(waiting[3], 2)
		is(waiting[4], 1, 2)
		is(fsm.Key(fresh[0].Key), 2)
		is(fsm.Key(fresh[1].Key))
		is(fsm.Key(fresh[2].Key))
		is(fsm.Key(fresh[3].Key), 1, 2)

		d.apply(label(1, "gpu", "yes"), label(2, "zone", "-"))
		term.commit()
		is(waiting[0], 1)
		is(fsm.Key(fresh[2].Key), 1)
		is(fsm.Key(fresh[1].Key))
		late := d.task("p.f", where("zone=us"))
		term.commit(asked(submit(late)))
		is(fsm.Key(late.Key))
	})
}

func fileOf(id byte, size int64) *fsm.File {
	return &fsm.File{Blob: &fsm.Blob{Digest: bytes.Repeat([]byte{id}, 32), Size: size}, Name: "f"}
}

func taking(files ...*fsm.File) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Files = files } }

// TestTasksPreferTheirFiles: tasks fill the node that has their file, and then go to the others at once.
func TestTasksPreferTheirFiles(t *testing.T) {
	for name, c := range map[string]struct {
		size      int64
		nonvoters []string
		together  bool // the first three tasks run on one node
	}{
		"a large file":         {80 << 20, []string{"id1", "id2", "id3"}, true},
		"a small file":         {1000, []string{"id1", "id2", "id3"}, false},
		"all nodes are voters": {80 << 20, nil, false},
		"one node is a voter":  {80 << 20, []string{"id1", "id3"}, true},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d, term := leadWorkflows(t, Config{}, 3, 3, 3)
			defer d.close()
			d.cluster.nonvoters = c.nonvoters
			var nodes []uint32
			for range 9 {
				n := d.task("p.f", taking(fileOf(1, c.size)))
				term.commit(asked(submit(n)))
				d.is(fsm.Status_STARTED, fsm.Key(n.Key))
				nodes = append(nodes, d.record(fsm.Key(n.Key)).NodeBoot.Node)
			}
			if got := nodes[0] == nodes[1] && nodes[1] == nodes[2]; got != c.together {
				t.Errorf("the tasks run on the nodes %v; want the first three together: %v", nodes, c.together)
			}
			if len(c.nonvoters) == 2 && nodes[0] != 2 {
				t.Errorf("the first task runs on node %d, want the voter", nodes[0])
			}
		})
	}
}

// TestTasksFollowResults: a pending task and a step run where their input was made, although it is another
// node's turn.
func TestTasksFollowResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 1, 1, 1)
		defer d.close()
		d.cluster.nonvoters = []string{"id1", "id2", "id3"}
		term.commit(asked(startWorkflow(2)))
		first := d.record(workflowKey.At(1)).NodeBoot.Node
		done := finish(workflowKey.At(1), 1, time.Second)
		done.GetFinish().Files = []*fsm.File{fileOf(1, 1<<20)}
		term.commit(asked(done))
		if got := d.record(workflowKey.At(2)).NodeBoot.GetNode(); got != first {
			t.Errorf("the second step runs on node %d, want %d", got, first)
		}
		term.commit(asked(finish(workflowKey.At(2), 1, time.Second)))
		keys := d.queue(d.task("p.f", taking(fileOf(1, 1<<20))))
		term.commit()
		if got := d.record(keys[0]).NodeBoot.GetNode(); got != first {
			t.Errorf("the pending task runs on node %d, want %d", got, first)
		}
	})
}

// TestTasksFollowUploads: among voters, the node that has received a file runs its task, unless it is busy.
func TestTasksFollowUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 2, 2, 2)
		defer d.close()
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}})
		for id := range byte(2) {
			file := fileOf(id, 8<<20)
			put := &fsm.FilePut{Blob: file.Blob, KeepMs: 1000, NodeId: "id3"}
			term.commit(asked(&fsm.Command{Kind: &fsm.Command_FilePut{FilePut: put}}))
			n := d.task("p.f", taking(file))
			term.commit(asked(submit(n)))
			if got := d.record(fsm.Key(n.Key)).NodeBoot.GetNode(); (got == 3) != (id == 0) {
				t.Errorf("task %d runs on node %d; want only the first on node 3", id, got)
			}
		}
	})
}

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

// TestTimeLimitWithinLimitKey: tasks that are too long for every node do not hold back the others with their key,
// which start in order.
func TestTimeLimitWithinLimitKey(t *testing.T) {
	for _, running := range []int{1, 64} {
		serveGroups(t, []float64{2}, func(r *factory) {
			r.beatWithLimit(1, time.Minute)
			key := limited("a", uint32(running))
			long := []*fsm.NewTask{r.task("p.f", timeoutAfter(time.Hour))}
			for i := range 3 * maxPassedOver {
				long = append(long, r.task("p.f", key, timeoutAfter(time.Minute), func(n *fsm.NewTask) { n.Key[13] = byte(1 + i>>8) }))
			}
			first, between := r.task("p.f", key, timeoutAfter(50*time.Second)), r.task("p.f", key, timeoutAfter(time.Hour))
			second, third := r.task("p.f", key), r.task("p.f", key, timeoutAfter(time.Second))
			r.do(submit(long...), submit(first, between, second, third))
			r.do(&fsm.Command{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{Key: first.Key, Attempt: 1, Reason: fsm.ReasonCutOff}}})
			for short := keysOf(first, second, third); len(short) > 0; short = short[1:] {
				started := min(running, 2, len(short))
				r.is(fsm.Status_STARTED, short[:started]...)
				r.is(fsm.Status_PENDING, short[started:]...)
				r.do(finish(short[0], r.record(short[0]).Attempt, time.Second))
			}
			r.is(fsm.Status_PENDING, keysOf(append(long, between)...)...)
		})
	}
}

// TestTimeLimitKeepsOrderOfLimitKey: a task that only waits for room stays the first of its key.
func TestTimeLimitKeepsOrderOfLimitKey(t *testing.T) {
	serveGroups(t, []float64{1, 1}, func(r *factory) {
		r.beatWithLimit(1, time.Minute)
		busy := r.task("p.f", timeoutAfter(time.Hour))
		long, short := r.task("p.f", limited("a", 1), timeoutAfter(time.Hour)), r.task("p.f", limited("a", 1))
		r.do(submit(busy, long, short))
		r.is(fsm.Status_PENDING, keysOf(long, short)...)
		r.do(finish(fsm.Key(busy.Key), 1, time.Second))
		r.is(fsm.Status_STARTED, fsm.Key(long.Key))
	})
}

// TestOtherNeedsWithinLimitKey: a task whose resources or labels no node has does not hold back its key.
func TestOtherNeedsWithinLimitKey(t *testing.T) {
	serveGroups(t, []float64{1}, func(r *factory) {
		key := limited("a", 1)
		plain := r.task("p.f", key)
		r.do(submit(r.task("p.f", key, needing(amounts(1, 0, 1))), r.task("p.f", key, where("zone=x")), plain))
		r.is(fsm.Status_STARTED, fsm.Key(plain.Key))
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

func released(release string) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Release = release } }

func packPut(name, release string) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_PackPut{PackPut: &fsm.PackPut{
		Name: name, Release: release, Digest: bytes.Repeat([]byte{1}, 32), Info: []byte(`{}`),
	}}}
}

// nodePacks sets the packs that a node can run: "p,p@1".
func nodePacks(node uint32, packs string) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_NodePacks{NodePacks: &fsm.NodePacks{
		NodeBoot: &fsm.NodeBoot{Node: node, Boot: 1}, Packs: []byte(packs),
	}}}
}

// TestReleasesApart checks that the tasks of each release go to nodes that have it. If there is no
// such node, they wait and do not delay other tasks.
func TestReleasesApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 4, 4)
		d.apply(packPut("p", "1"), packPut("p", "2"), nodePacks(1, "p,p@1"), nodePacks(2, "p@2"))
		waiting := d.task("p.f", released("1"))
		queued := d.queue(waiting, d.task("p.f", released("2")), d.task("p.f"))
		fresh := []*fsm.NewTask{d.task("p.f", released("2")), d.task("p.f", released("1")), d.task("p.f")}
		term.commit()
		term.commit(asked(submit(fresh...)))
		want := map[fsm.Key]uint32{
			queued[0]: 1, queued[1]: 2, queued[2]: 1, fsm.Key(fresh[0].Key): 2, fsm.Key(fresh[1].Key): 1, fsm.Key(fresh[2].Key): 1,
		}
		for k, node := range want {
			if got := d.record(k); got.Status != fsm.Status_STARTED || got.NodeBoot.Node != node {
				t.Errorf("task %d of release %q is %v on node %d, want it on node %d", k[15], got.Release, got.Status, got.NodeBoot.GetNode(), node)
			}
		}
		told := 0
		for id, nudges := range d.cluster.nudges {
			for _, n := range nudges {
				for _, task := range n.Tasks {
					told++
					if rec := d.record(fsm.Key(task.Key)); task.Release != rec.Release {
						t.Errorf("%s was told release %q of a task of %q", id, task.Release, rec.Release)
					}
				}
			}
		}
		if told != len(want) {
			t.Errorf("the nodes were told of %d tasks, want %d", told, len(want))
		}
	})
}

// TestReleaseWaits checks that tasks of a release wait, in order, until a node reports that it has
// the release.
func TestReleaseWaits(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		r.do(packPut("p", "1"), packPut("p", "2"), nodePacks(1, "p,p@1"))
		first, second := r.task("p.f", released("2")), r.task("p.f", released("2"))
		r.do(submit(first, second))
		other := r.task("p.f", released("1"))
		r.do(submit(other))
		r.is(fsm.Status_PENDING, keysOf(first, second)...)
		r.is(fsm.Status_STARTED, keysOf(other)...)
		r.do(finish(fsm.Key(other.Key), 1, time.Second))
		r.do(nodePacks(1, "p@2"))
		r.is(fsm.Status_STARTED, keysOf(first)...)
		r.is(fsm.Status_PENDING, keysOf(second)...)
	})
}

// TestReleasesBehind checks that a new task waits behind those that need the same release, but not
// behind others.
func TestReleasesBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		d.apply(packPut("p", "1"), packPut("p", "2"), nodePacks(1, "p@1,p@2"))
		waiting := d.queue(d.task("p.f", released("1")))
		late, other := d.task("p.f", released("1")), d.task("p.f", released("2"))
		e := term.build([]*request{asked(submit(late))})
		if got := e.places(); len(got) != 1 || got[waiting[0][15]] != 1 {
			t.Errorf("placed %v, want the one that waited", got)
		}
		term.flight.remove(e)
		e = term.build([]*request{asked(submit(other))})
		if got := e.places(); len(got) != 1 || got[other.Key[15]] != 1 {
			t.Errorf("placed %v, want the one of the other release", got)
		}
	})
}

// TestSizeAndReports checks that everything that may be large counts for the size of an entry, and
// which commands go before users' requests.
func TestSizeAndReports(t *testing.T) {
	kb := make([]byte, 1<<10)
	for name, tt := range map[string]struct {
		cmd     *fsm.Command
		size    int
		reports bool
	}{
		"a log":        {&fsm.Command{Kind: &fsm.Command_Finish{Finish: &fsm.Finish{Log: kb, Result: kb}}}, 2 << 10, true},
		"a pack":       {&fsm.Command{Kind: &fsm.Command_PackPut{PackPut: &fsm.PackPut{Info: kb}}}, 1 << 10, false},
		"a use":        {&fsm.Command{Kind: &fsm.Command_PackUse{PackUse: &fsm.PackUse{}}}, 0, false},
		"a removal":    {&fsm.Command{Kind: &fsm.Command_PackRemove{PackRemove: &fsm.PackRemove{}}}, 0, false},
		"a user":       {&fsm.Command{Kind: &fsm.Command_UserPut{UserPut: &fsm.UserPut{AllowedTasks: []string{string(kb)}}}}, 1 << 10, false},
		"a user goes":  {&fsm.Command{Kind: &fsm.Command_UserRemove{UserRemove: &fsm.UserRemove{}}}, 0, false},
		"keys":         {&fsm.Command{Kind: &fsm.Command_SigningKeysPut{SigningKeysPut: &fsm.SigningKeysPut{Keys: []*fsm.SigningKey{{Sealed: kb}}}}}, 1 << 10, false},
		"a secret":     {&fsm.Command{Kind: &fsm.Command_SecretRotate{SecretRotate: &fsm.SecretRotate{Rotation: &fsm.SecretRotation{Sealed: kb}}}}, 1 << 10, false},
		"node's packs": {&fsm.Command{Kind: &fsm.Command_NodePacks{NodePacks: &fsm.NodePacks{Packs: kb}}}, 1 << 10, true},
	} {
		if got := tt.cmd.ApproxSize(); got < tt.size || got > tt.size+100 {
			t.Errorf("%s takes %d bytes, want about %d", name, got, tt.size)
		}
		if got := tt.cmd.IsReport(); got != tt.reports {
			t.Errorf("%s reports: %v, want %v", name, got, tt.reports)
		}
	}
}

// TestRemovalContinues checks that the leader completes a forced removal whose caller is gone, and
// removes nothing else.
func TestRemovalContinues(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		r.do(packPut("p", "1"), packPut("p", "2"))
		first, second, other := r.task("p.f", released("1")), r.task("p.f", released("1")), r.task("p.f", released("2"))
		r.do(submit(first, second, other))
		outs := r.do(&fsm.Command{Kind: &fsm.Command_PackRemove{PackRemove: &fsm.PackRemove{Name: "p", Release: "1", Force: true, Limit: 1}}})
		if outs[0].Count != 1 {
			t.Fatalf("%d tasks are left after the first step, want 1", outs[0].Count)
		}
		time.Sleep(upkeepEvery)
		synctest.Wait()
		r.is(fsm.Status_FAILURE, keysOf(first, second)...)
		r.is(fsm.Status_PENDING, keysOf(other)...)
		if p := r.state.Pack("p"); len(p.Releases) != 1 || p.Current != "2" {
			t.Errorf("the pack is %v, want release 2 alone", p)
		}
		for i, c := range r.cluster.commands() {
			if rm := c.GetPackRemove(); rm != nil && rm.Limit != 1 && (!rm.Resume || rm.Limit != fsm.RemoveLimit) {
				t.Errorf("command %d is %v, want one that only resumes", i, rm)
			}
		}
		isRemove := func(c *fsm.Command) bool { return c.GetPackRemove() != nil }
		before := r.cluster.count(isRemove)
		time.Sleep(10 * upkeepEvery)
		synctest.Wait()
		if got := r.cluster.count(isRemove); got != before {
			t.Errorf("%d more removals where nothing is being removed", got-before)
		}
	})
}

package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
)

// sentBy sets the user who sends a command.
func sentBy(user string, c *fsm.Command) *fsm.Command {
	c.Actor = &fsm.Actor{User: user}
	return c
}

// batchOf returns a Submit of n tasks. If prefix is not "", each needs another label, which no node has.
func batchOf(n int, prefix string) *fsm.Command {
	var tasks []*fsm.NewTask
	for i := range n {
		key := fsm.NewKey(time.Now())
		task := &fsm.NewTask{Key: key[:], Type: "p.f", Args: []byte(`{}`)}
		if prefix != "" {
			task.Where = fmt.Sprintf("k=%s%d", prefix, i)
		}
		tasks = append(tasks, task)
	}
	return submit(tasks...)
}

// answers checks what the leader answers to commands in one entry: ok, wait, or too large.
func answers(t *testing.T, term *term, want string, cmds ...*fsm.Command) []*fsm.Outcome {
	t.Helper()
	r := asked(cmds...)
	term.commit(r)
	var got []string
	for _, out := range r.outs {
		switch {
		case out.Code == fsm.Code_OK:
			got = append(got, "ok")
		case out.TooLarge:
			got = append(got, "too large")
		case out.Code == fsm.Code_QUEUE_FULL:
			got = append(got, "wait")
		}
	}
	if strings.Join(got, ", ") != want {
		t.Errorf("got %q, want %q: %.600s", got, want, fmt.Sprint(r.outs))
	}
	return r.outs
}

// TestShareOfFullQueue: one user may fill the queue, and the others still get their share.
func TestShareOfFullQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{MaxQueued: 40}, 1)
		defer d.close()
		outs := answers(t, term, "too large, ok, wait",
			sentBy("bob", batchOf(41, "")), sentBy("bob", batchOf(40, "")), sentBy("bob", batchOf(1, "")))
		if want := "40 of at most 40 tasks (--max-queued), and 40 are yours"; !strings.Contains(outs[2].Message, want) {
			t.Errorf("the message is %q, want %q in it", outs[2].Message, want)
		}
		answers(t, term, "too large, ok, ok, wait, wait", sentBy("ann", batchOf(11, "")), sentBy("ann", batchOf(6, "")),
			sentBy("ann", batchOf(4, "")), sentBy("ann", batchOf(1, "")), sentBy("bob", batchOf(1, "")))
		for owner, want := range map[string]int{"bob": 0, "eve": 6} {
			if got := term.maxPartsAhead(&fsm.Task{Owner: owner}); got != want {
				t.Errorf("a step of %s may have %d parts ahead, want %d", owner, got, want)
			}
		}
	})
}

// TestShareOfQueuedBytes is TestShareOfFullQueue for the size of the arguments.
func TestShareOfQueuedBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{MaxQueuedBytes: 1000}, 1)
		defer d.close()
		sized := func(user string, size int) *fsm.Command {
			return sentBy(user, submit(d.task("p.f", argsOf(strings.Repeat("x", size)))))
		}
		answers(t, term, "too large, ok", sized("bob", 1001), sized("bob", 1000))
		answers(t, term, "wait, wait, ok", sized("bob", 1), sized("ann", 251), sized("ann", 250))
	})
}

// TestShareOfNeeds: tasks with many different needs leave room for the needs of other users.
func TestShareOfNeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		defer d.close()
		answers(t, term, "too large, ok", sentBy("bob", batchOf(maxQueues+1, "a")), sentBy("bob", batchOf(maxQueues, "a")))
		outs := answers(t, term, "wait, too large, ok",
			sentBy("bob", batchOf(1, "b")), sentBy("ann", batchOf(251, "c")), sentBy("ann", batchOf(250, "c")))
		if want := "combinations of where, cpu, memory and gpu"; !strings.Contains(outs[0].Message, want) {
			t.Errorf("the message is %q, want %q in it", outs[0].Message, want)
		}
	})
}

// TestPinnedResults: a user whose unfinished workflows keep too many results starts no more of them, and only
// the newest one creates parts. Nothing else is refused or purged.
func TestPinnedResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{MaxFinished: 2}, 4)
		defer d.close()
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}})
		start := func(user string, number byte) *fsm.Command {
			c, key := startWorkflow(2), fsm.Key{0: number}
			c.GetWorkflowStart().Key, c.GetWorkflowStart().Steps[0].Step.Each = key[:], []byte("[1,2,3]")
			return sentBy(user, c)
		}
		older, newer, parts := fsm.Key{0: 1}.At(1), fsm.Key{0: 2}.At(1), fsm.Key{0: 9}
		answers(t, term, "ok, ok", start("bob", 1), start("bob", 2))
		term.commit(asked(&fsm.Command{Kind: &fsm.Command_StepRun{StepRun: &fsm.StepRun{
			Key: newer[:], FirstKey: parts[:], Total: 4, Until: 3, NewParts: []*fsm.NewPart{{Part: 0}, {Part: 1}, {Part: 2}},
		}}}))
		term.commit()
		for i := range uint32(3) {
			answers(t, term, "ok", finish(parts.At(i), 1, time.Second))
		}

		if p := term.nextPurge(); p != nil {
			t.Errorf("the leader purges %v, want nothing", p)
		}
		if held, runs := term.maxPartsAhead(d.record(older)), term.maxPartsAhead(d.record(newer)); held != 0 || runs == 0 {
			t.Errorf("the older workflow may have %d parts ahead, the newer one %d; want only the newer one", held, runs)
		}
		e := d.Explain(d.record(older))
		if !strings.Contains(e.Reason, "keep 3 finished tasks") || !strings.Contains(e.Advice, fsm.Key{0: 2}.String()) {
			t.Errorf("the explanation is %v, want the number of results and the newer workflow", e)
		}
		child := start("bob", 5)
		child.Actor.Addr = "task 7"
		answers(t, term, "wait, ok, ok, ok", start("bob", 3), start("ann", 4), child, sentBy("bob", batchOf(1, "")))
	})
}

// TestBuildDiskFull checks that new tasks are refused while a voter is short of disk space, and
// that commands that make room are accepted.
func TestBuildDiskFull(t *testing.T) { synctest.Test(t, testBuildDiskFull) }

func testBuildDiskFull(t *testing.T) {
	d, term := lead(t, Config{}, 1, 1, 1)
	d.cluster.nonvoters = []string{"id3"}
	beat := func(number uint32, low bool) {
		t.Helper()
		if err := d.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: number, Boot: 1}, DiskLow: low}); err != nil {
			t.Fatal(err)
		}
	}
	submitted := func(want fsm.Code, node uint32) *fsm.NewTask {
		t.Helper()
		n := d.task("p.f")
		r := asked(submit(n))
		term.commit(r)
		if out := r.outs[0]; out.Code != want || out.Node != node {
			t.Errorf("got %v of node %d, want %v of node %d", out.Code, out.Node, want, node)
		}
		return n
	}
	first, second := submitted(fsm.Code_OK, 0), submitted(fsm.Code_OK, 0)

	beat(3, true)
	submitted(fsm.Code_OK, 0) // that node does not vote
	beat(2, true)
	submitted(fsm.Code_DISK_FULL, 2)

	others := asked(finish(fsm.Key(first.Key), 1, time.Second), fail(fsm.Key(second.Key), 1),
		&fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: fsm.Key{14: 1, 15: 3}.String()}}},
		&fsm.Command{Kind: &fsm.Command_Purge{Purge: &fsm.Purge{}}}, nodeUp(4, 1))
	term.commit(others)
	for i, out := range others.outs {
		if out.Code != fsm.Code_OK {
			t.Errorf("command %d beside new tasks: got %v, want OK", i, out.Code)
		}
	}

	beat(2, false)
	submitted(fsm.Code_OK, 0)

	beat(2, true)
	time.Sleep(maxHeartbeatAge) // fake time
	beat(1, false)
	submitted(fsm.Code_OK, 0) // the node is down, perhaps because its disk is full
	beat(2, true)
	submitted(fsm.Code_DISK_FULL, 2)
	d.apply(&fsm.Command{Kind: &fsm.Command_NodeDown{NodeDown: &fsm.NodeDown{NodeBoot: &fsm.NodeBoot{Node: 2, Boot: 1}}}})
	submitted(fsm.Code_OK, 0)
}

// TestTooManyQueues checks that tasks which need a new queue are refused while there are too many,
// and that other tasks are accepted.
func TestTooManyQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 4)
		var different []*fsm.NewTask
		for i := range maxQueues + 1 {
			n := d.task("p.f", where(fmt.Sprint("k=", i)))
			n.Key[0], n.Key[1] = byte(i), byte(i>>8)
			different = append(different, n)
		}
		batch := asked(submit(different...))
		term.commit(batch)
		if got := batch.outs[0].GetCode(); got != fsm.Code_QUEUE_FULL {
			t.Errorf("a batch that needs %d queues: got %v, want %v", len(different), got, fsm.Code_QUEUE_FULL)
		}
		for i := range maxQueues / 50 {
			var tasks []*fsm.NewTask
			for k := range 50 {
				n := d.task("p.f", where(fmt.Sprintf("k=%d.%d", i, k)))
				n.Key[0], n.Key[1] = byte(i), byte(k)
				tasks = append(tasks, n)
			}
			d.queue(tasks...)
		}
		requests := asked(
			submit(d.task("p.f", where("k=v"))), submit(d.task("p.f", where("k=0.0"))), submit(d.task("p.f")))
		term.commit(requests)
		for i, want := range []fsm.Code{fsm.Code_QUEUE_FULL, fsm.Code_OK, fsm.Code_OK} {
			if got := requests.outs[i].GetCode(); got != want {
				t.Errorf("request %d: got %v, want %v", i, got, want)
			}
		}
	})
}

// TestTooManyLaterQueues checks that the queues of delayed tasks are limited, too.
func TestTooManyLaterQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 4)
		later := func(n *fsm.NewTask) { n.DelayMs = 1000_000 }
		var tasks []*fsm.NewTask
		for i := range maxAllQueues {
			n := d.task("p.f", where(fmt.Sprint("k=", i)), later)
			n.Key[0], n.Key[1] = byte(i), byte(i>>8)
			tasks = append(tasks, n)
		}
		d.queue(tasks...)
		requests := asked(submit(d.task("p.f", where("k=v"), later)), submit(d.task("p.f", where("k=1"), later)))
		term.commit(requests)
		if requests.outs[0].Code != fsm.Code_QUEUE_FULL || requests.outs[1].Code != fsm.Code_OK {
			t.Errorf("got %v, want QUEUE_FULL for other labels, and OK for those of another task", requests.outs)
		}
	})
}

// TestBuildQueueFullInFlight checks that tasks on their way to the log count toward the limit of the
// queue.
func TestBuildQueueFullInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{MaxQueued: 3}, 1)
		first := term.build([]*request{asked(submit(d.task("p.f"), d.task("p.f")))})
		r := asked(submit(d.task("p.f"), d.task("p.f")))
		term.commit(r)
		if got := r.outs[0].Code; got != fsm.Code_QUEUE_FULL {
			t.Errorf("got %v, want QUEUE_FULL: two of three are on their way", got)
		}
		term.flight.remove(first) // the entry failed
		r = asked(submit(d.task("p.f"), d.task("p.f")))
		term.commit(r)
		if got := r.outs[0].Code; got != fsm.Code_OK {
			t.Errorf("got %v, want OK", got)
		}
	})
}

// sentAgain returns a copy of a command, as if a client repeated it.
func sentAgain(c *fsm.Command) *fsm.Command { return proto.Clone(c).(*fsm.Command) }

// TestBuildRepeatsPassLimits: if a client misses the answer to a request, for example because the leader
// died, it can send the request again. It gets the tasks of the first request, even if the queue or the
// disk is full by now.
func TestBuildRepeatsPassLimits(t *testing.T) {
	queueFull := func(d *desk) { d.cfg.MaxQueued = 1 }
	diskFull := func(d *desk) {
		if err := d.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, DiskLow: true}); err != nil {
			d.t.Fatal(err)
		}
	}
	alice := &fsm.Actor{User: "alice"}
	named := func(n *fsm.NewTask) { n.CustomId = "mine" }
	keyed := func(tasks ...*fsm.NewTask) *fsm.Command {
		c := submit(tasks...)
		c.GetSubmit().IdempotencyKey, c.GetSubmit().KeepKeyMs = "once", time.Hour.Milliseconds()
		c.Actor = alice
		return c
	}
	raiseLevel := &fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}}
	workflow := func(d *desk, n byte, key string) *fsm.Command {
		d.apply(raiseLevel)
		step := &fsm.NewStep{Step: &fsm.Step{Name: "a"}, Task: d.task("p.f")}
		return &fsm.Command{Actor: alice, Kind: &fsm.Command_WorkflowStart{WorkflowStart: &fsm.WorkflowStart{
			Key: (&fsm.Key{0: 200, 1: n})[:], Steps: []*fsm.NewStep{step}, IdempotencyKey: key, KeepKeyMs: time.Hour.Milliseconds(),
		}}}
	}
	for name, calls := range map[string]func(d *desk) (first, again *fsm.Command){
		"a workflow": func(d *desk) (*fsm.Command, *fsm.Command) {
			c := workflow(d, 1, "")
			return c, sentAgain(c)
		},
		"an Idempotency-Key of a workflow": func(d *desk) (*fsm.Command, *fsm.Command) {
			return workflow(d, 1, "once"), workflow(d, 2, "once")
		},
		"steps that run again": func(d *desk) (*fsm.Command, *fsm.Command) {
			d.apply(workflow(d, 1, ""))
			w, next := fsm.Key{0: 200, 1: 1}, fsm.Key{0: 200, 1: 2}
			d.apply(&fsm.Command{Kind: &fsm.Command_WorkflowCancel{WorkflowCancel: &fsm.WorkflowCancel{Key: w[:]}}})
			c := &fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: &fsm.WorkflowRerun{
				Key: w[:], Steps: []*fsm.RerunStep{{Key: next[:]}},
			}}}
			return c, sentAgain(c)
		},
		"a schedule that a user runs now": func(d *desk) (*fsm.Command, *fsm.Command) {
			d.apply(raiseLevel)
			d.apply(put("s", "@hourly"))
			c := &fsm.Command{Kind: &fsm.Command_ScheduleFire{ScheduleFire: &fsm.ScheduleFire{
				Name: "s", Version: d.state.Schedule("s").Version, Task: d.task("p.f"),
			}}}
			return c, sentAgain(c)
		},
		"the same call": func(d *desk) (*fsm.Command, *fsm.Command) {
			c := submit(d.task("p.f"))
			return c, sentAgain(c)
		},
		"a batch": func(d *desk) (*fsm.Command, *fsm.Command) {
			c := submit(d.task("p.f"), d.task("p.f"))
			return c, sentAgain(c)
		},
		"an id of the client's choice": func(d *desk) (*fsm.Command, *fsm.Command) {
			return submit(d.task("p.f", named)), submit(d.task("p.f", named))
		},
		"an Idempotency-Key": func(d *desk) (*fsm.Command, *fsm.Command) {
			return keyed(d.task("p.f")), keyed(d.task("p.f"))
		},
		"an Idempotency-Key of a batch": func(d *desk) (*fsm.Command, *fsm.Command) {
			return keyed(d.task("p.f"), d.task("p.f")), keyed(d.task("p.f"), d.task("p.f"))
		},
	} {
		for limit, apply := range map[string]func(*desk){"queue full": queueFull, "disk full": diskFull} {
			runWithFakeTime(t, name+"/"+limit, func(t *testing.T) {
				d, old := lead(t, Config{}, 1)
				first, again := calls(d)
				other := submit(d.task("p.f"))
				d.queue(d.task("p.f")) // now one task is enough to fill the queue
				r := asked(first)
				old.commit(r)
				next := d.term()
				apply(d)
				repeat, fresh := asked(again), asked(other)
				next.commit(repeat, fresh)
				if got := repeat.outs[0]; got.Code != fsm.Code_OK || !slices.Equal(got.Ids, r.outs[0].Ids) {
					t.Errorf("the repeat got %v, want the tasks %v", got, r.outs[0].Ids)
				}
				if got := fresh.outs[0].Code; got != fsm.Code_QUEUE_FULL && got != fsm.Code_DISK_FULL {
					t.Errorf("a new task got %v, want a refusal", got)
				}
			})
			runWithFakeTime(t, name+"/"+limit+", in flight", func(t *testing.T) {
				d, term := lead(t, Config{}, 1)
				first, again := calls(d)
				d.queue(d.task("p.f"))
				r, repeat, twice := asked(first), asked(again), asked(sentAgain(again))
				e := term.build([]*request{r})
				apply(d)
				later := term.build([]*request{repeat, twice})
				term.propose(t.Context(), e)
				term.propose(t.Context(), later)
				for _, got := range []*fsm.Outcome{repeat.outs[0], twice.outs[0]} {
					if got.Code != fsm.Code_OK || !slices.Equal(got.Ids, r.outs[0].Ids) {
						t.Errorf("the repeat got %v, want the tasks %v", got, r.outs[0].Ids)
					}
				}
			})
		}
	}
}

func TestBuildQueueFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{MaxQueued: 5, MaxQueuedBytes: 1000}, 1)
		two := func() *fsm.Command { return submit(d.task("p.f"), d.task("p.f")) }
		large := submit(d.task("p.f", argsOf(`{"x":"`+strings.Repeat("x", 1000)+`"}`)))
		r := asked(two(), two(), two(), submit(d.task("p.f")), large)
		e := term.commit(r)
		for i, want := range []fsm.Code{fsm.Code_OK, fsm.Code_OK, fsm.Code_QUEUE_FULL, fsm.Code_OK, fsm.Code_QUEUE_FULL} {
			if got := r.outs[i].Code; got != want {
				t.Errorf("command %d of 2, 2, 2, 1 tasks and a large one: got %v, want %v", i+1, got, want)
			}
		}
		if got := len(e.cmds); got != 3 {
			t.Errorf("the entry has %d commands, want the 3 accepted", got)
		}
		// Results are accepted although the queue is full, because they make room.
		done := asked(finish(fsm.Key(e.cmds[0].GetSubmit().Tasks[0].Key), 1, time.Second))
		term.commit(done)
		if got := done.outs[0].Code; got != fsm.Code_OK {
			t.Errorf("an outcome: got %v, want OK", got)
		}
		again := asked(submit(d.task("p.f")))
		term.commit(again)
		if got := again.outs[0].Code; got != fsm.Code_OK {
			t.Errorf("after one has finished: got %v, want OK", got)
		}
	})
}

// TestWorkflowQueueFull: the queue must have room for all steps of a workflow. A command that is sent
// again needs no more room.
func TestWorkflowQueueFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{MaxQueued: 5}, 1)
		defer d.close()
		r := asked(startWorkflow(6))
		if term.commit(r); r.outs[0].Code != fsm.Code_QUEUE_FULL {
			t.Errorf("a workflow with 6 steps was answered with %v", r.outs[0])
		}
		for range 2 {
			r = asked(startWorkflow(4))
			if term.commit(r); r.outs[0].Code != fsm.Code_OK {
				t.Errorf("a workflow with 4 steps was answered with %v", r.outs[0])
			}
		}
	})
}

// TestRerunQueueFull: steps that run again need room in the queue, too.
func TestRerunQueueFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{MaxQueued: 3}, 1)
		defer d.close()
		term.commit(asked(startWorkflow(2)))
		term.commit(asked(&fsm.Command{Kind: &fsm.Command_WorkflowCancel{WorkflowCancel: &fsm.WorkflowCancel{Key: workflowKey[:]}}}))
		d.queue(d.task("p.f"), d.task("p.f"))
		one, two := workflowKey.At(10), workflowKey.At(11)
		r := asked(&fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: &fsm.WorkflowRerun{
			Key: workflowKey[:], Steps: []*fsm.RerunStep{{Step: 0, Key: one[:]}, {Step: 1, Key: two[:]}},
		}}})
		if term.commit(r); r.outs[0].Code != fsm.Code_QUEUE_FULL {
			t.Errorf("got %v, want QUEUE_FULL", r.outs[0])
		}
	})
}

// TestPartsAhead: the fuller the queue is, the fewer parts a step may queue, so that there is room for
// other tasks.
func TestPartsAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{MaxQueued: 10}, 1)
		defer d.close()
		for _, want := range []int{maxPartsAhead, fewPartsAhead, 0} {
			if got := term.maxPartsAhead(&fsm.Task{}); got != want {
				t.Errorf("with %d tasks, a step may have %d parts ahead, want %d", d.state.Counts().Live, got, want)
			}
			d.queue(d.task("p.f"), d.task("p.f"), d.task("p.f"), d.task("p.f"), d.task("p.f"))
		}
	})
}

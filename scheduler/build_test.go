package scheduler

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"pytasks/fsm"
)

// lead returns a scheduler and its term as the leader. The leader's loop does not run: the test builds
// each log entry.
func lead(t *testing.T, cfg Config, slots ...uint32) (*desk, *term) {
	t.Helper()
	d := newDesk(t, cfg, slots...)
	t.Cleanup(d.close)
	return d, d.term()
}

// asked returns a request with the commands of one call.
func asked(cmds ...*fsm.Command) *request {
	return &request{cmds: cmds, outs: make([]*fsm.Outcome, len(cmds)), done: make(chan struct{})}
}

// commit builds an entry from requests and writes it to the log.
func (t *term) commit(rs ...*request) *entry {
	e := t.build(rs)
	t.propose(context.Background(), e)
	return e
}

// places returns the node of each task that an entry assigns.
func (e *entry) places() map[byte]uint32 {
	places := map[byte]uint32{}
	for _, p := range e.Assignments {
		places[p.Key[15]] = p.NodeBoot.Node
	}
	return places
}

// TestBuildAssignsAtOnce checks that one entry queues a task and assigns it if a slot is free, and
// that the node is notified.
func TestBuildAssignsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1, 1)
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}},
			&fsm.Command{Kind: &fsm.Command_UserPut{UserPut: &fsm.UserPut{Name: "ann", PasswordHash: "x"}}})
		epoch := d.state.User("ann").Epoch
		tasks := []*fsm.NewTask{d.task("p.f"), d.task("p.f"), d.task("p.f")}
		r := asked(submit(tasks[0]), submit(tasks[1], tasks[2]))
		for _, c := range r.cmds {
			c.Actor = &fsm.Actor{User: "ann"}
		}
		e := term.commit(r)
		if len(e.cmds) != 2 || len(e.Assignments) != 2 || r.err != nil || len(r.outs[1].Ids) != 2 {
			t.Fatalf("got %d commands, %d placed, %v %v", len(e.cmds), len(e.Assignments), r.outs, r.err)
		}
		d.is(fsm.Status_STARTED, keysOf(tasks[:2]...)...)
		d.is(fsm.Status_PENDING, keysOf(tasks[2])...)
		if d.record(fsm.Key(tasks[0].Key)).NodeBoot.Node == d.record(fsm.Key(tasks[1].Key)).NodeBoot.Node {
			t.Error("both went to one node of one slot")
		}
		for _, id := range []string{"id1", "id2"} {
			n := d.cluster.nudges[id]
			if len(n) != 1 || len(n[0].Tasks) != 1 || n[0].Index != d.state.Applied() {
				t.Errorf("%s was told %v, want its task at index %d", id, n, d.state.Applied())
				continue
			}
			told := n[0].Tasks[0]
			got := d.record(fsm.Key(told.Key))
			if told.Attempt != 1 || told.Type != "p.f" || string(told.Args) != "{}" ||
				told.NodeBoot.Boot != 1 || told.NodeBoot.Node != got.NodeBoot.Node ||
				told.Owner != "ann" || told.OwnerEpoch != epoch || got.OwnerEpoch != epoch {
				t.Errorf("%s was told %v of the task %v", id, told, got)
			}
		}
	})
}

// TestBuildInCancelledRun checks that no node hears of a task that the leader has placed, but that Apply revokes, and
// that its slot is free for the next task.
func TestBuildInCancelledRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level4}}},
			&fsm.Command{Kind: &fsm.Command_RunReport{RunReport: &fsm.RunReport{Name: "r", Program: &fsm.RunProgram{}}}},
			&fsm.Command{Kind: &fsm.Command_RunCancel{RunCancel: &fsm.RunCancel{Name: "r"}}})
		late, next := d.task("p.f", func(n *fsm.NewTask) { n.Run = "r" }), d.task("p.f")
		term.commit(asked(submit(late)))
		d.is(fsm.Status_REVOKED, keysOf(late)...)
		for _, notice := range d.cluster.nudges["id1"] {
			if len(notice.Tasks) > 0 {
				t.Errorf("the node was told %v, want no task", notice)
			}
		}
		term.commit(asked(submit(next)))
		d.is(fsm.Status_STARTED, keysOf(next)...)
	})
}

// TestBuildFirstInFirstOut checks that a new task waits behind those that need the same pack, but
// not behind others.
func TestBuildFirstInFirstOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		waiting := d.queue(d.task("p.f"))
		late, other := d.task("p.g"), d.task("q.f")
		e := term.build([]*request{asked(submit(late))})
		if got := e.places(); len(got) != 1 || got[waiting[0][15]] != 1 {
			t.Errorf("placed %v, want the one that waited", got)
		}
		term.flight.remove(e)
		d.apply(assign(waiting[0], 1, 1))
		d.apply(finish(waiting[0], 1, time.Second))
		e = term.build([]*request{asked(submit(other))})
		if got := e.places(); len(got) != 1 || got[other.Key[15]] != 1 {
			t.Errorf("placed %v, want the one of the other pack", got)
		}
	})
}

// TestBuildIgnoresCallersNode checks that the leader chooses the node itself, even if a command already
// names one. That can happen if the command was first sent to an earlier leader.
func TestBuildIgnoresCallersNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		task := d.task("p.f", placed(99))
		late := d.task("p.f", placed(99), delayed(time.Hour))
		term.build([]*request{asked(submit(task), submit(late))})
		if task.NodeBoot.GetNode() != 1 || late.NodeBoot != nil {
			t.Errorf("the places are %v and %v, want node 1 and none", task.NodeBoot, late.NodeBoot)
		}
	})
}

// TestBuildAssignsPending checks that free slots go to pending tasks by priority, then by age. A task
// that was handed back gets a new attempt number.
func TestBuildAssignsPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 2, 1)
		keys := d.queue(d.task("p.f", prio(1)), d.task("p.f"), d.task("q.f", prio(9)), d.task("p.f"), d.task("p.f"))
		e := term.commit()
		var order []byte
		for _, c := range e.cmds {
			order = append(order, c.GetAssign().Key[15])
		}
		if want := []byte{3, 2, 4}; !slices.Equal(order, want) {
			t.Errorf("assigned %v, want %v", order, want)
		}
		d.is(fsm.Status_STARTED, keys[1], keys[2], keys[3])
		d.is(fsm.Status_PENDING, keys[0], keys[4])

		d.apply(finish(keys[1], 1, time.Second))
		d.apply(&fsm.Command{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{Key: keys[2][:], Attempt: 1, Reason: fsm.ReasonNotStarted}}})
		term.commit()
		if got := d.record(keys[2]); got.Status != fsm.Status_STARTED || got.Attempt != 2 {
			t.Errorf("the one handed back is %v in attempt %d, want STARTED in attempt 2", got.Status, got.Attempt)
		}
		d.is(fsm.Status_STARTED, keys[4])
		d.is(fsm.Status_PENDING, keys[0])
	})
}

// TestBuildOldestNowAndThen checks that every 16th assignment goes to the oldest task, whatever its
// priority.
func TestBuildOldestNowAndThen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 40)
		low := d.queue(d.task("p.f", prio(0)), d.task("p.f", prio(0)), d.task("p.f", prio(0)))
		for range 60 {
			d.queue(d.task("p.f", prio(9)))
		}
		e := term.build(nil)
		var at []int
		for i, c := range e.cmds {
			if slices.Contains(low, fsm.Key(c.GetAssign().Key)) {
				at = append(at, i+1)
			}
		}
		if want := []int{16, 32}; len(e.cmds) != 40 || !slices.Equal(at, want) {
			t.Errorf("of %d assignments those numbered %v went to low priorities, want of 40 the numbers %v", len(e.cmds), at, want)
		}
	})
}

// TestBuildEligibility checks that tasks wait for a node that has their pack, is alive and accepts
// tasks. They do not delay tasks for other packs.
func TestBuildEligibility(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 4, 4)
		lost := d.queue(d.task("r.f"))
		d.apply(&fsm.Command{Kind: &fsm.Command_NodeDrain{NodeDrain: &fsm.NodeDrain{NodeBoot: &fsm.NodeBoot{Node: 2, Boot: 1}, Draining: true}}})
		keys := d.queue(d.task("p.f"), d.task("p.f"), d.task("p.f"))
		term.commit()
		d.is(fsm.Status_PENDING, lost[0])
		for _, k := range keys {
			if got := d.record(k).NodeBoot.GetNode(); got != 1 {
				t.Errorf("task %d went to node %d, want 1: the other one drains", k[15], got)
			}
		}
	})
}

// TestBuildRetriesElsewhere checks that a retry avoids the node where the task failed.
func TestBuildRetriesElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 8, 8)
		keys := d.queue(d.task("p.f", retries(&fsm.Retry{MaxAttempts: 3}), placed(2)))
		d.apply(submit(d.task("p.f", placed(1)), d.task("p.f", placed(1)))) // node 1 has the higher load
		d.apply(fail(keys[0], 1))
		term.commit() // the tick makes the task pending
		term.commit()
		if got := d.record(keys[0]); got.Status != fsm.Status_STARTED || got.NodeBoot.Node != 1 || got.Attempt != 2 {
			t.Errorf("it is %v in attempt %d on node %d, want STARTED in attempt 2 on node 1", got.Status, got.Attempt, got.NodeBoot.Node)
		}
	})
}

// TestBuildCountsInFlight checks that the leader does not assign tasks and slots again while an earlier
// entry that uses them is on its way to the log. If that entry fails, they are free again.
func TestBuildCountsInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 2)
		keys := d.queue(d.task("p.f"), d.task("p.f"), d.task("p.f"))
		placed := d.task("q.f")
		first := term.build(nil)
		second := term.build([]*request{asked(submit(placed))})
		if len(first.cmds) != 2 || len(second.Assignments) != 0 {
			t.Fatalf("%d were assigned, then %v, want 2 and none", len(first.cmds), second.places())
		}
		d.apply(nodeUp(2, 8))
		d.beat(2)
		third := term.build(nil)
		if got := third.places(); len(got) != 1 || got[keys[2][15]] != 2 {
			t.Fatalf("with more slots %v were assigned, want the third task alone to node 2", got)
		}
		d.apply(&fsm.Command{Kind: &fsm.Command_NodeDown{NodeDown: &fsm.NodeDown{NodeBoot: &fsm.NodeBoot{Node: 2, Boot: 1}}}})
		for _, e := range []*entry{third, second, first} { // as if they had failed
			term.flight.remove(e)
		}
		again := term.build(nil)
		if got := again.places(); len(got) != 2 || got[keys[0][15]] == 0 || got[keys[1][15]] == 0 {
			t.Errorf("then %v were assigned, want the first two again", got)
		}
	})
}

// TestBuildAhead checks that short tasks may wait at a node for a slot, but long ones may not.
// Entries in flight count in both cases.
func TestBuildAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		d.teach(term, "p.short", time.Millisecond)
		var short []*fsm.NewTask
		for range 160 {
			short = append(short, d.task("p.short"))
		}
		e := term.build([]*request{asked(submit(short...), submit(d.task("p.long")))})
		if got := len(e.Assignments); got != 151 {
			t.Errorf("%d tasks of 1 ms were given to one slot, want 151: one and 150 ms ahead", got)
		}
		term.flight.remove(e)
		e = term.build([]*request{asked(submit(d.task("p.long"), d.task("p.short")))})
		if len(e.Assignments) != 1 || e.Assignments[0].Type != "p.long" {
			t.Errorf("%v were given to one slot, want the long task alone", e.places())
		}
		term.flight.remove(e)
		d.queue(d.task("p.long", placed(1)))
		if e := term.build([]*request{asked(submit(d.task("p.short")))}); len(e.Assignments) != 0 {
			t.Errorf("%v went behind a long task, want none", e.places())
		}
	})
}

// TestBuildNothingAheadOfStuckSlots: a node hands back waiting tasks if its slots stay busy for longer
// than expected. Until one of its attempts ends, the leader must not send it more tasks than it has
// slots. Otherwise the same tasks would be assigned and handed back as fast as the log can write.
func TestBuildNothingAheadOfStuckSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		d.teach(term, "p.short", time.Millisecond)
		var tasks []*fsm.NewTask
		for range 10 {
			tasks = append(tasks, d.task("p.short"))
		}
		term.commit(asked(submit(tasks...)))
		keys := keysOf(tasks...)
		d.is(fsm.Status_STARTED, keys...)
		for _, k := range keys[1:] {
			d.apply(&fsm.Command{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{Key: k[:], Attempt: 1, Reason: fsm.ReasonNotStarted}}})
		}
		if e := term.commit(); len(e.Assignments) != 0 {
			t.Errorf("%v were given again to the node that had no slot for them, want none", e.places())
		}
		d.apply(finish(keys[0], 1, time.Second))
		term.commit()
		d.is(fsm.Status_STARTED, keys[1:]...)
	})
}

// TestBuildNeedsHeartbeat checks that a new leader assigns no tasks to nodes before their first
// heartbeat.
func TestBuildNeedsHeartbeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := lead(t, Config{}, 1)
		term := newTerm(d.Scheduler, 2)
		keys := d.queue(d.task("p.f"))
		if e := term.build(nil); len(e.Assignments) != 0 {
			t.Errorf("%v were given to a node that may be dead", e.places())
		}
		d.Scheduler.term.Store(term)
		d.beat(1)
		term.commit()
		d.is(fsm.Status_STARTED, keys...)
	})
}

// TestBuildFullEntries checks that an entry has a limited number of assignments, and that the next
// entry has the rest.
func TestBuildFullEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 4000)
		var tasks []*fsm.NewTask
		for i := range 2700 {
			n := d.task("p.f")
			n.Key[12], n.Key[13] = 1, byte(i/256)
			tasks = append(tasks, n)
		}
		d.apply(submit(tasks...))
		if got := len(term.commit().cmds); got != maxEntryCommands {
			t.Errorf("the first entry has %d commands, want %d", got, maxEntryCommands)
		}
		if got := len(term.commit().cmds); got != 2700-maxEntryCommands {
			t.Errorf("the second entry has %d commands, want %d", got, 2700-maxEntryCommands)
		}
	})
}

func assign(k fsm.Key, attempt, node uint32) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_Assign{Assign: &fsm.Assign{Key: k[:], Attempt: attempt, NodeBoot: &fsm.NodeBoot{Node: node, Boot: 1}}}}
}

// TestBuildTicksOnce checks that only one entry in flight has a Tick.
func TestBuildTicksOnce(t *testing.T) { synctest.Test(t, testBuildTicksOnce) }

func testBuildTicksOnce(t *testing.T) {
	now := time.Unix(1000, 0)
	d, term := lead(t, Config{Now: func() time.Time { return now }}, 1)
	keys := d.queue(d.task("p.f", delayed(time.Second)))
	if e := term.build(nil); e.hasTick || len(e.cmds) > 0 {
		t.Errorf("an entry of %v before anything is due", e.cmds)
	}
	now = now.Add(time.Second)
	first, second := term.build(nil), term.build(nil)
	if !first.hasTick || second.hasTick || len(second.cmds) > 0 {
		t.Fatalf("ticks: %v then %v, want one", first.cmds, second.cmds)
	}
	term.flight.remove(second)
	term.propose(t.Context(), first)
	d.is(fsm.Status_PENDING, keys...)
	term.commit()
	d.is(fsm.Status_STARTED, keys...)
}

// TestBuildTimeGoesOn checks that the times of entries never go back.
func TestBuildTimeGoesOn(t *testing.T) { synctest.Test(t, testBuildTimeGoesOn) }

func testBuildTimeGoesOn(t *testing.T) {
	now := time.Unix(1000, 0)
	_, term := lead(t, Config{Now: func() time.Time { return now }})
	if got := term.build(nil).now; got != 1_000_000 {
		t.Errorf("got %d, want 1000000", got)
	}
	now = now.Add(-time.Minute)
	if got := term.build(nil).now; got != 1_000_000 {
		t.Errorf("after the clock was set back: got %d, want 1000000", got)
	}
}

// TestBuildDrawsRetries checks that the leader sets the delay before a failed attempt is retried.
func TestBuildDrawsRetries(t *testing.T) { synctest.Test(t, testBuildDrawsRetries) }

func testBuildDrawsRetries(t *testing.T) {
	now := time.Unix(1000, 0)
	d, term := lead(t, Config{Now: func() time.Time { return now }}, 1)
	keys := d.queue(d.task("p.f", placed(1), retries(&fsm.Retry{MaxAttempts: 3, InitialMs: 500, Factor: 2})))
	term.commit(asked(fail(keys[0], 1)))
	if got := d.record(keys[0]); got.Status != fsm.Status_RETRY || got.DueMs != 1_000_500 {
		t.Errorf("got %v due at %d, want RETRY at 1000500", got.Status, got.DueMs)
	}
	now = now.Add(time.Second)
	term.commit()
	term.commit()
	term.commit(asked(fail(keys[0], 2)))
	if got := d.record(keys[0]); got.Status != fsm.Status_RETRY || got.DueMs != 1_002_000 {
		t.Errorf("the second time: got %v due at %d, want RETRY at 1002000", got.Status, got.DueMs)
	}
}

// TestBuildRetriesAsAsked checks that the wait that the code asked for replaces the retry policy's.
func TestBuildRetriesAsAsked(t *testing.T) { synctest.Test(t, testBuildRetriesAsAsked) }

func testBuildRetriesAsAsked(t *testing.T) {
	now := time.Unix(1000, 0)
	d, term := lead(t, Config{Now: func() time.Time { return now }}, 1)
	keys := d.queue(d.task("p.f", placed(1), retries(&fsm.Retry{MaxAttempts: 3, InitialMs: 500, Factor: 2})))
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
	c := fail(keys[0], 1)
	c.GetFinish().WantsRetry, c.GetFinish().RetryAfterMs = true, 30_000
	term.commit(asked(c))
	if got := d.record(keys[0]); got.Status != fsm.Status_RETRY || got.DueMs != 1_030_000 {
		t.Errorf("got %v due at %d, want RETRY at 1030000", got.Status, got.DueMs)
	}
}

// TestBuildDrawsRetriesInFlight checks the delay if a node applies an entry before the leader does,
// and the task fails at once.
func TestBuildDrawsRetriesInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		task := d.task("p.f", retries(&fsm.Retry{MaxAttempts: 3, InitialMs: 500, Factor: 2}))
		term.build([]*request{asked(submit(task))})
		e := term.build([]*request{asked(fail(fsm.Key(task.Key), 1))})
		if got := e.cmds[len(e.cmds)-1].GetFinish().GetRetryInMs(); got != 500 {
			t.Errorf("the retry waits %d ms, want 500", got)
		}
	})
}

func TestBackoff(t *testing.T) {
	policy := func(initial int64, factor float64, most int64, jitter float64) *fsm.Retry {
		return &fsm.Retry{MaxAttempts: 9, InitialMs: initial, Factor: factor, MaxMs: most, Jitter: jitter}
	}
	for name, c := range map[string]struct {
		r    *fsm.Retry
		n    uint32
		draw float64
		want int64
	}{
		"no policy":             {nil, 1, 0.5, 0},
		"the first":             {policy(100, 2, 0, 0), 1, 0.5, 100},
		"the fourth":            {policy(100, 2, 0, 0), 4, 0.5, 800},
		"at most":               {policy(100, 2, 300, 0), 4, 0.5, 300},
		"a factor below one":    {policy(100, 0.5, 0, 0), 4, 0.5, 100},
		"the least by jitter":   {policy(100, 2, 0, 0.2), 1, 0, 80},
		"the most by jitter":    {policy(100, 2, 0, 0.2), 1, 1, 120},
		"jitter of the maximum": {policy(100, 2, 300, 1), 9, 1, 600},
		"beyond all numbers":    {policy(1<<60, 1000, 0, 1), 90, 1, 1 << 61},
		"never negative":        {policy(100, 2, 0, 1), 1, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			if got := backoff(c.r, c.n, c.draw); got != c.want {
				t.Errorf("got %d ms, want %d", got, c.want)
			}
		})
	}
}

// TestNewerRefused checks that the leader refuses a command that this build does not know, so that
// it never gets into the log. It accepts the other commands of the same call.
func TestNewerRefused(t *testing.T) { synctest.Test(t, testNewerRefused) }

func testNewerRefused(t *testing.T) {
	d, term := lead(t, Config{}, 1)
	field := submit(d.task("p.f"))
	field.GetSubmit().Tasks[0].ProtoReflect().SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1))
	r := asked(&fsm.Command{}, submit(d.task("p.f")), field)
	term.commit(r)
	for i, want := range []fsm.Code{fsm.Code_UPGRADE_NEEDED, fsm.Code_OK, fsm.Code_UPGRADE_NEEDED} {
		if got := r.outs[i].Code; got != want {
			t.Errorf("command %d: %v, want %v", i, got, want)
		}
	}
	if got := d.state.Counts().Live; got != 1 {
		t.Errorf("%d tasks are queued, want 1", got)
	}
}

// workflowKey is the key of the workflow in these tests.
var workflowKey = fsm.Key{0: 1}

// startWorkflow returns a command with a chain of steps that run p.f. The second step refers to the first.
func startWorkflow(steps int) *fsm.Command {
	w := &fsm.WorkflowStart{Key: workflowKey[:]}
	for i := range uint32(steps) {
		s := &fsm.NewStep{Step: &fsm.Step{Name: "s" + string('0'+rune(i))}, Task: &fsm.NewTask{Type: "p.f", Args: []byte(`{}`)}}
		if i > 0 {
			s.Step.After = []uint32{i - 1}
			s.Task.Args = []byte(`{"x":{"$from":"s0"}}`)
		}
		w.Steps = append(w.Steps, s)
	}
	return &fsm.Command{Kind: &fsm.Command_WorkflowStart{WorkflowStart: w}}
}

// leadWorkflows is like lead, at the level that workflows need.
func leadWorkflows(t *testing.T, cfg Config, slots ...uint32) (*desk, *term) {
	d, term := lead(t, cfg, slots...)
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
	return d, term
}

// TestStepsInOneEntry: the entry that starts a workflow also starts its first steps, and the entry that
// finishes a step also starts the next one. The notice to the node already has the result of the first
// step.
func TestStepsInOneEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 2)
		defer d.close()
		r := asked(startWorkflow(2))
		term.commit(r)
		if len(r.outs) != 1 || r.outs[0].Code != fsm.Code_OK {
			t.Fatalf("the outcomes are %v", r.outs)
		}
		d.is(fsm.Status_STARTED, workflowKey.At(1))
		d.is(fsm.Status_SCHEDULED, workflowKey.At(2))
		term.commit(asked(finish(workflowKey.At(1), 1, time.Second)))
		d.is(fsm.Status_STARTED, workflowKey.At(2))
		notices := d.cluster.nudges["id1"]
		if got := string(notices[len(notices)-1].Tasks[0].Args); got != `{"x":1}` {
			t.Errorf("the node is told to run the second step with %s", got)
		}
	})
}

// TestNoStepAfterFailure: the leader puts the end of a step and the start of the next one into the same
// entry. If the first step was cancelled before the entry is applied, the next one must not start.
func TestNoStepAfterFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := leadWorkflows(t, Config{}, 2)
		defer d.close()
		term.commit(asked(startWorkflow(2)))
		e := term.build([]*request{asked(finish(workflowKey.At(1), 1, time.Second))})
		if len(e.cmds) != 2 {
			t.Fatalf("the entry has %d commands, want one for each step", len(e.cmds))
		}
		d.apply(&fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: workflowKey.At(1).String()}}})
		term.propose(t.Context(), e)
		d.is(fsm.Status_SCHEDULED, workflowKey.At(2))
		term.commit(asked(fail(workflowKey.At(1), 1)))
		d.is(fsm.Status_SCHEDULED, workflowKey.At(2))
	})
}

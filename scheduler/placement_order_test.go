package scheduler

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

func limited(key string, running uint32) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.Limit = &fsm.Limit{Key: key, Running: running} }
}

func limitPut(l *fsm.LimitPut) *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_LimitPut{LimitPut: l}}
}

func raise() *fsm.Command {
	return &fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}}
}

// queueFor submits a task for a user.
func (d *desk) queueFor(user string, n *fsm.NewTask) fsm.Key {
	d.t.Helper()
	c := submit(n)
	c.Actor = &fsm.Actor{User: user}
	d.apply(c)
	return fsm.Key(n.Key)
}

// serve assigns tasks to a single slot, one after the other, and returns the last byte of their keys in that
// order. after is called when a task has started.
func (d *desk) serve(t *term, after func(started int)) (order []byte) {
	d.t.Helper()
	for {
		e := t.commit()
		if len(e.Assignments) == 0 {
			return order
		}
		for _, a := range e.Assignments {
			order = append(order, a.Key[15])
			after(len(order))
			d.apply(finish(a.Key, 1, time.Second))
		}
	}
}

// TestTurns checks that a user's tasks start in order, and that users take turns: the first task of
// another user waits for at most one of them, even if it needs another pack or more CPU.
func TestTurns(t *testing.T) {
	for name, opts := range map[string]struct{ ann, bob []func(*fsm.NewTask) }{
		"same needs":   {},
		"another pack": {bob: []func(*fsm.NewTask){func(n *fsm.NewTask) { n.Type = "q.f" }}},
		"other resources": {
			ann: []func(*fsm.NewTask){needing(fsm.Amounts{CPU: 600})}, bob: []func(*fsm.NewTask){needing(fsm.Amounts{CPU: 700})},
		},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d, term := lead(t, Config{}, 1)
			d.apply(raise())
			var want []byte
			for i := range 20 {
				types := []string{"p.f", "p.g", "q.g"} // the order does not depend on the type
				want = append(want, d.queueFor("ann", d.task(types[i%3], opts.ann...))[15])
			}
			var bob []byte
			got := d.serve(term, func(started int) {
				for started == 5 && len(bob) < 4 {
					bob = append(bob, d.queueFor("bob", d.task("p.f", opts.bob...))[15])
				}
			})
			want = slices.Concat(want[:5], bob[:1], want[5:6], bob[1:2], want[6:7], bob[2:3], want[7:8], bob[3:], want[8:])
			if !slices.Equal(got, want) {
				t.Errorf("the tasks started in the order %v, want %v", got, want)
			}
		})
	}
}

// TestTurnsOfScarceRoom checks that a user who keeps starting small tasks still gets a turn on the only
// GPU.
func TestTurnsOfScarceRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{})
		d.apply(raise(), bigNode(1, amounts(2, 64, 1)))
		d.beat(1)
		gpu := needing(amounts(1, 0, 1))
		running := d.queueFor("carl", d.task("p.gpu", gpu))
		term.commit()
		owners := map[fsm.Key]string{}
		for range 6 {
			for _, user := range []string{"ann", "bob"} {
				owners[d.queueFor(user, d.task("p.gpu", gpu))] = user
			}
		}
		var got []string
		for len(owners) > 0 {
			for _, user := range []string{"ann", "dave"} { // on the other CPU
				small := d.queueFor(user, d.task("p.small"))
				term.commit()
				d.apply(finish(small, 1, time.Second))
			}
			d.apply(finish(running, 1, time.Second))
			for _, a := range term.commit().Assignments {
				running = a.Key
				got = append(got, owners[running])
				delete(owners, running)
			}
		}
		if ann := slices.Index(got, "ann"); len(got) != 12 || ann > 1 || strings.Contains(strings.Join(got[:8], " "), "bob bob bob") {
			t.Errorf("the GPU went to %v, want turns", got)
		}
	})
}

// TestLimitKey checks that no more tasks with a key run than its limit allows, even with several entries
// on their way to the log. Tasks that wait for the limit must not delay others.
func TestLimitKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 8)
		d.apply(raise())
		var keys []fsm.Key
		for range 6 {
			keys = append(keys, d.queue(d.task("p.f", limited("a", 3)))...)
		}
		other := d.queue(d.task("p.f"), d.task("p.f", limited("b", 1)), d.task("p.f", limited("b", 1)))
		first, second := term.build(nil), term.build(nil)
		if len(first.Assignments) != 5 || len(second.Assignments) != 0 {
			t.Fatalf("assigned %v, then %v; want five tasks, then none", first.places(), second.places())
		}
		term.propose(t.Context(), second)
		term.propose(t.Context(), first)
		d.is(fsm.Status_STARTED, keys[0], keys[1], keys[2], other[0], other[1])
		d.apply(finish(keys[1], 1, time.Second))
		term.commit()
		d.is(fsm.Status_STARTED, keys[3])
		d.is(fsm.Status_PENDING, keys[4], keys[5], other[2])
		if out := d.apply(assign(keys[4], 1, 1))[0]; out.Code != fsm.Code_INVALID {
			t.Errorf("a fourth task could start: %v", out)
		}
	})
}

// TestLimitType checks that tasks beyond the limit of their type wait, and that no tasks of a paused
// type start.
func TestLimitType(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 8)
		d.apply(raise(), limitPut(&fsm.LimitPut{Type: "p.*", Running: 2}))
		pausePay := &fsm.LimitPut{Type: "q.pay", Paused: true}
		d.apply(limitPut(pausePay))
		var tasks []*fsm.NewTask
		for _, taskType := range []string{"p.f", "p.g", "p.f", "p.g", "q.pay", "q.f"} {
			tasks = append(tasks, d.task(taskType))
		}
		term.commit(asked(submit(tasks...)))
		term.commit()
		keys := keysOf(tasks...)
		d.is(fsm.Status_STARTED, keys[0], keys[1], keys[5])
		d.is(fsm.Status_PENDING, keys[2], keys[3], keys[4])
		pausePay.Paused = false
		d.apply(limitPut(pausePay), finish(keys[0], 1, time.Second))
		term.commit()
		d.is(fsm.Status_STARTED, keys[2], keys[4])
		d.is(fsm.Status_PENDING, keys[3])
	})
}

// TestLimitRate checks that the leader starts the next task as soon as the rate allows, and not earlier.
func TestLimitRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 8)
		d.apply(raise())
		rate := &fsm.Rate{Tasks: 2, PerMs: 60_000}
		var keys []fsm.Key
		for range 3 {
			keys = append(keys, d.queue(d.task("p.f", func(n *fsm.NewTask) { n.Limit = &fsm.Limit{Key: "a", Rate: rate} }))...)
		}
		term.commit()
		d.is(fsm.Status_STARTED, keys[0])
		d.is(fsm.Status_PENDING, keys[1], keys[2])
		due, ok := d.state.NextDue()
		if in := due - d.state.Now(); !ok || in < 29_000 || in > 30_100 {
			t.Errorf("the next task can start in %d ms, want about 30 s", in)
		}
		if e := term.Explain(d.record(keys[1])); !strings.HasPrefix(e.GetReason(), "waits for its turn: at most 2/m tasks with the key a start, and the next one can in 30s") {
			t.Errorf("got %v", e)
		}
	})
}

// TestExplainLimits checks what users are told about a task that waits because of a limit.
func TestExplainLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 8)
		d.apply(raise(), limitPut(&fsm.LimitPut{Type: "q.*", Paused: true}), limitPut(&fsm.LimitPut{Type: "p.g", Running: 1}))
		keys := d.queue(d.task("p.f", limited("customer-42", 1)), d.task("p.f", limited("customer-42", 1)), d.task("q.f"), d.task("p.g"), d.task("p.g"))
		term.commit()
		for i, want := range map[int]string{
			1: "waits for its turn: 1 of 1 tasks with the key customer-42 are running",
			2: "tasks of q are paused: To start them again, use `pytasks limit resume 'q.*'`.",
			4: "waits for its turn: 1 of 1 tasks of p.g are running",
		} {
			e := term.Explain(d.record(keys[i]))
			got := e.GetReason()
			if e.GetAdvice() != "" {
				got += ": " + e.Advice
			}
			if got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	})
}

func TestUrgentTasksOvertake(t *testing.T) {
	withPriority := func(p uint32) func(*fsm.NewTask) { return func(n *fsm.NewTask) { n.Priority = p } }
	for name, c := range map[string]struct {
		backlog    int           // tasks of priority 5 that were assigned as short ones
		later      time.Duration // how long their type takes now
		priority   uint32
		wantPlaced int // of three tasks, on a node with one CPU
	}{
		"short tasks":          {100, time.Millisecond, 9, 1},
		"they have slowed":     {100, 10 * time.Second, 9, 1},
		"the same priority":    {100, time.Millisecond, 5, 0},
		"a lower priority":     {100, 10 * time.Second, 1, 0},
		"the only task is run": {1, 10 * time.Second, 9, 0},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			d, term := lead(t, Config{}, 1)
			d.teach(term, "p.short", time.Millisecond)
			var backlog, urgent []*fsm.NewTask
			for range c.backlog {
				backlog = append(backlog, d.task("p.short", withPriority(5)))
			}
			term.commit(asked(submit(backlog...)))
			d.is(fsm.Status_STARTED, keysOf(backlog...)...)
			d.teach(term, "p.short", c.later)
			for range 3 {
				urgent = append(urgent, d.task("p.urgent", withPriority(c.priority)))
			}
			d.queue(urgent[0]) // the others find a task that waits
			placed := len(term.commit(asked(submit(urgent[1:]...))).Assignments) + len(term.commit().Assignments)
			if placed != c.wantPlaced {
				t.Errorf("got %d tasks assigned, want %d", placed, c.wantPlaced)
			}
		})
	}
}

// busyNode returns a node with one CPU and 17 tasks of 9 ms, and the keys of these and of the pending ones.
func busyNode(t *testing.T, pending int) (*desk, *term, []fsm.Key) {
	d, term := lead(t, Config{}, 1)
	d.teach(term, "p.f", 9*time.Millisecond)
	var tasks []*fsm.NewTask
	for range 17 + pending {
		tasks = append(tasks, d.task("p.f"))
	}
	term.commit(asked(submit(tasks...)))
	keys := keysOf(tasks...)
	d.is(fsm.Status_STARTED, keys[:17]...)
	d.is(fsm.Status_PENDING, keys[17:]...)
	return d, term, keys
}

func finishAll(keys []fsm.Key, attempt uint32) (cmds []*fsm.Command) {
	for _, k := range keys {
		cmds = append(cmds, finish(k, attempt, 9*time.Millisecond))
	}
	return cmds
}

func TestResultsAndSuccessorsShareEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term, keys := busyNode(t, 10)
		term.commit(asked(finishAll(keys[:5], 2)...)) // stale results free nothing
		d.is(fsm.Status_PENDING, keys[17:]...)
		term.commit(asked(finishAll(keys[:5], 1)...))
		d.is(fsm.Status_STARTED, keys[17:22]...)
		d.is(fsm.Status_PENDING, keys[22:]...)
	})
}

func TestNewTasksFollowEmptiedQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term, keys := busyNode(t, 2)
		late := []*fsm.NewTask{d.task("p.f"), d.task("p.f")}
		r := asked(submit(late...))
		e := term.commit(asked(finishAll(keys[:3], 1)...), r)
		d.is(fsm.Status_STARTED, keys[17], keys[18], fsm.Key(late[0].Key))
		d.is(fsm.Status_PENDING, fsm.Key(late[1].Key))
		if e.cmds[len(e.cmds)-1].GetSubmit() == nil || len(r.outs[0].Ids) != 2 {
			t.Errorf("got %v and the outcome %v, want the Submit last and its two ids", e.cmds, r.outs)
		}
	})
}

// TestStateOfRelease checks the order of tasks with a State that has only the methods of the interface.
func TestStateOfRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := lead(t, Config{}, 1)
		want := d.queue(d.task("p.f"), d.task("p.g"), d.task("p.g"), d.task("p.f"))
		term := d.leadWith(struct{ State }{d.state})
		var got []fsm.Key
		for range want {
			got = append(got, term.commit().Pending[0].Key)
			d.apply(finish(got[len(got)-1], 1, time.Second))
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

// TestStateOfReleaseKeepsOrder: such a State does not tell priorities, so no task may count as less urgent.
func TestStateOfReleaseKeepsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := lead(t, Config{}, 1)
		term := d.leadWith(struct{ State }{d.state})
		d.teach(term, "p.f", time.Millisecond)
		d.queue(d.task("p.f", placed(1)), d.task("p.f", placed(1)))
		keys := d.queue(d.task("p.long"))
		term.commit()
		d.is(fsm.Status_PENDING, keys...)
	})
}

package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
)

func sharing(size uint32) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.Resources = &fsm.Resources{Concurrency: size} }
}

// serveGroups is serveFactory at the level that has groups, for nodes with these numbers of CPUs.
func serveGroups(t *testing.T, cpus []float64, story func(f *factory)) {
	t.Helper()
	var nodes []fsm.Amounts
	for _, n := range cpus {
		nodes = append(nodes, amounts(n, 8, 0))
	}
	serveFactory(t, nodes, func(f *factory) {
		f.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level3}}})
		story(f)
	})
}

// batch queues n equal tasks for a user.
func (f *factory) batch(user, taskType string, n int, takes time.Duration, opts ...func(*fsm.NewTask)) []fsm.Key {
	var tasks []*fsm.NewTask
	for range n {
		task, key := f.task(taskType, opts...), fsm.NewKey(time.Now())
		task.Key, f.takes[key] = key[:], takes
		tasks = append(tasks, task)
	}
	c := submit(tasks...)
	c.Actor = &fsm.Actor{User: user}
	f.do(c)
	return keysOf(tasks...)
}

// wantRunning checks how many tasks each node has, in any order of the nodes.
func (f *factory) wantRunning(want ...int) {
	f.t.Helper()
	var got []int
	for _, n := range f.state.Nodes() {
		got = append(got, f.state.Running(n.Number))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		f.t.Fatalf("the nodes have %v tasks, want %v", got, want)
	}
}

func (f *factory) count(status fsm.Status, keys []fsm.Key) (n int) {
	for _, k := range keys {
		if f.record(k).Status == status {
			n++
		}
	}
	return n
}

// staggered queues calls of 2 s that share a process among four, and lets them start at different times.
// So their processes never run empty by themselves.
func (f *factory) staggered(n int, opts ...func(*fsm.NewTask)) []fsm.Key {
	calls := f.batch("ann", "p.call", n, 2*time.Second, append(opts, sharing(4))...)
	for i := range 16 {
		f.takes[calls[i]] = time.Duration(i%4+1) * time.Second / 2
	}
	f.run(3 * time.Second)
	return calls
}

func (f *factory) run(d time.Duration) {
	for range d / (250 * time.Millisecond) {
		f.step(250 * time.Millisecond)
	}
}

func TestGroupsSpread(t *testing.T) {
	serveGroups(t, []float64{2, 2, 2}, func(f *factory) {
		f.batch("ann", "p.a", 10, time.Hour, sharing(40))
		f.wantRunning(0, 0, 10)
		f.batch("bob", "p.b", 80, time.Hour, sharing(40))
		f.wantRunning(30, 30, 30)
		f.end()
		f.lead()
		f.batch("ann", "q.alone", 3, time.Hour) // each node has one CPU left
		f.wantRunning(31, 31, 31)
		calls := f.batch("ann", "p.a", 31, time.Hour, sharing(40))
		f.wantRunning(41, 41, 41)
		if got, want := f.Explain(f.record(calls[30])).Reason, "starts when one of 123 running tasks ends"; got != want {
			t.Errorf("the last call %q, want %q", got, want)
		}
	})
}

func TestPartlyEmptyProcesses(t *testing.T) {
	serveGroups(t, []float64{2}, func(f *factory) {
		holds := func(processes uint32) {
			group := &fsm.HeldGroup{Pack: "p", Resources: &fsm.Resources{Concurrency: 4}, Reservations: processes}
			h := &fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, Groups: []*fsm.HeldGroup{group}}
			if err := f.Heartbeat(h); err != nil {
				t.Fatal(err)
			}
			f.do()
		}
		f.batch("ann", "p.call", 3, time.Hour, sharing(4))
		holds(2)
		alone := f.submit("q.alone", time.Hour)
		f.is(fsm.Status_PENDING, alone)
		holds(1)
		f.is(fsm.Status_STARTED, alone)
	})
}

func TestGroupYields(t *testing.T) {
	for name, opt := range map[string]func(*fsm.NewTask){"to a task": prio(5), "to another group": sharing(3)} {
		for _, cpus := range []float64{1, 2} {
			t.Run(fmt.Sprint(name, cpus), func(t *testing.T) {
				serveGroups(t, []float64{cpus}, func(f *factory) {
					calls := f.staggered(60)
					other := f.batch("bob", "p.other", 1, time.Hour, opt)[0]
					f.run(yieldAfter + upkeepEvery)
					if why := f.Explain(f.record(other)); why != nil && !strings.Contains(why.Reason, "share a process") {
						t.Errorf("the task %q, want that it waits for a process", why.Reason)
					}
					f.run(3 * time.Second)
					f.is(fsm.Status_STARTED, other)
					if got, want := f.count(fsm.Status_STARTED, calls), 4*int(cpus-1); got != want {
						t.Errorf("%d calls run beside it, want %d", got, want)
					}
				})
			})
		}
	}
}

func TestGroupKeepsItsPriority(t *testing.T) {
	serveGroups(t, []float64{1}, func(f *factory) {
		f.staggered(40, prio(9))
		other := f.batch("bob", "p.other", 1, time.Hour)
		f.run(6 * time.Second)
		f.is(fsm.Status_PENDING, other...)
	})
}

// TestGroupAndTasksShareANode: both have a long queue, and each gets half of the node.
func TestGroupAndTasksShareANode(t *testing.T) {
	serveGroups(t, []float64{4}, func(f *factory) {
		calls := f.staggered(160)
		tasks := f.batch("bob", "p.alone", 30, time.Second)
		f.run(8 * time.Second)
		for range 8 {
			f.run(time.Second / 2)
			if c, a := f.count(fsm.Status_STARTED, calls), f.count(fsm.Status_STARTED, tasks); c != 8 || a != 2 {
				t.Fatalf("%d calls and %d tasks run, want 8 and 2", c, a)
			}
		}
	})
}

func TestGroupStartsAmongShortTasks(t *testing.T) {
	serveGroups(t, []float64{1}, func(f *factory) {
		short := f.batch("bob", "p.short", 60, 15*time.Millisecond)
		for i, k := range short { // they end one by one, so that some always wait at the node
			f.ends[k] = time.Now().Add(time.Duration(i) * 250 * time.Millisecond)
		}
		f.run(time.Second)
		calls := f.batch("ann", "p.call", 4, time.Hour, sharing(4))
		f.run(4 * time.Second)
		f.is(fsm.Status_STARTED, calls...)
	})
}

func TestOnlyTasksThatFailWithTheirNodeAreConfirmed(t *testing.T) {
	serveGroups(t, []float64{2}, func(f *factory) {
		once := retries(&fsm.Retry{MaxAttempts: 1, On: &fsm.RetryOn{}})
		keys := []fsm.Key{f.submit("p.f", 0), f.submit("p.f", time.Hour, once), f.submit("p.f", time.Hour, once)}
		if f.record(keys[0]).Unconfirmed {
			t.Error("a task that may run twice must be confirmed")
		}
		f.run(time.Second)
		if !f.record(keys[1]).Unconfirmed || !f.record(keys[2]).Unconfirmed {
			t.Error("a task that never runs twice needs no confirmation")
		}
	})
}

func TestDeadlockEndsAWholeProcess(t *testing.T) {
	serveGroups(t, []float64{2}, func(f *factory) {
		held := &fsm.Resources{CpuMilli: 1000, Memory: amounts(0, 6, 0).Memory, Concurrency: 4}
		callers := f.batch("ann", "p.caller", 3, time.Hour, func(n *fsm.NewTask) { n.Resources = held })
		called := f.submit("p.called", time.Hour, needing(amounts(1, 6, 0)))
		for range deadlockAfter/time.Second + 2 {
			if err := f.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, Lending: held}); err != nil {
				f.t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		f.is(fsm.Status_FAILURE, callers...)
		f.is(fsm.Status_STARTED, called)
	})
}

func TestLeaderWithAWarmWorkerConfirmsNothing(t *testing.T) {
	serveGroups(t, []float64{2, 2}, func(f *factory) {
		f.end()
		f.cfg.Self, f.cfg.WarmProcesses = "id1", func(fsm.QueueKey) int { return 1 }
		f.lead()
		confirmed := map[uint32]int{}
		for _, k := range f.batch("ann", "p.f", 4, time.Hour, retries(&fsm.Retry{MaxAttempts: 1, On: &fsm.RetryOn{}})) {
			if task := f.record(k); !task.Unconfirmed {
				confirmed[task.NodeBoot.GetNode()]++
			}
		}
		if len(confirmed) != 1 || confirmed[1] != 1 {
			t.Errorf("these many tasks need no confirmation, by node: %v; want one on node 1", confirmed)
		}
	})
}

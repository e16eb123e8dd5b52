package scheduler

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/scheduler/internal/placement"
)

// The tests in the files placement_*_test.go check the rules of package placement with a leader and a real state.
// These are the limits that they expect.
const (
	reserveAfter, deadlockAfter = time.Minute, time.Minute
	yieldAfter, rescanAfter     = time.Second, 2 * time.Second
	maxPassedOver               = 256
)

// factory runs the tasks that a leader assigns: each takes some time, and then succeeds.
type factory struct {
	*reign
	takes map[fsm.Key]time.Duration
	ends  map[fsm.Key]time.Time // when the running tasks end
	began map[fsm.Key]time.Time
	calls map[fsm.Key][]fsm.Key // the tasks for which a task waits
}

// serveFactory runs story with a leader and nodes that have some resources.
func serveFactory(t *testing.T, nodes []fsm.Amounts, story func(f *factory)) {
	t.Helper()
	serve(t, Config{}, nil, func(t *testing.T, r *reign) {
		f := &factory{r, map[fsm.Key]time.Duration{}, map[fsm.Key]time.Time{}, map[fsm.Key]time.Time{}, map[fsm.Key][]fsm.Key{}}
		r.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
		for i, has := range nodes {
			r.apply(bigNode(i+1, has))
			r.beat(uint32(i + 1))
		}
		synctest.Wait()
		story(f)
	})
}

// submit queues a task that takes some time.
func (f *factory) submit(taskType string, takes time.Duration, opts ...func(*fsm.NewTask)) fsm.Key {
	n := f.task(taskType, opts...)
	key := fsm.NewKey(time.Now())
	n.Key = key[:]
	f.takes[key] = takes
	f.do(submit(n))
	return key
}

// step lets time pass, and ends the tasks that are done. It returns how many have ended.
func (f *factory) step(d time.Duration) (ended int) {
	time.Sleep(d)
	for _, n := range f.state.Nodes() {
		f.report(n.Number)
		for _, a := range f.state.Assigned(n.Number) {
			end, known := f.ends[a.Key]
			switch {
			case f.waits(a.Key):
			case !known:
				f.began[a.Key], f.ends[a.Key] = time.Now(), time.Now().Add(f.takes[a.Key])
			case !time.Now().Before(end):
				f.do(finish(a.Key, a.Attempt, f.takes[a.Key]))
				ended++
			}
		}
	}
	synctest.Wait()
	return ended
}

// waits reports whether a task waits for others.
func (f *factory) waits(k fsm.Key) bool {
	return slices.ContainsFunc(f.calls[k], func(called fsm.Key) bool { return !f.record(called).Status.Final() })
}

// report sends a heartbeat of a node.
func (f *factory) report(node uint32) {
	f.t.Helper()
	h := &fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: node, Boot: 1}}
	has := fsm.Amounts{}
	for _, a := range f.state.Assigned(node) {
		if f.waits(a.Key) {
			task := f.record(a.Key)
			has, h.LendingTypes = has.Plus(task.Resources.Needs()), append(h.LendingTypes, task.Type)
		}
	}
	h.Lending = resources(has)
	if err := f.Heartbeat(h); err != nil {
		f.t.Fatal(err)
	}
	synctest.Wait()
}

// TestReserve checks that a large task starts although small ones take all the room that becomes
// free, and that the small ones still get the rest of the node.
func TestReserve(t *testing.T) {
	for name, small := range map[string]time.Duration{"brief": 5 * time.Second, "long": 20 * time.Second, "short": 10 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			serveFactory(t, []fsm.Amounts{amounts(8, 8, 0)}, func(f *factory) {
				flood := func() {
					for f.state.Counts().Tasks[fsm.Status_PENDING] < 10 {
						f.submit("p.small", small, needing(amounts(1, 2, 0)))
					}
				}
				for range 30 { // the leader learns how long they take
					flood()
					f.step(time.Second)
				}
				large := f.submit("q.large", time.Minute, needing(amounts(1, 6, 0)))
				for range 50 {
					flood()
					f.step(time.Second)
				}
				if f.record(large).Status != fsm.Status_PENDING {
					t.Fatal("the large task started in time to test nothing")
				}
				start := time.Now()
				for f.record(large).Status == fsm.Status_PENDING {
					flood()
					if f.step(time.Second); time.Since(start) > 2*time.Minute {
						t.Fatalf("the large task still waits after %s", time.Since(start))
					}
				}
				beside := 0
				for range 50 {
					flood()
					beside += f.step(time.Second)
				}
				if beside == 0 {
					t.Error("no small task ran beside the large one")
				}
			})
		})
	}
}

// TestReservedNodeIsNotIdle checks that brief tasks use a reserved node while a long one is in the way.
func TestReservedNodeIsNotIdle(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(8, 8, 0)}, func(f *factory) {
		f.submit("p.brief", time.Second)
		f.step(time.Second)
		f.step(time.Second)
		f.submit("p.hours", 3*time.Hour, needing(amounts(1, 3, 0)))
		large := f.submit("q.large", time.Minute, needing(amounts(1, 6, 0)))
		ended := 0
		for range 600 {
			for f.state.Counts().Tasks[fsm.Status_PENDING] < 4 {
				f.submit("p.brief", time.Second, needing(amounts(1, 2, 0)))
			}
			ended += f.step(time.Second)
		}
		if ended < 500 {
			t.Errorf("%d brief tasks ran in 600 s, want at least 500", ended)
		}
		f.is(fsm.Status_PENDING, large)
	})
}

// TestReserveAndPriority checks that large tasks of a low priority get a node now and then, but do
// not take it from tasks of a higher priority.
func TestReserveAndPriority(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(4, 8, 0)}, func(f *factory) {
		for range 50 {
			f.submit("q.large", 5*time.Second, needing(amounts(4, 0, 0)), prio(1))
		}
		for range 600 {
			for f.state.Counts().Tasks[fsm.Status_PENDING] < 60 {
				f.submit("p.urgent", 2*time.Second, prio(9))
			}
			f.step(time.Second)
		}
		large := 0
		for key := range f.began {
			if f.takes[key] == 5*time.Second {
				large++
			}
		}
		if large < 3 || large > 12 {
			t.Errorf("%d large tasks of low priority started in 10 minutes, want about one each minute", large)
		}
	})
}

// TestShortTasksReserveNothing checks that a long queue of short tasks reserves no node: they only
// wait for their turn, and a reservation would keep out the short tasks of other packs.
func TestShortTasksReserveNothing(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(2, 8, 0)}, func(f *factory) {
		f.submit("p.f", time.Millisecond)
		f.step(time.Second)
		f.step(time.Second)
		var tasks []*fsm.NewTask
		for range 1000 {
			key := fsm.NewKey(time.Now())
			tasks = append(tasks, &fsm.NewTask{Key: key[:], Type: "p.f", Priority: fsm.DefaultPriority})
		}
		f.do(submit(tasks...))
		f.beatFor(2*reserveAfter, 1)
		if queue := f.fits()[0].ReservedFor; queue != nil {
			t.Errorf("the node is reserved for %+v", queue)
		}
	})
}

// TestRandomNeeds runs tasks with random needs. At no time is a node overcommitted, or has room for a
// task that waits, except where it is reserved. All tasks finish, also if the leader changes.
func TestRandomNeeds(t *testing.T) {
	seeds, tasks := uint64(20), 300
	if testing.Short() {
		seeds, tasks = 1, 150
	}
	for seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 0))
		nodes := []fsm.Amounts{amounts(8, 8, 0), amounts(4, 8, 0), amounts(8, 16, 2)}
		serveFactory(t, nodes, func(f *factory) {
			for range tasks {
				needs := amounts(0.5*float64(1+rng.IntN(8)), 0.2*float64(rng.IntN(30)), 0)
				if rng.IntN(10) == 0 {
					needs.GPUs = int64(1 + rng.IntN(2))
				}
				f.submit("p.f", time.Duration(1+rng.IntN(30))*time.Second, needing(needs), prio(uint32(rng.IntN(3))))
			}
			for second := 0; f.state.Counts().Live > 0; second++ {
				f.step(time.Second)
				if second%100 == 50 {
					f.end()
					f.lead()
				}
				checkNodes(t, f)
				if second > 3600 {
					t.Fatalf("seed %d: %d tasks are left after an hour", seed, f.state.Counts().Live)
				}
			}
		})
	}
}

// checkNodes checks the invariants of the scheduler. All nodes have the pack and the labels of all tasks.
func checkNodes(t *testing.T, f *factory) {
	t.Helper()
	pending := f.state.PendingCounts()
	for _, w := range f.fits() {
		if !w.Used.FitsIn(w.Capacity) {
			t.Fatalf("node %d uses %+v and has %+v", w.Number, w.Used, w.Capacity)
		}
		for queue := range pending {
			if w.ReservedFor == nil && queue.Needs.FitsIn(w.Free) {
				t.Fatalf("node %d uses %+v of %+v, and a task waits that needs %+v", w.Number, w.Used, w.Capacity, queue.Needs)
			}
		}
	}
}

// fits returns the nodes with their load.
func (f *factory) fits() []placement.Fit {
	_, fits := f.Scheduler.term.Load().placer.Fits(f.Workers(), time.Now(), &fsm.Task{})
	return fits
}

// TestLentCPU checks that a node gets more tasks while others that run there wait and lend their CPUs.
func TestLentCPU(t *testing.T) {
	serve(t, Config{}, []uint32{1}, func(t *testing.T, r *reign) {
		keys := r.queue(r.task("p.f"), r.task("p.f"))
		r.beatFor(time.Second, 1)
		r.is(fsm.Status_STARTED, keys[0])
		r.is(fsm.Status_PENDING, keys[1])
		if err := r.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, Lending: &fsm.Resources{CpuMilli: 1000}}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		r.is(fsm.Status_STARTED, keys[1])
	})
}

// TestReserveAndWaitingTasks checks that a large task does not reserve a node while a task that waits for
// another one keeps what the large task needs.
func TestReserveAndWaitingTasks(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(8, 8, 2)}, func(f *factory) {
		caller := f.submit("p.caller", 3*time.Minute, needing(amounts(1, 4, 1)))
		f.step(time.Second)
		large := f.submit("q.large", time.Minute, needing(amounts(1, 6, 0)))
		both := f.submit("q.gpus", time.Minute, needing(amounts(1, 0, 2)))
		for range 2 * reserveAfter / time.Second {
			f.step(time.Second)
		}
		called := f.submit("p.called", time.Second, needing(amounts(1, 3, 1)))
		f.calls[caller] = []fsm.Key{called}
		for range 300 {
			f.step(time.Second)
		}
		f.is(fsm.Status_SUCCESS, called, caller, large, both)
	})
}

// TestWaitingTasksStayFew checks that tasks that call others do not all start before the tasks that they
// call. Other tasks get their turn even if their priority is low.
func TestWaitingTasksStayFew(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(2, 8, 0)}, func(f *factory) {
		var callers []fsm.Key
		for range 50 {
			callers = append(callers, f.submit("p.caller", 0, prio(5)))
		}
		other := f.submit("p.other", time.Second, prio(0))
		for range 600 {
			waiting := 0
			for _, k := range callers {
				if f.record(k).Status != fsm.Status_STARTED {
					continue
				}
				for len(f.calls[k]) < 100 {
					f.calls[k] = append(f.calls[k], f.submit("p.called", time.Second, prio(6)))
				}
				waiting++
			}
			if waiting > 4 {
				t.Fatalf("%d tasks wait for others on a node with 2 CPUs", waiting)
			}
			f.step(time.Second)
		}
		f.is(fsm.Status_SUCCESS, other, callers[0])
	})
}

// TestDeadlock checks that one of two tasks fails if both wait for others, and keep the memory that
// those need. The other one continues.
func TestDeadlock(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(4, 8, 0)}, func(f *factory) {
		callers := []fsm.Key{
			f.submit("p.caller", time.Second, needing(amounts(1, 3, 0))), f.submit("p.caller", time.Second, needing(amounts(1, 3, 0))),
		}
		for _, k := range callers {
			for range 3 {
				f.calls[k] = append(f.calls[k], f.submit("p.called", 2*time.Minute, needing(amounts(1, 3, 0)), prio(6)))
			}
		}
		for range deadlockAfter/time.Second - 2 {
			f.step(time.Second)
		}
		f.is(fsm.Status_STARTED, callers...)
		for range 1000 {
			f.step(time.Second)
		}
		f.is(fsm.Status_SUCCESS, callers[0])
		if failed := f.record(callers[1]); failed.Status != fsm.Status_FAILURE || failed.Error.GetType() != "Deadlock" {
			t.Errorf("the newer task is %v, %v, want that it failed because of the deadlock", failed.Status, failed.Error)
		}
	})
}

// TestNoDeadlock checks that tasks that wait do not fail while others make progress, or may start later.
func TestNoDeadlock(t *testing.T) {
	for name, callee := range map[string]func(f *factory) fsm.Key{
		"it runs":         func(f *factory) fsm.Key { return f.submit("p.called", 10*time.Minute) },
		"it starts later": func(f *factory) fsm.Key { return f.submit("p.called", time.Second, delayed(10*time.Minute)) },
		"its node is missing": func(f *factory) fsm.Key {
			return f.submit("p.called", time.Second, needing(amounts(1, 0, 8)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			serveFactory(t, []fsm.Amounts{amounts(4, 8, 0)}, func(f *factory) {
				caller := f.submit("p.caller", time.Second, needing(amounts(1, 6, 0)))
				f.calls[caller] = []fsm.Key{callee(f)}
				other := f.submit("q.other", time.Second, needing(amounts(1, 6, 0)))
				for range 300 {
					f.step(time.Second)
				}
				f.is(fsm.Status_STARTED, caller)
				f.is(fsm.Status_PENDING, other)
			})
		})
	}
}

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

// TestOtherPeople checks that tasks avoid what other people use, and that waiting for them is no deadlock.
func TestOtherPeople(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(4, 8, 0), amounts(1, 1, 0)}, func(f *factory) {
		caller := f.submit("p.caller", time.Hour, needing(amounts(1, 2, 0)))
		report := func(taken fsm.Amounts) {
			err := f.Heartbeat(&fsm.Heartbeat{
				NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, Lending: resources(amounts(1, 2, 0)), Taken: resources(taken),
			})
			if err != nil {
				t.Fatal(err)
			}
			f.report(2)
		}
		report(amounts(4, 0, 0))
		if got := f.Explain(f.record(caller)).GetReason(); !strings.Contains(got, "paused, because other people") {
			t.Errorf("the running task says %q, want that it is paused", got)
		}
		small := f.submit("p.small", time.Hour)
		if got := f.record(small).NodeBoot.GetNode(); got != 2 {
			t.Errorf("the small task is on node %d, want 2", got)
		}
		f.do(finish(small, 1, time.Hour))
		large := f.submit("p.large", time.Hour, needing(amounts(2, 4, 0)))
		for range deadlockAfter/time.Second + 2 {
			report(amounts(3, 5, 0))
			time.Sleep(time.Second)
		}
		const want = "needs 4 GB of memory and 2 CPUs, but other people use the machine of node n1, " +
			"which leaves only 1 GB of memory and only 1 CPU free"
		if got := f.Explain(f.record(large)).GetReason(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		report(amounts(2, 2, 0))
		f.is(fsm.Status_STARTED, caller, large)
	})
}

// TestOpenTasks checks that they get free CPUs although their type is short, and that the next one finds its worker.
func TestOpenTasks(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(1, 8, 0), amounts(1, 8, 0), amounts(1, 8, 0)}, func(f *factory) {
		f.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level6}}})
		open := func(n *fsm.NewTask) { n.Open = true }
		run := func(opts ...func(*fsm.NewTask)) uint32 {
			key := f.submit("p.f", time.Millisecond, opts...)
			f.step(time.Second)
			f.step(time.Second)
			return f.record(key).NodeBoot.GetNode()
		}
		run()
		nodes := map[uint32]bool{}
		for range 4 {
			nodes[run(open)] = true
		}
		if len(nodes) != 1 {
			t.Errorf("tasks that follow each other have run on the nodes %v, want one", nodes)
		}
		run()
		f.batch("ann", "p.f", 5, time.Hour, open)
		f.wantRunning(1, 1, 1)
	})
}

func TestOpenTasksYield(t *testing.T) {
	serveFactory(t, []fsm.Amounts{amounts(3, 8, 1)}, func(f *factory) {
		f.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level6}}})
		want := func(when string, code fsm.Code) {
			t.Helper()
			n, key := f.task("p.f", func(n *fsm.NewTask) { n.Open = true }), fsm.NewKey(time.Now())
			n.Key = key[:]
			if got := f.do(submit(n))[0].Code; got != code {
				t.Errorf("%s: got %v, want %v", when, got, code)
			}
			f.run(3 * time.Second)
		}
		f.batch("ann", "p.train", 2, time.Hour, needing(amounts(1, 1, 1)))
		want("a task waits for a GPU", fsm.Code_OK)
		f.submit("p.large", time.Second, needing(amounts(3, 1, 0)))
		want("a task waits for CPUs", fsm.Code_CONFLICT)
	})
}

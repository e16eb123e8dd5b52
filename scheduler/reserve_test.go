package scheduler

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// bigNode registers a node with some resources.
func bigNode(number int, has fsm.Amounts) *fsm.Command {
	c := nodeUp(number, 1)
	c.GetNodeUp().Resources = resources(has)
	return c
}

func resources(a fsm.Amounts) *fsm.Resources {
	return &fsm.Resources{CpuMilli: uint32(a.CPU), Memory: a.Memory, Gpus: uint32(a.GPUs)}
}

func needing(a fsm.Amounts) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) { n.Resources = resources(a) }
}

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
		if queue, _ := f.Scheduler.term.Load().reservations.of(1); queue.Pack != "" {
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

// checkNodes checks the invariants of the scheduler.
func checkNodes(t *testing.T, f *factory) {
	t.Helper()
	term := f.Scheduler.term.Load()
	nodes := term.newAssigner()
	for _, w := range nodes.workers {
		if !w.Used.FitsIn(w.Capacity) {
			t.Fatalf("node %d uses %+v and has %+v", w.Number, w.Used, w.Capacity)
		}
		for queue := range nodes.pending {
			if w.ReservedFor == nil && w.canRun(queue) && w.hasRoom(queue, pace{}) {
				t.Fatalf("node %d uses %+v of %+v, and a task waits that needs %+v", w.Number, w.Used, w.Capacity, queue.Needs)
			}
		}
	}
}

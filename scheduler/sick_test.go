package scheduler

import (
	"math/rand/v2"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"pytasks/fsm"
)

// ward is a cluster whose nodes run all their tasks at once, and end them as behave says.
type ward struct {
	*desk
	term   *term
	behave func(node uint32, task *fsm.Task) (takes time.Duration, reason string) // "" is a success
	ends   map[fsm.Key]*fsm.Command
	endsAt map[fsm.Key]time.Time

	submitted, failed, succeeded int
	ran                          map[uint32]int // attempts by node
	wasReported                  bool
	lastUpkeep                   time.Time
}

func newWard(t *testing.T, slots ...uint32) *ward {
	d, term := lead(t, Config{}, slots...)
	return &ward{
		desk: d, term: term, ends: map[fsm.Key]*fsm.Command{}, endsAt: map[fsm.Key]time.Time{}, ran: map[uint32]int{},
	}
}

// send submits tasks of p.f, whose arguments are their numbers.
func (w *ward) send(user string, count int, opts ...func(*fsm.NewTask)) (keys []fsm.Key) {
	var tasks []*fsm.NewTask
	for range count {
		key := fsm.NewKey(time.Now())
		n := &fsm.NewTask{Key: key[:], Type: "p.f", Args: []byte(strconv.Itoa(w.submitted)), Priority: fsm.DefaultPriority}
		for _, opt := range opts {
			opt(n)
		}
		w.submitted, tasks, keys = w.submitted+1, append(tasks, n), append(keys, key)
	}
	c := submit(tasks...)
	c.Actor = &fsm.Actor{User: user}
	w.term.commit(asked(c))
	return keys
}

// step waits for the next end of an attempt, or for upkeep.
func (w *ward) step() {
	if time.Since(w.lastUpkeep) >= upkeepEvery {
		w.lastUpkeep = time.Now()
		for _, n := range w.state.Nodes() {
			w.beat(n.Number)
		}
		w.term.placer.Review(w.term.workers.list(), time.Now(), w.term.clock.now())
	}
	w.term.commit()
	next := w.lastUpkeep.Add(upkeepEvery)
	for _, n := range w.state.Nodes() {
		for _, a := range w.state.Assigned(n.Number) {
			if w.ends[a.Key] == nil {
				takes, reason := w.behave(n.Number, w.record(a.Key))
				c := finish(a.Key, a.Attempt, takes)
				if f := c.GetFinish(); reason != "" {
					f.Result, f.Reason = nil, reason
					f.Error = &fsm.Failure{Type: "ConnectionError", Message: "no \x1b[31mroute\nsecond line"}
				}
				w.ends[a.Key], w.endsAt[a.Key] = c, time.Now().Add(takes)
				w.ran[n.Number]++
			}
			if w.endsAt[a.Key].Before(next) {
				next = w.endsAt[a.Key]
			}
		}
	}
	time.Sleep(time.Until(next))
	for _, n := range w.state.Nodes() {
		for _, a := range w.state.Assigned(n.Number) {
			if c := w.ends[a.Key]; c != nil && !w.endsAt[a.Key].After(next) {
				w.term.commit(asked(c))
				delete(w.ends, a.Key)
				switch w.record(a.Key).Status {
				case fsm.Status_FAILURE:
					w.failed++
				case fsm.Status_SUCCESS:
					w.succeeded++
				}
			}
		}
	}
	w.wasReported = w.wasReported || len(w.Sicknesses()) > 0
}

// finishAll runs until all tasks have ended, and returns how long that took.
func (w *ward) finishAll() time.Duration {
	w.t.Helper()
	return w.runUntil("all tasks have ended", 3*time.Hour, func() bool { return w.failed+w.succeeded == w.submitted })
}

func (w *ward) runUntil(what string, limit time.Duration, done func() bool) time.Duration {
	w.t.Helper()
	start := time.Now()
	for !done() {
		if w.step(); time.Since(start) > limit {
			w.t.Fatalf("%s: not true after %v; %d failed, %d succeeded", what, limit, w.failed, w.succeeded)
		}
	}
	return time.Since(start)
}

func (w *ward) runFor(d time.Duration) {
	end := time.Now().Add(d)
	w.runUntil("the time is up", 2*d, func() bool { return !time.Now().Before(end) })
}

func (w *ward) scrape() string {
	registry, answer := prometheus.NewPedanticRegistry(), httptest.NewRecorder()
	registry.MustRegister(&sicknessCollector{w.Scheduler})
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(answer, httptest.NewRequest("GET", "/", nil))
	return answer.Body.String()
}

// failsOn lets tasks take some time, except on the sick nodes, where they fail at once.
func failsOn(takes time.Duration, sick ...uint32) func(uint32, *fsm.Task) (time.Duration, string) {
	return func(node uint32, _ *fsm.Task) (time.Duration, string) {
		for _, n := range sick {
			if n == node {
				return time.Millisecond, fsm.ReasonError
			}
		}
		return takes, ""
	}
}

func TestSickNodeFailsFewTasks(t *testing.T) {
	hangs := func(node uint32, _ *fsm.Task) (time.Duration, string) {
		if node == 3 {
			return 5 * time.Second, fsm.ReasonTimeout
		}
		return time.Second, ""
	}
	for name, c := range map[string]struct {
		slots      []uint32
		behave     func(uint32, *fsm.Task) (time.Duration, string)
		attempts   uint32
		mostFailed int
	}{
		"two CPUs":             {[]uint32{2, 2, 2}, failsOn(time.Second, 3), 1, 30},
		"sixteen CPUs":         {[]uint32{16, 16, 16}, failsOn(time.Second, 3), 1, 30},
		"64 CPUs":              {[]uint32{64, 64, 64}, failsOn(time.Second, 3), 1, 64 + 15}, // its first tasks start together
		"two nodes":            {[]uint32{4, 4}, failsOn(time.Second, 1), 1, 30},
		"two of three":         {[]uint32{4, 4, 4}, failsOn(time.Second, 2, 3), 1, 80},
		"tasks hang":           {[]uint32{2, 2, 2}, hangs, 1, 15},
		"three attempts":       {[]uint32{2, 2, 2}, failsOn(time.Second, 3), 3, 0},
		"two attempts, 64":     {[]uint32{64, 64, 64}, failsOn(time.Second, 3), 2, 0},
		"two of three, twice":  {[]uint32{4, 4, 4}, failsOn(time.Second, 2, 3), 2, 0},
		"three attempts, hang": {[]uint32{2, 2, 2}, hangs, 3, 0},
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			w := newWard(t, c.slots...)
			w.behave = c.behave
			w.send("ann", 1000, retries(&fsm.Retry{MaxAttempts: c.attempts}))
			w.finishAll()
			t.Logf("%d failed; attempts by node: %v", w.failed, w.ran)
			if w.failed > c.mostFailed || !w.wasReported {
				t.Errorf("%d tasks failed, reported: %v; want at most %d, and a report", w.failed, w.wasReported, c.mostFailed)
			}
		})
	}
}

// TestSickNodeInQuietCluster: tasks that come one at a time always have room elsewhere, so few of them are probes.
func TestSickNodeInQuietCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 2, 2, 2)
		w.behave = failsOn(100*time.Millisecond, 3)
		for range 1000 {
			w.send("ann", 1)
			w.runFor(time.Second)
		}
		if w.failed > 30 || len(w.Sicknesses()) != 1 {
			t.Errorf("%d tasks failed, with the sicknesses %v; want at most 30, and one", w.failed, w.Sicknesses())
		}
		w.runFor(61 * time.Minute)
		if got := w.Sicknesses(); got != nil {
			t.Errorf("an hour after the last task: got %v, want none", got)
		}
	})
}

func TestSickNodeIsNamedAndComesBack(t *testing.T) {
	for name, takes := range map[string]time.Duration{"short tasks": time.Second, "long tasks": time.Hour} {
		runWithFakeTime(t, name, func(t *testing.T) {
			w := newWard(t, 4, 4, 4)
			w.behave = failsOn(time.Second, 3)
			keys := w.send("ann", 3000)
			w.runFor(2 * time.Minute)
			got := w.Sicknesses()
			if len(got) != 1 || got[0].Node.Name != "n3" || got[0].Owner != "ann" || got[0].Message != "no  [31mroute" {
				t.Fatalf("got the sicknesses %v, want ann's on n3 with a plain line of the error", got)
			}
			const want = `pytasks_node_sick_info{error="ConnectionError",node="n3",type="p.f"} 1`
			if text := w.scrape(); !strings.Contains(text, want) || !strings.Contains(text, `sick_types{node="n1"} 0`) {
				t.Errorf("got the metrics %s, want %s, and 0 for n1", text, want)
			}
			if e := w.Explain(w.record(keys[2999])); !strings.Contains(e.GetReason(), "node n3 has failed such tasks") {
				t.Errorf("got the explanation %q, want one that names n3", e.GetReason())
			}
			w.term.commit()
			if waiting := w.Unplaced(); len(waiting) != 1 || waiting[0].Count != w.state.Counts().Tasks[fsm.Status_PENDING] {
				t.Errorf("got %v for the fleets, want all pending tasks: the room of n3 is of no use", waiting)
			}
			before := w.failed
			w.runUntil("a probe fails", time.Minute, func() bool { return w.failed > before })
			w.behave = failsOn(takes)
			w.runUntil("n3 is full", time.Minute, func() bool { return w.state.Running(3) == 4 && w.Sicknesses() == nil })
		})
	}
}

// TestTasksToBlame checks that failures which the tasks cause leave all nodes in use.
func TestTasksToBlame(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for name, isBad := range map[string]func(n int) bool{
		"all":          func(int) bool { return true },
		"first half":   func(n int) bool { return n < 300 },
		"second half":  func(n int) bool { return n >= 300 },
		"every second": func(n int) bool { return n%2 == 0 },
		"every third":  func(n int) bool { return n%3 == 0 },
		"bursts":       func(n int) bool { return n%50 >= 40 },
		"random tenth": func(int) bool { return rng.IntN(10) == 0 },
		"random half":  func(int) bool { return rng.IntN(2) == 0 },
	} {
		for _, batch := range []int{1, 600} {
			runWithFakeTime(t, name+"/"+strconv.Itoa(batch), func(t *testing.T) {
				w, work, took := newWard(t, 2, 2, 2), time.Duration(0), time.Duration(0)
				w.behave = func(_ uint32, task *fsm.Task) (takes time.Duration, reason string) {
					if n, _ := strconv.Atoi(string(task.Args)); isBad(n) {
						takes, reason = 30*time.Millisecond, fsm.ReasonError
					} else {
						takes = time.Second
					}
					work += takes
					return takes, reason
				}
				for range 600 / batch {
					w.send("ann", batch)
					took += w.finishAll()
				}
				ideal := work / time.Duration(min(batch, 6))
				if w.wasReported || took > ideal*105/100+2*time.Second {
					t.Errorf("took %v, reported: %v; want about %v, and no report", took, w.wasReported, ideal)
				}
			})
		}
	}
}

// TestBadArgumentsWhileOthersAreBusy: no node has finished such tasks, so the good ones behind them wait only briefly.
func TestBadArgumentsWhileOthersAreBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 1, 1, 1)
		w.behave = func(_ uint32, task *fsm.Task) (time.Duration, string) {
			if n, _ := strconv.Atoi(string(task.Args)); task.Type == "p.long" {
				return time.Hour, ""
			} else if n < 22 {
				return time.Millisecond, fsm.ReasonError
			}
			return time.Millisecond, ""
		}
		w.send("ann", 2, func(n *fsm.NewTask) { n.Type = "p.long" })
		w.send("ann", 100)
		w.runUntil("the good tasks have ended", 15*time.Second, func() bool { return w.succeeded == 80 })
		if w.wasReported {
			t.Error("a node was reported as sick")
		}
	})
}

func TestSicknessIsOfOneUserAndType(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 2, 2, 2)
		w.behave = func(node uint32, task *fsm.Task) (time.Duration, string) {
			if node == 3 && task.Owner == "eve" && task.Type == "p.f" {
				return time.Millisecond, fsm.ReasonError
			}
			return time.Second, ""
		}
		w.send("eve", 1000)
		w.runUntil("n3 is sick", time.Minute, func() bool { return w.wasReported })
		for user, taskType := range map[string]string{"ann": "p.f", "eve": "p.g"} {
			keys := w.send(user, 2, func(n *fsm.NewTask) { n.Type = taskType })
			w.term.commit()
			for _, key := range keys {
				if got := w.record(key); got.NodeBoot.GetNode() != 3 {
					t.Errorf("%s of %s is %v on node %d, want it on the idle n3", taskType, user, got.Status, got.NodeBoot.GetNode())
				}
			}
			w.runFor(2 * time.Second)
		}
	})
}

// TestLastNodeKeepsItsTasks: a sick node is better than none, and a new process begins without the old one's record.
func TestLastNodeKeepsItsTasks(t *testing.T) {
	restart := nodeUp(2, 2)
	restart.GetNodeUp().Boot = 2
	drain := &fsm.NodeDrain{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, Draining: true}
	for name, c := range map[string]*fsm.Command{
		"the other node drains": {Kind: &fsm.Command_NodeDrain{NodeDrain: drain}}, "it restarts": restart,
	} {
		runWithFakeTime(t, name, func(t *testing.T) {
			w := newWard(t, 2, 2)
			w.behave = failsOn(time.Second, 2)
			w.send("ann", 200)
			w.runFor(20 * time.Second)
			w.apply(c)
			w.beat(2)
			w.term.commit()
			w.wantRunning(2, 2)
		})
	}
}

func TestRetryWaitsForAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 1, 1)
		w.behave = func(_ uint32, task *fsm.Task) (time.Duration, string) {
			switch {
			case task.Type == "p.long":
				return time.Minute, ""
			case task.Retry != nil && task.Attempt == 1:
				return time.Second, fsm.ReasonError
			}
			return time.Second, ""
		}
		busy := w.record(w.send("ann", 1, func(n *fsm.NewTask) { n.Type = "p.long" })[0]).NodeBoot.Node
		retry := w.send("ann", 1, retries(fsm.NewRetry(2)))[0]
		w.runFor(5 * time.Second)
		later := w.send("ann", 3)
		w.runFor(5 * time.Second)
		w.is(fsm.Status_SUCCESS, later...)
		if e := w.Explain(w.record(retry)); !strings.Contains(e.GetReason(), "has failed its last attempt") {
			t.Errorf("got the explanation %q, want one that names the failed attempt", e.GetReason())
		}
		w.finishAll()
		if got := w.record(retry); got.Status != fsm.Status_SUCCESS || got.NodeBoot.Node != busy {
			t.Errorf("the retry is %v on node %d, want a success on node %d", got.Status, got.NodeBoot.Node, busy)
		}
	})
}

// TestRetryDoesNotWaitForEver: the task that fills the other node may be waiting for this one.
func TestRetryDoesNotWaitForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 1, 1)
		w.behave = func(_ uint32, task *fsm.Task) (time.Duration, string) {
			if task.Retry == nil {
				return time.Hour, ""
			}
			return time.Second, map[uint32]string{1: fsm.ReasonError}[task.Attempt]
		}
		w.send("ann", 1)
		w.send("ann", 1, retries(fsm.NewRetry(2)))
		if took := w.runUntil("the retry ends", 11*time.Minute, func() bool { return w.succeeded == 1 }); took < 10*time.Minute {
			t.Errorf("the retry has ended after %v, want ten minutes", took)
		}
	})
}

// TestSickNodeHasThePackFirst: tasks wait for a node that still prepares their release, but not for one that refuses it.
func TestSickNodeHasThePackFirst(t *testing.T) {
	for name, refused := range map[string][]string{"preparing": nil, "refused": {"p@1"}} {
		runWithFakeTime(t, name, func(t *testing.T) {
			w := newWard(t, 2, 2)
			w.cfg.RefusedPacks = func(*fsm.Node) []string { return refused }
			w.cfg.Packs = func(n *fsm.Node) []string { return map[uint32][]string{1: {"p@1"}}[n.Number] }
			w.term, w.behave = w.desk.term(), failsOn(time.Second, 1)
			w.apply(packPut("p", "1"))
			w.send("ann", 100, func(n *fsm.NewTask) { n.Release = "1" })
			w.runFor(10 * time.Second)
			if waits := refused == nil; waits != (w.failed <= 15) || !waits && w.failed != 100 {
				t.Errorf("%d of 100 tasks have failed; want most of them to wait: %v", w.failed, waits)
			}
		})
	}
}

// TestSickNodeIsNamedAfterLongPreparation: the probes before the first success elsewhere prove nothing, so their pauses
// must not outlast a short program.
func TestSickNodeIsNamedAfterLongPreparation(t *testing.T) {
	for _, lead := range []time.Duration{time.Second, 2500 * time.Millisecond, 10 * time.Second, 5 * time.Minute} {
		runWithFakeTime(t, lead.String(), func(t *testing.T) {
			w := newWard(t, 2, 2, 2)
			w.cfg.RefusedPacks = func(*fsm.Node) []string { return nil }
			w.cfg.Packs = func(n *fsm.Node) []string {
				if n.Number != 1 && n.Boot == 1 {
					return nil
				}
				return []string{"p@1"}
			}
			w.term, w.behave = w.desk.term(), failsOn(150*time.Millisecond, 1)
			w.apply(packPut("p", "1"))
			w.send("ann", 120, func(n *fsm.NewTask) { n.Release = "1" })
			w.runFor(lead)
			for _, number := range []int{2, 3} { // the leader reads a node's packs when its record changes
				ready := nodeUp(number, 2)
				ready.GetNodeUp().Boot = 2
				w.apply(ready)
			}
			if w.finishAll(); w.failed > 30 || !w.wasReported {
				t.Errorf("%d tasks failed, reported: %v; want at most 30, and a report", w.failed, w.wasReported)
			}
		})
	}
}

// TestNoBacklogOnFailingNode: failures at once must not make a type look short, and a failing node gets no tasks ahead.
func TestNoBacklogOnFailingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWard(t, 2, 2, 2)
		w.behave = failsOn(time.Millisecond)
		for range 30 {
			w.send("ann", 3)
			w.finishAll()
		}
		w.behave = failsOn(time.Millisecond, 3)
		w.send("ann", 3)
		w.finishAll()
		w.send("ann", 500)
		if got, other := w.state.Running(3), w.state.Running(1); w.failed != 1 || got != 2 || other < 100 {
			t.Errorf("after %d failures, n3 has %d tasks and n1 %d; want 1, 2 and a backlog", w.failed, got, other)
		}
	})
}

package sim

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/node/test/history"
)

var (
	crowdSizes = flag.String("sim.crowd", "", "run TestCrowd with these numbers of nodes, separated by spaces")
	crowdKinds = flag.String("sim.kinds", "invited", "how these nodes join: invited, secret, or both separated by a space")
)

const (
	crowdHolders = 7 // nodes that start the cluster, and hold the log
	joinWithin   = 2 * time.Minute
)

// crowd is one run of TestCrowd.
type crowd struct {
	*world
	name    string
	profile *profiler
	client  *http.Client
	single  int // number of tasks that arrive, or end, one at a time
	burst   int // number of tasks that arrive in bursts

	mu  sync.Mutex
	ids []string // of all tasks, by their number; guarded by mu

	joined, recovered time.Duration
	costs             []cost
}

// cost is what the leader has spent on each task of a phase, or in each second if it is idle.
type cost struct {
	phase                    string
	cpu                      time.Duration
	messages, bytes, entries float64
}

// TestCrowd lets all nodes join at once, measures the leader's costs, and fills every slot. Then the leader and a
// third of the nodes vanish, and every task must still succeed. The load grows with the nodes, so the costs of a task
// include its share of the heartbeats. Without -sim.crowd, it runs a small cluster.
func TestCrowd(t *testing.T) {
	sizes, cpus, single, burst := strings.Fields(*crowdSizes), 32, 4000, 32_000
	if len(sizes) == 0 {
		sizes, cpus, single, burst = []string{"70"}, 4, 100, 1
	}
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(6 << 30)) // a thousand nodes need half of that
	profile := newProfiler(t)
	for kind := range strings.FieldsSeq(*crowdKinds) {
		if kind != "invited" && kind != "secret" {
			t.Fatalf("-sim.kinds: %q is neither invited nor secret", kind)
		}
		var first []cost
		for _, text := range sizes {
			size, err := strconv.Atoi(text)
			if err != nil || size < 20 || size > 5000 {
				t.Fatalf("-sim.crowd: %q is not a number from 20 to 5000", text)
			}
			c := &crowd{name: text + "-" + kind, profile: profile, single: single, burst: burst}
			synctest.Test(t, func(t *testing.T) {
				c.world = newWorld(t, 1, size)
				defer c.stopAll()
				c.cpus = cpus
				c.client = &http.Client{Transport: newTransport(c.net.Host(clientsIP))}
				defer c.client.CloseIdleConnections()
				if c.joinAll(kind == "invited") && c.measure() && c.loseThird() {
					c.checkTasks()
				}
			})
			if first == nil {
				first = c.costs
			}
			c.print(t, first)
			c.report(t)
		}
	}
}

// print shows the costs beside those of the first size. A task must not take twice as many messages.
func (c *crowd) print(t *testing.T, first []cost) {
	fmt.Fprintf(t.Output(), "\n%s: joined in %s; %d tasks at once; all done %s after the loss\n\n"+
		"| the leader, for each | CPU, µs | ratio | messages | ratio | bytes | log entries |\n|---|---|---|---|---|---|---|\n",
		c.name, c.joined, c.slots(), c.recovered)
	for i, got := range c.costs[:min(len(c.costs), len(first))] {
		fmt.Fprintf(t.Output(), "| %s | %d | %.2f | %.2f | %.2f | %.0f | %.3f |\n", got.phase, got.cpu.Microseconds(),
			float64(got.cpu)/float64(first[i].cpu), got.messages, got.messages/first[i].messages, got.bytes, got.entries)
		if got.messages == 0 || i > 0 && got.messages > 2*first[i].messages {
			c.violations = append(c.violations, fmt.Sprintf("%s: %.2f messages, want some, and at most twice %.2f",
				got.phase, got.messages, first[i].messages))
		}
	}
}

func (c *crowd) slots() int { return len(c.machines) * c.cpus }

// await waits until a condition holds, and reports whether it did in time.
func (c *crowd) await(what string, within time.Duration, done func() bool) bool {
	for end := time.Now().Add(within); !done(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			c.violation("not within %s: %s", within, what)
			return false
		}
	}
	return true
}

// counts returns the leader's counts, which are zero while there is none.
func (c *crowd) counts() fsm.Counts {
	if m := c.leader(); m != nil {
		return m.node().Parts().State.Counts()
	}
	return fsm.Counts{}
}

func (c *crowd) awaitAll(within time.Duration) bool {
	return c.await("all tasks end", within, func() bool { return c.counts().Finished == len(c.ids) })
}

// joinAll starts the nodes with the log, and then all others in the same moment.
func (c *crowd) joinAll(invited bool) bool {
	// With a longer delay, the single tasks of a large cluster would share their log entries.
	c.net.SetDelay(20*time.Microsecond, 20*time.Microsecond)
	c.useSecret()
	c.join, c.expect = c.join[:3], 3
	start := func(group []*machine) bool {
		for _, m := range group {
			m.start()
		}
		return c.await("all nodes join", joinWithin, func() bool {
			return !slices.ContainsFunc(group, func(m *machine) bool { return m.node() == nil || m.node().Registration() == nil })
		})
	}
	if !start(c.machines[:3]) || !start(c.machines[3:crowdHolders]) {
		return false
	}
	time.Sleep(10 * time.Second) // until five nodes vote
	for _, m := range c.machines[crowdHolders:] {
		m.invited, m.temporary = invited, invited
	}
	if invited {
		c.invite()
	}
	began, ok := time.Now(), false
	cpu := c.profile.cpuOf(c.leader().name, c.name+"-join", func() { ok = start(c.machines[crowdHolders:]) })
	c.joined = time.Since(began)
	c.t.Logf("%s: the joins took %s of the leader's CPU, which is %s", c.name, cpu, c.leader().name)
	return ok
}

// submit sends tasks to the leader in batches. lasting returns how long the i-th of them takes.
func (c *crowd) submit(count int, lasting func(i int) time.Duration) {
	const batchSize = 1000
	c.mu.Lock()
	first := len(c.ids)
	c.ids = append(c.ids, make([]string, count)...)
	c.mu.Unlock()
	for from := 0; from < count; from += batchSize {
		var tasks []string
		for i := from; i < min(count, from+batchSize); i++ {
			tasks = append(tasks, fmt.Sprintf(`{"type":"chaos.main.work","args":{"n":%d,"ms":%d}}`,
				first+i, lasting(i).Milliseconds()))
		}
		response, err := c.client.Post("http://"+c.leader().ip+":8080/tasks/batch", "application/json",
			strings.NewReader(`{"tasks":[`+strings.Join(tasks, ",")+`]}`))
		var queued struct{ IDs []string }
		if err == nil {
			err = json.NewDecoder(response.Body).Decode(&queued)
			response.Body.Close()
		}
		if len(queued.IDs) != len(tasks) {
			c.violation("%d of %d tasks were queued: %v", len(queued.IDs), len(tasks), err)
		}
		c.mu.Lock()
		copy(c.ids[first+from:], queued.IDs)
		c.mu.Unlock()
	}
}

// phase records the leader's costs while f runs. f returns the number of tasks or seconds.
func (c *crowd) phase(file, name string, f func() int) {
	var n int
	var cpu time.Duration
	leader := c.leader()
	before := leader.node().Parts().State.Applied()
	sent := c.trafficOf(func() { cpu = c.profile.cpuOf(leader.name, c.name+"-"+file, func() { n = max(1, f()) }) }).leader
	entries, each := leader.node().Parts().State.Applied()-before, 1/float64(n)
	c.costs = append(c.costs, cost{
		name, cpu / time.Duration(n), each * float64(sent.Messages), each * float64(sent.Bytes), each * float64(entries),
	})
}

// measure runs the phases, and leaves the cluster full. Single tasks come, or end, once a second for each node.
func (c *crowd) measure() (ok bool) {
	const idleSeconds, burstTask = 10, 500 * time.Millisecond
	gap := time.Second / time.Duration(len(c.machines))
	time.Sleep(10 * time.Second)
	c.phase("idle", "idle second", func() int { time.Sleep(idleSeconds * time.Second); return idleSeconds })
	c.phase("arrive", "task that arrives alone", func() int {
		var wg sync.WaitGroup
		for range c.single {
			wg.Go(func() { c.submit(1, func(int) time.Duration { return 250 * time.Millisecond }) })
			time.Sleep(gap + gap/71) // so that arrivals and ends do not coincide
		}
		wg.Wait()
		ok = c.awaitAll(time.Minute)
		return c.single
	})
	c.phase("burst", "task of a burst that fills all slots", func() (n int) {
		for ; ok && n < c.burst; n += c.slots() {
			c.submit(c.slots(), func(int) time.Duration { return burstTask })
			ok = c.awaitAll(time.Minute)
		}
		return n
	})

	// The tasks that wait take the places of those that end, so all slots are in use throughout.
	const filling = 3 * time.Second
	began, round := time.Now(), gap*time.Duration(c.slots())
	c.submit(c.slots(), func(i int) time.Duration {
		lasting := filling + gap*time.Duration(i)
		if i >= c.single { // each moment at which something happens costs the simulation a look at all timers
			return lasting.Truncate(time.Second) + time.Second
		}
		return lasting
	})
	c.submit(c.single+c.slots()/8, func(int) time.Duration { return round })
	time.Sleep(time.Until(began.Add(filling - time.Millisecond)))
	if running := c.running(); running != c.slots() {
		c.violation("the code of %d tasks runs, want %d", running, c.slots())
	}
	c.phase("end", "task that ends alone in a full cluster", func() int {
		before := c.counts().Finished
		time.Sleep(gap * time.Duration(c.single))
		return c.counts().Finished - before
	})
	return ok && c.await("all slots are in use", time.Second, func() bool {
		return c.counts().Tasks[fsm.Status_STARTED] == c.slots()
	})
}

// running returns the number of attempts whose code has begun, and not ended.
func (c *crowd) running() (n int) {
	for _, e := range c.journal.Entries() {
		if n++; e.End != "" {
			n -= 2
		}
	}
	return n
}

// loseThird makes the leader and a third of the nodes vanish: no connection is closed, and none is refused. It
// waits until the others have finished all tasks.
func (c *crowd) loseThird() (ok bool) {
	lost := []*machine{c.leader()}
	for i := range (len(c.machines) + 2) / 3 {
		lost = append(lost, c.machines[crowdHolders+2*i])
	}
	var wg sync.WaitGroup
	for _, m := range lost {
		m.setCable(false)
		c.note("vanishes", m.name)
		wg.Go(m.kill)
	}
	began := time.Now()
	wg.Wait()
	c.profile.cpuOf("", c.name+"-loss", func() { ok = c.awaitAll(5 * time.Minute) })
	c.recovered = time.Since(began).Round(time.Second)
	return ok
}

// checkTasks checks that each task has its result, and that no node that stayed has had to give one up.
func (c *crowd) checkTasks() {
	state, stayed := c.leader().node().Parts().State, map[string]bool{}
	for _, m := range c.machines {
		stayed[m.name] = m.node() != nil
	}
	attempts := map[int]int{} // on these nodes, by task
	for _, e := range c.journal.Entries() {
		if e.End == "" && stayed[e.Node] {
			attempts[e.N]++
		}
	}
	for n, id := range c.ids {
		task, err := state.Task(id)
		if task.GetStatus() != fsm.Status_SUCCESS || string(task.Result) != history.ResultOf(n) || attempts[n] > 1 {
			c.violation("task %d is %s with %q after %d attempts on the nodes that stayed (%v), want %s after at most one",
				n, task.GetStatus(), task.GetResult(), attempts[n], err, history.ResultOf(n))
		}
	}
}

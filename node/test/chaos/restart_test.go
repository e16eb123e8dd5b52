//go:build linux

package chaos

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"

	"pytasks/node/test/history"
)

// rollingRestart stops and starts one node after another. Clients that retry once after a 503 must
// see no failure, and tasks that allow only one attempt must not lose it.
func (r *run) rollingRestart() {
	r.Helper()
	careful := newCarefulClients(r.all)
	var once []string
	for _, n := range r.all {
		for range 2 * len(r.all) {
			once = append(once, r.all.without(n)[0].submit(`{"type":"test.main.sleep","args":{"seconds":6},"retry":{"max_attempts":1}}`))
		}
		r.faults++
		n.signal(syscall.SIGTERM)
		if code := n.waitExit(45 * time.Second); code != 0 {
			r.Errorf("%s stopped with exit status %d, want 0", n.name, code)
		}
		r.restart(n)
	}
	careful.stop()
	r.Logf("%d requests of careful clients, %d of them retried", careful.requests, careful.retried)
	for _, failure := range careful.failures {
		r.Errorf("a request failed: %s", failure)
	}
	if careful.requests < 200 {
		r.Errorf("careful clients sent only %d requests, want at least 200 for a valid test", careful.requests)
	}
	for _, id := range once {
		var t record
		eventually(r, 30*time.Second, "task "+id+" ends", func() error {
			var err error
			if t, err = r.all[0].task(id); err == nil && (t.Status == "PENDING" || t.Status == "STARTED") {
				err = fmt.Errorf("it is %s", t.Status)
			}
			return err
		})
		if t.Status != "SUCCESS" {
			r.Errorf("task %s allows one attempt and ended as %+v: a drain used up the attempt", id, t)
		}
	}
}

// stopWithUnstoppableTasks drains nodes and then stops them while they run tasks that do not stop:
// processes that ignore signals and have to be killed, and Go code that ends only with the node's
// process. Other nodes may start these tasks only after the old code has ended. verify finds
// attempts that overlapped in the tasks' journals.
func (r *run) stopWithUnstoppableTasks() {
	r.Helper()
	const (
		drain  = time.Second
		killed = 10 * time.Second // the drain, 4 s until a process is killed, and some time to start on another node
		ended  = 25 * time.Second // the node's --drain-timeout, the rest of its shutdown, and some time to start on another node
	)
	var timedOut []string
	for range 2 * len(r.all) {
		timedOut = append(timedOut, r.all[0].submit(
			`{"type":"chaos.main.ignoreSignals","args":{"n":0,"ms":60000},"timeout":1,"retry":{"max_attempts":2,"initial":0.01}}`))
	}
	for _, n := range []*node{r.all.leader(), r.all.follower()} {
		rest := r.all.without(n)
		processes := r.runLong(n, `{"type":"chaos.main.ignoreSignals","args":{"n":0,"ms":60000}}`)
		code := r.runLong(n, `{"type":"chaos.main.ignoreCancel","args":{"n":0,"ms":30000}}`)
		eventually(r, 10*time.Second, "the code runs", func() error { // STARTED only means assigned
			entries, err := history.ReadJournal(n.journal())
			if !slices.ContainsFunc(entries, func(e history.Entry) bool { return slices.Contains(code, e.Task) }) {
				return errors.Join(err, errors.New("it is not in the journal"))
			}
			return nil
		})
		r.faults++
		start := time.Now()
		r.recorder.Note("drain", n.name)
		r.post("/nodes/"+n.name+"/drain?timeout="+drain.String(), "")
		r.measure("killed tasks on other nodes", rest.waitRequeued(processes, n, start, killed), killed)
		stay := 0
		for _, id := range code {
			switch t, err := rest[0].task(id); {
			case err == nil && t.Status == "STARTED" && t.Node == n.name:
				stay++
			case err != nil || len(t.Attempts) > 0: // without an earlier attempt, it was assigned to the node but had not started there
				r.Errorf("task %s, whose code cannot be stopped, is %+v, %v; want it still on %s", id, t, err, n.name)
			}
		}
		if stay == 0 {
			r.Errorf("%s ran no task whose code cannot be stopped", n.name)
		}
		start = time.Now()
		n.stop()
		r.measure("tasks of a stopped node on other nodes", rest.waitRequeued(code, n, start, ended), ended)
		r.cancelLongTasks()
		r.restart(n)
		eventually(r, 20*time.Second, n.name+" is resumed", func() error {
			a, err := n.send(5*time.Second, http.MethodDelete, "/nodes/"+n.name+"/drain", "")
			return statusError(a, err, http.StatusOK)
		})
	}
	for _, id := range timedOut {
		eventually(r, 30*time.Second, "task "+id+" fails", func() error {
			t, err := r.all[0].task(id)
			if err == nil && (t.Status != "FAILURE" || t.Reason != "timeout" || len(t.Attempts) == 0) {
				err = fmt.Errorf("it is %+v", t)
			}
			return err
		})
	}
}

// carefulClients behave like a load balancer. They skip nodes that refuse connections, and repeat a
// request once after a 503.
type carefulClients struct {
	nodes    nodes
	done     chan struct{}
	wg       sync.WaitGroup
	mu       sync.Mutex
	requests int      // guarded by mu
	retried  int      // guarded by mu
	failures []string // guarded by mu
}

func newCarefulClients(ns nodes) *carefulClients {
	c := &carefulClients{nodes: ns, done: make(chan struct{})}
	for i := range 4 {
		c.wg.Go(func() { c.run(i) })
	}
	return c
}

func (c *carefulClients) run(turn int) {
	pace := time.NewTicker(25 * time.Millisecond)
	defer pace.Stop()
	for ; ; turn++ {
		select {
		case <-c.done:
			return
		case <-pace.C:
		}
		again, failure := c.request(turn)
		c.mu.Lock()
		c.requests++
		if again {
			c.retried++
		}
		if failure != "" {
			c.failures = append(c.failures, failure)
		}
		c.mu.Unlock()
	}
}

// request sends one task. It returns whether it had to repeat it, and what went wrong, if anything.
func (c *carefulClients) request(turn int) (again bool, failure string) {
	passed := 0
	for i := turn; ; i++ {
		n := c.nodes[i%len(c.nodes)]
		a, err := n.send(10*time.Second, http.MethodPost, "/task", `{"type":"test.main.add","args":{"x":1,"y":2}}`)
		var t record
		switch {
		case errors.Is(err, syscall.ECONNREFUSED):
			failure += n.name + " refuses the connection; "
			if passed++; passed == len(c.nodes) {
				return again, failure
			}
		case err == nil && a.status == http.StatusServiceUnavailable && !again:
			failure += fmt.Sprintf("%s: %v; ", n.name, a)
			again = true
			time.Sleep(time.Second) // what Retry-After asks for
		case err == nil && a.status == http.StatusOK && json.Unmarshal(a.body, &t) == nil && t.ID != "":
			return again, ""
		default:
			return again, fmt.Sprintf("%s%s: %v %v", failure, n.name, a, err)
		}
	}
}

func (c *carefulClients) stop() {
	close(c.done)
	c.wg.Wait()
}

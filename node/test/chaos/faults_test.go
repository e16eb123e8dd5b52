//go:build linux

package chaos

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"
)

// Time limits that the cluster must keep.
const (
	nextWriteLimit     = 3 * time.Second  // until a write succeeds after the leader was killed
	silentWriteLimit   = 6 * time.Second  // the same if the leader stops responding, which takes longer to notice
	requeueLimit       = 5 * time.Second  // until the tasks of a killed process run on other nodes
	silentRequeueLimit = 20 * time.Second // the same for a host that stops responding
	rejectLimit        = 3 * time.Second  // until a minority rejects a write
	votersLimit        = 60 * time.Second // until the cluster has all its voters again
	beyondLease        = 20 * time.Second // longer than the lease of a node
)

// kill kills a node the way kill -9 does.
func (r *run) kill(n *node) {
	r.Helper()
	if !n.running() {
		r.Errorf("%s had exited before it was killed", n.name)
	}
	r.faults++
	r.recorder.Note("kill", n.name)
	n.kill()
}

// killAndMeasure kills a node. It measures how soon the others accept a write, and how soon the
// node's tasks run on others.
func (r *run) killAndMeasure(n *node) {
	r.Helper()
	lost := r.runLongTasks(n, time.Minute) // none may finish before the node is killed
	start := time.Now()
	r.kill(n)
	rest := r.all.running()
	r.measure("next write", rest.nextWrite(start), nextWriteLimit)
	r.measure("tasks elsewhere", rest.waitRequeued(lost, n, start, requeueLimit), requeueLimit)
	r.cancelLongTasks()
}

// runLongTasks submits long tasks until some run on the given node. It returns their ids.
func (r *run) runLongTasks(n *node, lasting time.Duration) []string {
	r.Helper()
	return r.runLong(n, fmt.Sprintf(`{"type":"test.main.sleep","args":{"seconds":%g}}`, lasting.Seconds()))
}

// runLong is runLongTasks with the task in body.
func (r *run) runLong(n *node, body string) []string {
	r.Helper()
	for range 20 {
		var all, onNode []string
		for range 2 * len(r.all.running()) {
			all = append(all, n.submit(body))
		}
		r.longTasks = append(r.longTasks, all...)
		for _, id := range all {
			eventually(r, 10*time.Second, "task "+id+" starts", func() error {
				t, err := n.task(id)
				if err == nil && t.Status == "PENDING" {
					err = fmt.Errorf("it is %s", t.Status)
				}
				if err == nil && t.Status == "STARTED" && t.Node == n.name {
					onNode = append(onNode, id)
				}
				return err
			})
		}
		if len(onNode) > 0 {
			return onNode
		}
	}
	r.Fatalf("%s runs none of many long tasks", n.name)
	return nil
}

// cancelLongTasks cancels the tasks of runLongTasks to free their slots.
func (r *run) cancelLongTasks() {
	r.Helper()
	ns := r.all.running()
	for _, id := range r.longTasks {
		eventually(r, 20*time.Second, "task "+id+" is cancelled", func() error {
			a, err := ns[0].send(5*time.Second, http.MethodPost, "/task/"+id+"/cancel", "")
			if err == nil && a.status != http.StatusOK && a.code() != "finished" {
				err = fmt.Errorf("%v", a)
			}
			return err
		})
	}
	r.longTasks = nil
}

// nextWrite sends writes to all nodes, and returns how long after start the first one was
// acknowledged.
func (ns nodes) nextWrite(start time.Time) time.Duration {
	ns[0].t.Helper()
	first := make(chan time.Duration, len(ns))
	stop := make(chan struct{})
	var clients sync.WaitGroup
	for _, n := range ns {
		clients.Go(func() {
			for {
				a, err := n.send(10*time.Second, http.MethodPost, "/task",
					`{"type":"test.main.add","args":{"x":1,"y":2}}`)
				if err == nil && a.status == http.StatusOK {
					first <- time.Since(start)
					return
				}
				select {
				case <-stop:
					return
				case <-time.After(50 * time.Millisecond):
				}
			}
		})
	}
	var took time.Duration
	select {
	case took = <-first:
	case <-time.After(time.Minute):
		ns[0].t.Error("no write was acknowledged within a minute")
	}
	close(stop)
	clients.Wait()
	return took
}

// waitRequeued waits until all tasks of a lost node run on other nodes, or have finished there. It
// returns how long after start that was.
func (ns nodes) waitRequeued(ids []string, lost *node, start time.Time, limit time.Duration) time.Duration {
	ns[0].t.Helper()
	for _, id := range ids {
		eventually(ns[0].t, max(2*limit, time.Minute), "task "+id+" of "+lost.name+" runs on another node", func() error {
			t, err := ns[0].task(id)
			if err == nil && (t.Node == lost.name || t.Status != "STARTED" && t.Status != "SUCCESS") {
				err = fmt.Errorf("it is %s on %s", t.Status, t.Node)
			}
			return err
		})
	}
	return time.Since(start)
}

// restart starts a node again, and waits until the cluster is healthy.
func (r *run) restart(n *node) {
	r.Helper()
	n.start()
	r.measure("healthy after a restart", r.all.running().waitHealthy(healTimeout), healTimeout)
}

// restartDead starts all members again that do not run.
func (r *run) restartDead() {
	r.Helper()
	for _, n := range r.all {
		if !n.running() && !n.removed {
			r.restart(n)
		}
	}
}

// freeze stops the process of a node for a while with SIGSTOP.
func (r *run) freeze(n *node, d time.Duration) {
	r.Helper()
	r.faults++
	n.signal(syscall.SIGSTOP)
	time.Sleep(d)
	n.signal(syscall.SIGCONT)
}

// resetConnections lets a node's firewall reset connections from others for a second. The node's tasks must
// continue: it is alive.
func (r *run) resetConnections(n *node, match string) {
	r.Helper()
	running := r.runLongTasks(n, time.Minute)
	r.faults++
	check(r, r.network.refuse(n.host, match))
	time.Sleep(time.Second)
	r.heal()
	for _, id := range running {
		t, err := r.all.without(n)[0].task(id)
		if check(r, err); t.Node != n.name || t.Attempt != 1 {
			r.Errorf("task %s of %s, which is alive, is now in attempt %d on %s", id, n.name, t.Attempt, t.Node)
		}
	}
	r.cancelLongTasks()
}

// split cuts some nodes off from all others.
func (r *run) split(some ...*node) {
	r.Helper()
	r.faults++
	for _, n := range some {
		r.recorder.Note("cut off", n.name)
	}
	check(r, r.network.split(nodes(some).hosts()...))
}

// heal repairs the network, and measures how long the cluster takes to become healthy.
func (r *run) heal() {
	r.Helper()
	r.recorder.Note("heal", "")
	check(r, r.network.heal())
	r.measure("healthy after healing", r.all.running().waitHealthy(healTimeout), healTimeout)
}

// checkMinority checks nodes that have no majority. They must reject writes in time, and still
// serve stale reads. known is the id of a task.
func (r *run) checkMinority(some nodes, known string) {
	r.Helper()
	for _, n := range some {
		eventually(r, 20*time.Second, n.name+" knows that it is alone", func() error {
			v, err := n.view()
			if err == nil && v.Leader != "" {
				err = fmt.Errorf("it still reports the leader %s", v.Leader)
			}
			return err
		})
		start := time.Now()
		a, err := n.send(10*time.Second, http.MethodPost, "/task", `{"type":"test.main.add","args":{"x":1,"y":2}}`)
		r.measure("a minority rejects a write", time.Since(start), rejectLimit)
		codes := []string{"no_leader", "unknown", "timeout"}
		if err != nil || a.status != http.StatusServiceUnavailable || a.header.Get("Retry-After") == "" ||
			!slices.Contains(codes, a.code()) {
			r.Errorf("a write at %s, which has no majority: got %v %v, want 503 with Retry-After and a code of %v",
				n.name, a, err, codes)
		}
		a, err = n.send(rejectLimit, http.MethodGet, "/task/"+known+"?consistency=stale", "")
		var t record
		if err != nil || a.status != http.StatusOK || json.Unmarshal(a.body, &t) != nil || t.ID != known {
			r.Errorf("a stale read at %s, which has no majority: got %v %v, want the task", n.name, a, err)
		}
		a, err = n.send(10*time.Second, http.MethodGet, "/task/"+known+"?consistency=linearizable", "")
		if err != nil || a.status != http.StatusServiceUnavailable {
			r.Errorf("a linearizable read at %s, which has no majority: got %v %v, want 503", n.name, a, err)
		}
	}
}

// taskOnAllNodes runs a task and waits until every node knows it. It returns the id.
func (r *run) taskOnAllNodes() string {
	r.Helper()
	id := r.all[0].submit(`{"type":"test.main.add","args":{"x":1,"y":2}}`)
	for _, n := range r.all {
		eventually(r, 10*time.Second, n.name+" has the task", func() error {
			a, err := n.send(5*time.Second, http.MethodGet, "/task/"+id+"?consistency=stale", "")
			if err == nil && a.status != http.StatusOK {
				err = fmt.Errorf("%v", a)
			}
			return err
		})
	}
	return id
}

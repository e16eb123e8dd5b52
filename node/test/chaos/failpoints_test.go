//go:build linux

package chaos

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/test/failpoint"
)

// crashAt returns, for each failpoint, how to crash a node there.
func crashAt() map[string]func(r *run, point string) {
	// often is for points that every node with that role passes all the time under load.
	often := func(hit int, leads bool, follows bool) func(r *run, point string) {
		return func(r *run, point string) {
			if follows {
				n := r.all.follower()
				r.crash(n, point, hit, func() {})
				r.restart(n)
			}
			if leads {
				n := r.all.leader()
				r.crash(n, point, hit, func() {})
				r.restart(n)
			}
		}
	}
	const leader, follower = true, true
	return map[string]func(r *run, point string){
		"raft.append.before":       often(20, leader, follower),
		"raft.append.after":        often(20, leader, follower),
		"raft.stable.after":        (*run).crashInElection,
		"raft.delete.after":        func(r *run, point string) { r.crash(r.all.follower(), point, 1, r.growLog) },
		"fsm.flush.before":         often(3, leader, follower),
		"fsm.flush.after":          often(3, leader, follower),
		"fsm.snapshot.before":      func(r *run, point string) { r.crash(r.all.follower(), point, 1, r.growLog) },
		"fsm.snapshot.after":       func(r *run, point string) { r.crash(r.all.leader(), point, 1, r.growLog) },
		"fsm.restore.middle":       (*run).crashInRestore,
		"fsm.restore.swap":         (*run).crashInRestore,
		"scheduler.commit.after":   often(20, leader, !follower),
		"scheduler.answer.before":  often(20, leader, !follower),
		"scheduler.giveup.before":  (*run).crashInFailover,
		"scheduler.purge.before":   (*run).crashInPurge,
		"link.forward.after":       often(20, !leader, follower),
		"executor.start.before":    often(20, leader, follower),
		"executor.finish.before":   often(20, leader, follower),
		"executor.finish.after":    often(20, leader, follower),
		"executor.handback.before": (*run).crashInDrain,
		"packs.spread.before":      (*run).crashInInstall,
		"packs.commit.before":      (*run).crashInInstall,
		"blob.spread.before":       (*run).crashInLarge,
		"blob.commit.before":       (*run).crashInLarge,
		"blob.result.before":       (*run).crashInLarge,
		"file.commit.before":       (*run).crashInUpload,
		"value.commit.before":      crashInValues(false),
		"value.serve.before":       crashInValues(true),
		"value.keep.before":        crashInValues(true),
		"cluster.identity.before":  (*run).crashInJoining,
		"cluster.save.middle":      (*run).crashInJoining,
		"cluster.nonvoter.after":   func(r *run, point string) { r.crash(r.all.leader(), point, 1, r.addNode().start) },
		"cluster.remove.after":     (*run).crashInRemoval,
		"secrets.save.before":      (*run).crashInRotation,
		"secrets.save.after":       (*run).crashInRotation,
		"node.identity.middle":     (*run).crashInStart,
		"node.leave.before":        (*run).crashInDrain,
	}
}

// failpointRows returns a row for every failpoint.
func failpointRows() []row {
	var rows []row
	for _, point := range failpoint.Points() {
		crash := crashAt()[point.Name]
		if crash == nil {
			continue // reported by TestEveryFailpointHasARow
		}
		row := row{name: "kill at " + point.Name, sizes: []int{3}}
		row.fault = func(r *run) {
			crash(r, point.Name)
			r.restartDead()
		}
		switch point.Name {
		case "raft.delete.after", "fsm.snapshot.before", "fsm.snapshot.after", "fsm.restore.middle",
			"fsm.restore.swap":
			row.rate = 20 // growing the log takes long, so fewer tasks per second are enough
		case "value.commit.before", "value.serve.before", "value.keep.before":
			row = withPython(row)
		case "scheduler.purge.before":
			row.flags = []string{"--max-finished", fmt.Sprint(purgeAbove)}
			row.before = func(r *run) { r.submitAdditions(purgeAbove - 1000) }
		}
		rows = append(rows, row)
	}
	return rows
}

// TestEveryFailpointHasARow checks that the matrix covers every failpoint.
func TestEveryFailpointHasARow(t *testing.T) {
	for _, point := range failpoint.Points() {
		if crashAt()[point.Name] == nil {
			t.Errorf("the matrix does not crash a node at %s", point.Name)
		}
	}
	if got, want := len(crashAt()), len(failpoint.Points()); got != want {
		t.Errorf("there are %d ways to crash for %d failpoints", got, want)
	}
}

// crash arms a failpoint to kill a node at the given hit, provokes that, and waits until the node
// is dead.
func (r *run) crash(n *node, point string, hit int, provoke func()) {
	r.Helper()
	n.arm(fmt.Sprintf("%s=kill@%d", point, hit))
	provoke()
	n.waitExit(30 * time.Second)
	n.arm("")
	r.crashed(n, point, hit)
}

// crashed counts the crash of a node, and checks that it happened at the failpoint.
func (r *run) crashed(n *node, point string, hit int) {
	r.Helper()
	if want := fmt.Sprintf("failpoint: %s hit %d: kill", point, hit); !strings.Contains(n.log(), want) {
		r.Errorf("%s exited, but not at the failpoint %s", n.name, point)
	}
	r.faults++
}

// crashLeader is crash for a point that only the leader passes. If another node becomes the leader
// before that, it crashes that one instead. It returns the node that is dead.
func (r *run) crashLeader(point string, hit int) *node {
	r.Helper()
	for {
		n, replaced := r.all.leader(), false
		n.arm(fmt.Sprintf("%s=kill@%d", point, hit))
		eventually(r, 30*time.Second, n.name+" crashes at "+point, func() error {
			v, err := n.view()
			replaced = err == nil && v.Leader != "" && v.Leader != n.name
			if n.running() && !replaced {
				return errors.New("it still runs")
			}
			return nil
		})
		n.arm("")
		if !replaced || !n.running() {
			r.crashed(n, point, hit)
			return n
		}
	}
}

func (r *run) crashInElection(point string) {
	r.Helper()
	leader := r.all.leader()
	r.crash(r.all.without(leader)[0], point, 1, func() { r.kill(leader) })
}

// crashInFailover kills a node, and then the leader just before it requeues the node's tasks.
func (r *run) crashInFailover(point string) {
	r.Helper()
	leader := r.all.leader()
	n := r.all.without(leader)[0]
	lost := r.runLongTasks(n, 7*time.Second)
	start := time.Now()
	r.crash(leader, point, 1, func() { r.kill(n) })
	r.restart(leader)
	r.all.running().waitRequeued(lost, n, start, healTimeout)
}

// purgeAbove is the limit of finished tasks in the row that deletes some. The oldest are deleted,
// and those do not belong to the load.
const purgeAbove = 16_000

func (r *run) crashInPurge(point string) {
	r.Helper()
	r.crash(r.all.leader(), point, 1, func() { r.submitAdditions(6000) })
}

// submitAdditions submits additions in batches.
func (r *run) submitAdditions(count int) {
	r.Helper()
	const batch = 3000
	tasks := strings.Repeat(`{"type":"test.main.add","args":{"x":1,"y":2}},`, batch)
	for range count / batch {
		r.post("/tasks/batch", `{"tasks":[`+strings.TrimSuffix(tasks, ",")+`]}`)
	}
}

func (r *run) crashInDrain(point string) {
	r.Helper()
	n := r.all.leader()
	r.runLongTasks(n, 2*time.Second)
	r.crash(n, point, 1, func() { n.signal(syscall.SIGTERM) })
}

func (r *run) crashInStart(point string) {
	r.Helper()
	n := r.all.follower()
	r.kill(n)
	r.crash(n, point, 1, n.start)
}

// crashInLarge crashes a node that receives and runs tasks which are too large for the log.
func (r *run) crashInLarge(point string) {
	r.Helper()
	n := r.all.follower()
	r.crash(n, point, 1, func() {
		for i := range 12 {
			text, _ := json.Marshal(randomText(uint32(i), 1<<20))
			if _, err := n.send(5*time.Second, http.MethodPost, "/task",
				`{"type":"test.main.echo","args":{"value":`+string(text)+`}}`); err != nil {
				return // the node is dead
			}
		}
	})
	r.restart(n)
}

// crashInUpload crashes a node while it receives a file. The client then sends the file again.
func (r *run) crashInUpload(point string) {
	r.Helper()
	n := r.all.follower()
	upload := func() error {
		a, err := n.send(30*time.Second, http.MethodPost, "/files?name=a.txt", "some text", "Content-Type", "text/plain")
		return statusError(a, err, http.StatusOK)
	}
	r.crash(n, point, 1, func() { _ = upload() })
	r.restart(n)
	eventually(r, healTimeout, "the file is uploaded", upload)
}

// crashInRotation changes the cluster secret again and again. A node saves its secrets four times
// during a change. The test crashes a follower, and then the leader, at each of these four times.
func (r *run) crashInRotation(point string) {
	r.Helper()
	for hit := 1; hit <= 4; hit++ {
		for _, choose := range []func(nodes) *node{nodes.follower, nodes.leader} {
			n := choose(r.all)
			other := r.all.without(n)[0]
			r.crash(n, point, hit, func() {
				body := fmt.Sprintf(`{"secret":%q}`, secret.New().Text())
				a, err := other.send(30*time.Second, http.MethodPost, "/cluster/secret", body)
				if err == nil && strings.Contains(string(a.body), `"code":"unknown"`) {
					return // the election outlasted the request; the crash shows that the change has begun
				}
				check(r, statusError(a, err, http.StatusOK))
			})
			r.restart(n)
			eventually(r, healTimeout, "all nodes use the new secret", func() error {
				a, err := other.send(5*time.Second, http.MethodGet, "/cluster/secret", "",
					"Authorization", other.token())
				if err == nil && !strings.Contains(string(a.body), `"phase":0`) {
					err = fmt.Errorf("the secret is still being changed: %v", a)
				}
				return err
			})
		}
	}
}

// addNode adds a node without starting it.
func (r *run) addNode() *node {
	r.Helper()
	n := r.add("--join", r.all.joinAddrs())
	n.note = r.recorder.Note
	return n
}

func (r *run) crashInJoining(point string) {
	r.Helper()
	n := r.addNode()
	r.crash(n, point, 1, n.start)
}

// crashInRemoval crashes the leader after it has removed a dead node.
func (r *run) crashInRemoval(point string) {
	r.Helper()
	n := r.addNode()
	n.start()
	r.all.waitHealthy(healTimeout)
	r.kill(n)
	n.removed = true
	leader := r.all.running().leader()
	r.crash(leader, point, 1, func() {
		_, _ = leader.send(5*time.Second, http.MethodDelete, "/nodes/"+n.name, "") // the leader dies before it answers
	})
	r.restart(leader)
	eventually(r, healTimeout, n.name+" is removed", func() error {
		a, err := leader.send(5*time.Second, http.MethodDelete, "/nodes/"+n.name, "")
		if err == nil && a.status != http.StatusOK && a.status != http.StatusNotFound {
			err = fmt.Errorf("%v", a)
		}
		return err
	})
}

// crashInRestore keeps a node down until the others have compacted their logs, so that it needs a
// snapshot.
func (r *run) crashInRestore(point string) {
	r.Helper()
	n := r.all.follower()
	r.kill(n)
	r.growLog()
	rest := r.all.without(n)
	eventually(r, time.Minute, "the other nodes take snapshots", func() error {
		for _, other := range rest {
			if !strings.Contains(other.log(), `msg="snapshot taken"`) {
				return fmt.Errorf("%s has none", other.name)
			}
		}
		return nil
	})
	r.crash(n, point, 1, n.start)
}

// growLog makes the log so long, first in entries and then in bytes, that every node takes a
// snapshot and compacts the log. It returns early if a node dies.
func (r *run) growLog() {
	r.Helper()
	const (
		entries = 12_000   // raft keeps 10,240 entries after a snapshot
		bytes   = 80 << 20 // a snapshot is taken after 64 MiB
		size    = 32 << 10 // of a large value, which is in the log twice: as argument and as result
		clients = 6        // with more clients, more tasks would share an entry
	)
	ns := r.all.running()
	first, err := ns[0].view()
	check(r, err)
	over := make(chan struct{})
	var long atomic.Bool // whether there are enough entries
	var sent atomic.Int64
	var work sync.WaitGroup
	for c := range clients {
		work.Go(func() {
			for i := c; ; i += clients {
				select {
				case <-over:
					return
				default:
				}
				value := "small"
				if long.Load() {
					value = randomText(uint32(i), size)
				}
				text, _ := json.Marshal(value)
				a, err := ns[i%len(ns)].send(5*time.Second, http.MethodPost, "/task",
					`{"type":"test.main.echo","args":{"value":`+string(text)+`}}`)
				if statusError(a, err, http.StatusOK) == nil {
					sent.Add(2 * int64(len(value)))
				}
			}
		})
	}
	defer work.Wait()
	defer close(over)
	poll(r, 200*time.Millisecond, 2*time.Minute, "the log is long enough", func() error {
		if len(ns.running()) < len(ns) {
			return nil
		}
		v, err := ns[0].view()
		if err != nil {
			return nil // it has just died
		}
		got := v.LastIndex - first.LastIndex
		long.Store(got >= entries)
		if got < entries || sent.Load() < bytes {
			return fmt.Errorf("%d entries and %d MiB were added", got, sent.Load()>>20)
		}
		return nil
	})
}

// randomText returns a text that hardly compresses.
func randomText(seed uint32, size int) string {
	text := make([]byte, size)
	for i, x := 0, seed+1; i < size; i++ {
		x = x*1664525 + 1013904223
		text[i] = 'A' + byte(x>>24)%58
	}
	return string(text)
}

// post sends a request to one node after another until one accepts it.
func (r *run) post(path, body string) {
	r.Helper()
	eventually(r, 20*time.Second, "POST "+path, func() error {
		var last error
		for _, n := range r.all.running() {
			a, err := n.send(10*time.Second, http.MethodPost, path, body)
			if err == nil && a.status == http.StatusOK {
				return nil
			}
			last = fmt.Errorf("%s: %v %w", n.name, a, err)
		}
		return last
	})
}

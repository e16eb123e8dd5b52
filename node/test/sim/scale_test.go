package sim

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster/simnet"
)

var scaleSizes = flag.String("sim.scale", "", "measure clusters with these numbers of nodes, separated by spaces")

// traffic has the counts of the leader, and the sum of those of all other nodes.
type traffic struct{ leader, others simnet.Traffic }

// TestScale prints the traffic and the latency of large clusters. Computing and disks take no virtual time, so
// the latency shows only timers and the way through a network with a delay of 0.25 ms. Without -sim.scale, it
// checks on three nodes that the measurement works.
func TestScale(t *testing.T) {
	sizes, tasks := strings.Fields(*scaleSizes), 3200
	if len(sizes) == 0 {
		sizes, tasks = []string{"3"}, 64
	}
	rows := []string{
		"Simulated nodes. Messages / bytes, sent and received, including those of clients:", "",
		"| nodes | leader, idle, per s | other node, idle, per s | leader, per task | all others, per task | p50 | p99 |",
		"|---|---|---|---|---|---|---|",
	}
	for _, text := range sizes {
		size, err := strconv.Atoi(text)
		if err != nil || size < 3 || size > 1000 {
			t.Fatalf("-sim.scale: %q is not a number from 3 to 1000", text)
		}
		var w *world
		synctest.Test(t, func(t *testing.T) {
			w = newWorld(t, 1, size)
			defer w.stopAll()
			if w.startInGroups() {
				rows = append(rows, w.measureScale(tasks))
			}
		})
		w.report(t)
	}
	fmt.Fprintln(t.Output(), strings.Join(rows, "\n"))
}

// startInGroups starts three nodes, lets the others join them, and reports whether all have registered.
func (w *world) startInGroups() bool {
	w.net.SetDelay(250*time.Microsecond, 250*time.Microsecond)
	w.join, w.expect = w.join[:3], 3
	for _, group := range slices.AppendSeq([][]*machine{w.machines[:3]}, slices.Chunk(w.machines[3:], 50)) {
		for _, m := range group {
			m.start()
		}
		deadline := time.Now().Add(time.Minute)
		for _, m := range group {
			for n := m.node(); n == nil || n.Registration() == nil; n = m.node() {
				if time.Now().After(deadline) {
					w.violation("%s has not registered within a minute", m.name)
					return false
				}
				time.Sleep(100 * time.Millisecond)
			}
		}
	}
	time.Sleep(30 * time.Second) // until the gossip about new nodes has ended
	return true
}

// measureScale returns a row of the table.
func (w *world) measureScale(tasks int) string {
	const idleSeconds = 30
	var latencies []time.Duration
	idle := w.trafficOf(func() { time.Sleep(idleSeconds * time.Second) })
	busy := w.trafficOf(func() { latencies = w.runSums(tasks) })
	if busy.leader.Bytes < tasks || idle.others.Messages == 0 {
		w.violation("traffic was not counted: %v when idle, %v with tasks", idle, busy)
	}
	per := func(t simnet.Traffic, n int) string {
		return fmt.Sprintf("%.1f / %d", float64(t.Messages)/float64(n), t.Bytes/n)
	}
	slices.Sort(latencies)
	return fmt.Sprintf("| %d | %s | %s | %s | %s | %s | %s |", len(w.machines),
		per(idle.leader, idleSeconds), per(idle.others, idleSeconds*(len(w.machines)-1)),
		per(busy.leader, tasks), per(busy.others, tasks), latencies[tasks/2], latencies[tasks*99/100])
}

// trafficOf returns the traffic while f runs.
func (w *world) trafficOf(f func()) (t traffic) {
	leader := w.leader()
	add := func(sign int) {
		for _, m := range w.machines {
			sum, now := &t.others, w.net.Traffic(m.ip)
			if m == leader {
				sum = &t.leader
			}
			sum.Messages += sign * now.Messages
			sum.Bytes += sign * now.Bytes
		}
	}
	add(-1)
	f()
	add(1)
	if w.leader() != leader {
		w.violation("the leader changed without a fault")
	}
	return t
}

// runSums runs tasks with 64 clients that are spread over the nodes, and returns the time to each result.
func (w *world) runSums(tasks int) []time.Duration {
	const clients = 64
	latencies, apis := make([]time.Duration, tasks), w.apis()
	var wg sync.WaitGroup
	for c := range clients {
		wg.Go(func() {
			client := &http.Client{Transport: newTransport(w.net.Host(clientsIP))}
			defer client.CloseIdleConnections()
			for i := c; i < tasks; i += clients {
				start := time.Now()
				if err := runSum(client, apis[c*len(apis)/clients].URL, i); err != nil {
					w.violation("task %d: %v", i, err)
					return
				}
				latencies[i] = time.Since(start)
			}
		})
	}
	wg.Wait()
	return latencies
}

func runSum(client *http.Client, url string, number int) error {
	body := fmt.Sprintf(`{"type":"sum.main.sum","args":{"numbers":[%d,1]}}`, number)
	response, err := client.Post(url+"/task?wait=30s", "application/json", strings.NewReader(body))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	var task struct{ Result int }
	if err := json.NewDecoder(response.Body).Decode(&task); err != nil || task.Result != number+1 {
		return fmt.Errorf("got %s, the result %d and %v, want %d", response.Status, task.Result, err, number+1)
	}
	return nil
}

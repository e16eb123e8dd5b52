package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster"
	"pytasks/fsm"
)

// TestStopBeforeRegistered stops a node that waits for others to form a cluster. It must shut down
// without an error.
func TestStopBeforeRegistered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 2)
		m := w.machines[0] // waits for the second machine, which stays off
		m.start()
		time.Sleep(10 * time.Second)
		p := m.noRestart()
		p.terminate()
		<-p.ended
		if p.err != nil {
			t.Errorf("the node ended with %v, want nil", p.err)
		}
		w.stopAll()
	})
}

// simulate starts a cluster, calls test when it is healthy, and stops the cluster.
func simulate(t *testing.T, size int, test func(t *testing.T, w *world)) {
	t.Helper()
	var w *world
	synctest.Test(t, func(t *testing.T) {
		w = newWorld(t, 1, size)
		w.net.SetDelay(0, networkDelay)
		w.tune = frequentSnapshots
		w.startAll()
		if w.waitHealthy(startTimeout) {
			test(t, w)
		}
		w.stopAll()
	})
	w.report(t)
}

// TestPowerLossAfterSnapshot checks that a node which has lost its state file starts from the
// newest snapshot and the log.
func TestPowerLossAfterSnapshot(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *world) {
		m := w.machines[0]
		var ids []string
		for m.node().Parts().Cluster.Status().SnapshotIndex == 0 {
			ids = append(ids, m.runTask(t, http.StatusOK))
			time.Sleep(100 * time.Millisecond)
		}
		ids = append(ids, m.runTask(t, http.StatusOK))
		if err := m.losePower(rand.New(rand.NewPCG(1, 1))); err != nil {
			t.Fatal(err)
		}
		m.start()
		w.waitHealthy(startTimeout)
		for _, id := range ids {
			m.request(t, http.MethodGet, "/task/"+id+"?consistency=stale", "", http.StatusOK)
		}
	})
}

// TestDiskHangs checks that a leader whose disk hangs exits within 13 s, although its open files
// hang too, and that another node takes over.
func TestDiskHangs(t *testing.T) {
	simulate(t, 3, func(t *testing.T, w *world) {
		m := w.leader()
		m.setDisk(func(d *disk) { d.hung = true })
		m.runTask(t, http.StatusServiceUnavailable) // the node only notices when it writes
		p, start := m.noRestart(), time.Now()
		select {
		case <-p.ended:
		case <-time.After(13 * time.Second):
			t.Error("the node still runs after 13 s")
			m.kill()
		}
		if p.err == nil || !strings.Contains(p.err.Error(), "the disk hangs") {
			t.Errorf("it ended with %v, want an error about the disk", p.err)
		}
		for w.leader() == nil {
			time.Sleep(100 * time.Millisecond)
		}
		w.leader().runTask(t, http.StatusOK)
		if took := time.Since(start); took > 16*time.Second {
			t.Errorf("the next task was accepted after %s, want at most 16s", took)
		}
		m.setDisk(func(d *disk) { d.hung = false })
		m.start()
		w.waitHealthy(30 * time.Second)
	})
}

// TestLastNode drains the only node by force. It must log just once that no other node can take
// over leadership. Later it is stopped, and its disk fails while it shuts down. It must then exit
// without waiting for its tasks.
func TestLastNode(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *world) {
		m := w.machines[0]
		n := m.node()
		drain := &fsm.NodeDrain{NodeBoot: &fsm.NodeBoot{Node: n.Registration().Node}, Draining: true,
			UntilResumed: true, Force: true}
		if err := n.Parts().Queue.NodeDrain(t.Context(), drain); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Minute)
		w.mu.Lock()
		logged := strings.Count(w.log.String(), "leadership not transferred")
		w.mu.Unlock()
		if logged != 1 {
			t.Errorf("the failed handover was logged %d times, want once", logged)
		}
		drain.Draining = false
		if err := n.Parts().Queue.NodeDrain(t.Context(), drain); err != nil {
			t.Fatal(err)
		}
		m.request(t, http.MethodPost, "/task", `{"type":"chaos.main.work","args":{"n":1,"ms":60000}}`, http.StatusOK)
		time.Sleep(time.Second)
		p := m.noRestart()
		p.terminate()
		time.Sleep(time.Second)
		start := time.Now()
		n.Fail(errors.New("the disk fails"))
		<-p.ended
		if took := time.Since(start); took > closeTimeout || p.err == nil ||
			!strings.Contains(p.err.Error(), "the disk fails") {
			t.Errorf("it ended after %s with %v, want at most %s and the reason", took, p.err, closeTimeout)
		}
		time.Sleep(2 * time.Minute) // the end of a real process would also end its drain
		m.start()
		w.waitHealthy(time.Minute)
	})
}

// TestSplitForMinutes splits five nodes into two and three for three minutes. The two must reject
// writes in time and still serve reads. 30 s after the split ends, all five are one cluster again.
func TestSplitForMinutes(t *testing.T) {
	simulate(t, 5, func(t *testing.T, w *world) {
		minority, majority := w.machines[:2], w.machines[2:]
		id := minority[0].runTask(t, http.StatusOK)
		w.compareStates() // waits until all nodes have the task
		for _, p := range bothWays(minority, majority) {
			w.net.Cut(p[0].ip, p[1].ip)
		}
		time.Sleep(15 * time.Second)
		majority[0].runTask(t, http.StatusOK)
		for _, m := range minority {
			start := time.Now()
			m.runTask(t, http.StatusServiceUnavailable)
			if took := time.Since(start); took > 3*time.Second {
				t.Errorf("%s rejected a write after %s, want at most 3s", m.name, took)
			}
			m.request(t, http.MethodGet, "/task/"+id+"?consistency=stale", "", http.StatusOK)
			m.request(t, http.MethodGet, "/task/"+id+"?consistency=linearizable", "", http.StatusServiceUnavailable)
		}
		time.Sleep(3 * time.Minute)
		w.net.HealAll()
		w.waitHealthy(30 * time.Second)
		w.compareStates()
	})
}

// TestRemoveSilentNodes removes nodes whose cable was pulled. They do not answer, not even with a refusal.
// Gossip has noticed that only for the second one. The first one comes back, and must stop.
func TestRemoveSilentNodes(t *testing.T) {
	simulate(t, 5, func(t *testing.T, w *world) {
		leader := w.leader()
		token := leader.adminToken(t)
		others := slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return m == leader })
		checkGone := func(name string) {
			nodes := leader.request(t, http.MethodGet, "/nodes", "", http.StatusOK)
			if strings.Contains(string(nodes), `"`+name+`"`) {
				t.Errorf("%s was removed, but it is still listed: %s", name, nodes)
			}
		}
		for i, wait := range []time.Duration{time.Second, time.Minute} {
			lost := others[i]
			p := lost.noRestart()
			lost.setCable(false)
			time.Sleep(wait)
			if a := leader.send(t.Context(), http.MethodDelete, "/nodes/"+lost.name, "", token); a.Code != http.StatusOK {
				t.Errorf("remove %s after %s: got %d %s, want 200", lost.name, wait, a.Code, a.Body)
			}
			checkGone(lost.name)
			if i == 0 {
				time.Sleep(2 * time.Second)
				lost.setCable(true)
				<-p.ended
				if !errors.Is(p.err, cluster.ErrRemoved) {
					t.Errorf("%s ended with %v, want %v", lost.name, p.err, cluster.ErrRemoved)
				}
				time.Sleep(10 * time.Second)
				checkGone(lost.name)
			}
		}
	})
}

// TestAllClocksSet sets all clocks a day ahead for a minute and kills the leader during that time.
// Delays must last as long as they should, an eta follows the clocks, and records have the right
// times. The second test does the same while all nodes are down.
func TestAllClocksSet(t *testing.T) {
	t.Run("up", func(t *testing.T) { simulate(t, 3, func(t *testing.T, w *world) { testAllClocksSet(t, w, false) }) })
	t.Run("down", func(t *testing.T) { simulate(t, 3, func(t *testing.T, w *world) { testAllClocksSet(t, w, true) }) })
}

func testAllClocksSet(t *testing.T, w *world, down bool) {
	for w.leader().node().Parts().State.Level() < fsm.Level2 {
		time.Sleep(100 * time.Millisecond)
	}
	const later = 10 * time.Minute
	earlier := w.machines[0].submit(t, `"delay":"10m"`)
	restart := []*machine{w.leader()}
	if down {
		restart = w.machines
		for _, m := range restart {
			m.stop()
		}
	}
	set := func(by time.Duration) { w.clockSkew.Store(int64(by)) }
	set(24 * time.Hour)
	time.Sleep(time.Minute)
	if !down {
		restart[0].kill()
	}
	for _, m := range restart {
		m.start()
	}
	w.waitHealthy(time.Minute)
	set(0)
	time.Sleep(3 * time.Second)

	start := time.Now()
	soon := w.machines[1].submit(t, `"delay":4`)
	byClock := w.machines[2].submit(t, fmt.Sprintf(`"eta":%q`, start.Add(later).Format(time.RFC3339Nano)))
	check := func(after time.Duration, id, want string) {
		t.Helper()
		time.Sleep(time.Until(start.Add(after)))
		for _, m := range w.machines {
			got := m.request(t, http.MethodGet, "/task/"+id, "", http.StatusOK)
			if stringField(got, "status") != want {
				t.Errorf("%s after %s: the task is %s, want %s", m.name, after, stringField(got, "status"), want)
			}
			created, err := time.Parse(time.RFC3339, stringField(got, "created_at"))
			if err != nil || created.Sub(start).Abs() > 10*time.Minute {
				t.Errorf("%s: the task was created at %s (%v), want about %s", m.name, created, err, start)
			}
		}
	}
	check(3500*time.Millisecond, soon, "SCHEDULED")
	check(5*time.Second, soon, "SUCCESS")
	if !down { // otherwise the nodes assume that they were down for a day
		check(5*time.Minute, earlier, "SCHEDULED")
	}
	check(later-time.Second, byClock, "SCHEDULED")
	check(later+2*time.Second, byClock, "SUCCESS")
	check(later+2*time.Second, earlier, "SUCCESS")
}

// TestRandomNeeds runs tasks that need random amounts of CPU and memory while the leader and another node
// are killed. No node is ever overcommitted, and all tasks run, even the large ones.
func TestRandomNeeds(t *testing.T) {
	simulate(t, 3, func(t *testing.T, w *world) {
		rng := rand.New(rand.NewPCG(1, 1))
		var ids []string
		for range 200 {
			ids = append(ids, stringField(w.machines[0].request(t, http.MethodPost, "/task", fmt.Sprintf(
				`{"type":"chaos.main.work","args":{"n":1,"ms":%d},"cpu":%g,"memory":%d}`,
				1000+rng.IntN(20_000), 0.5*float64(1+rng.IntN(8)), rng.Int64N(6e9)), http.StatusOK), "id"))
		}
		done := make(chan struct{})
		w.wg.Go(func() {
			defer close(done)
			time.Sleep(20 * time.Second)
			for _, m := range []*machine{w.leader(), w.machines[1]} { // only two: a task that loses three nodes fails
				m.kill()
				time.Sleep(10 * time.Second)
				m.start()
				w.waitHealthy(time.Minute)
			}
		})
		for start := time.Now(); len(ids) > 0; time.Sleep(200 * time.Millisecond) {
			leader := w.leader()
			if leader == nil || leader.node() == nil {
				continue
			}
			state := leader.node().Parts().State
			for _, n := range state.Nodes() {
				if used := state.NodeLoad(n.Number).Used(); !used.FitsIn(n.Capacity()) {
					t.Fatalf("%s has %+v, and its tasks need %+v", n.Name, n.Capacity(), used)
				}
			}
			ids = slices.DeleteFunc(ids, func(id string) bool {
				task, err := state.Task(id)
				return err == nil && task.Status == fsm.Status_SUCCESS
			})
			if time.Since(start) > time.Hour {
				task, err := state.Task(ids[0])
				t.Fatalf("%d of 200 tasks have not succeeded after an hour, first %v, %v", len(ids), task, err)
			}
		}
		<-done
	})
}

// submit queues a task with options and returns its id.
func (m *machine) submit(t *testing.T, options string) (id string) {
	t.Helper()
	return stringField(m.request(t, http.MethodPost, "/task", `{"type":"chaos.main.work","args":{"n":1},`+options+`}`,
		http.StatusOK), "id")
}

// TestManyNodes starts a cluster of a hundred nodes, or fifteen with -short, and kills a third of them,
// including two of the five voters. The rest keeps working, and the cluster is complete again when
// the others are back.
func TestManyNodes(t *testing.T) {
	size := 100
	if testing.Short() {
		size = 15
	}
	simulate(t, size, func(t *testing.T, w *world) {
		voters := w.leader().node().Parts().Cluster.Status().Voters
		var lost, left []*machine
		kill := map[bool]int{true: 2, false: size/3 - 2} // how many voters and non-voters; three voters would be the majority
		for _, m := range w.machines {
			votes := slices.Contains(voters, m.node().Parts().ID)
			if kill[votes] > 0 {
				kill[votes]--
				lost = append(lost, m)
			} else {
				left = append(left, m)
			}
		}
		for _, m := range lost {
			m.kill()
		}
		time.Sleep(time.Minute)
		for _, m := range []*machine{left[0], left[len(left)/2], left[len(left)-1]} {
			m.runTask(t, http.StatusOK)
		}
		for _, m := range lost {
			m.start()
		}
		w.waitHealthy(time.Minute)
		w.compareStates()
	})
}

// runTask runs a task on the node's API and returns its id. want is the expected status of the
// response.
func (m *machine) runTask(t *testing.T, want int) (id string) {
	t.Helper()
	return stringField(m.request(t, http.MethodPost, "/task?wait=10s", `{"type":"chaos.main.work","args":{"n":1}}`,
		want), "id")
}

// request sends a request to the API of the machine's node, without the network, and returns the
// body of the response.
func (m *machine) request(t *testing.T, method, path, body string, want int) []byte {
	t.Helper()
	response := m.send(t.Context(), method, path, body, "")
	if response.Code != want {
		t.Errorf("%s: %s %s: got %d %s, want %d", m.name, method, path, response.Code, response.Body, want)
	}
	return response.Body.Bytes()
}

// send sends an API request to the machine's node, and returns the response. token may be empty. If
// the node is down, the status is 503.
func (m *machine) send(ctx context.Context, method, path, body, token string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader(body))
	r.Host = m.ip + ":8080" // requests without a token must name the node's own address
	r.Header.Set("Content-Type", "application/json")
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	response := httptest.NewRecorder()
	if n := m.node(); n != nil {
		n.Parts().API.ServeHTTP(response, r)
	} else {
		response.Code = http.StatusServiceUnavailable
	}
	return response
}

// stringField returns a string field of a JSON object, or "" if there is none.
func stringField(object []byte, name string) string {
	var fields map[string]any
	if json.Unmarshal(object, &fields) != nil {
		return ""
	}
	text, _ := fields[name].(string)
	return text
}

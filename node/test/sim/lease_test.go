package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/node/test/history"
	"pytasks/taskpacks"
)

// largeText is too large for the log.
var largeText = strings.Repeat("long ", 20_000)

// largePack has a task that returns a blob and a file after 20 s.
var largePack = taskpacks.Pack{Name: "large", Version: "1.0", Funcs: []taskpacks.Func{
	taskpacks.Define("large.main.make", func(ctx context.Context, _ struct{}) (map[string]any, error) {
		time.Sleep(20 * time.Second)
		file, err := taskpacks.SaveFile(ctx, "out.txt", strings.NewReader("content"))
		return map[string]any{"text": largeText, "file": file}, err
	}),
}}

// work returns the fields of a task of the pack chaos.
func work(name string, lasting time.Duration) string {
	return fmt.Sprintf(`"type":"chaos.main.%s","args":{"n":1,"ms":%d}`, name, lasting.Milliseconds())
}

const fiveMinutes = `,"lost_after":"5m"`

// taskRecord is a task as the API shows it.
type taskRecord struct {
	Status, Node string
	Attempt      int
}

func (w *world) record(id string) (r taskRecord) {
	w.t.Helper()
	if err := json.Unmarshal(w.leader().request(w.t, http.MethodGet, "/task/"+id, "", http.StatusOK), &r); err != nil {
		w.t.Error(err)
	}
	return r
}

func (w *world) wantTask(id, status string, attempt int) {
	w.t.Helper()
	if got := w.record(id); got.Status != status || got.Attempt != attempt {
		w.t.Errorf("the task is %+v, want %s in attempt %d", got, status, attempt)
	}
}

// startOn submits a task until it runs on a machine, and cancels the others.
func (w *world) startOn(m *machine, fields string) (id string) {
	w.t.Helper()
	token := sync.OnceValue(func() string { return w.leader().adminToken(w.t) }) // a second one would revoke the first
	for range 4 * len(w.machines) {
		id = stringField(m.request(w.t, http.MethodPost, "/task", "{"+fields+"}", http.StatusOK), "id")
		if time.Sleep(100 * time.Millisecond); w.record(id).Node == m.name {
			return id
		}
		defer m.send(w.t.Context(), http.MethodPost, "/task/"+id+"/cancel", "", token())
	}
	w.t.Errorf("no task starts on %s", m.name)
	return id
}

// simulateLeases runs a test with a follower among three nodes, and checks that no task ran twice at once.
func simulateLeases(t *testing.T, test func(t *testing.T, w *world, m *machine)) {
	t.Helper()
	simulate(t, 3, func(t *testing.T, w *world) {
		w.waitLevel()
		test(t, w, w.without(w.leader())[0])
		running := map[string]int{}
		for _, e := range w.journal.Entries() {
			if e.End == "" {
				running[e.Task] = e.Attempt
			} else if running[e.Task] != e.Attempt {
				t.Errorf("attempt %d still ran on %s after attempt %d had started", e.Attempt, e.Node, running[e.Task])
			}
		}
	})
}

func (w *world) without(m *machine) []*machine {
	return slices.DeleteFunc(slices.Clone(w.machines), func(other *machine) bool { return other == m })
}

// loseMajority kills all nodes but one for a while.
func (w *world) loseMajority(survivor *machine, d time.Duration) {
	for _, m := range w.without(survivor) {
		m.kill()
	}
	time.Sleep(d)
	for _, m := range w.without(survivor) {
		m.start()
	}
	w.waitHealthy(healTimeout)
}

// TestMinuteWithoutMajority: only the attempt that is new and has no lost_after starts again.
func TestMinuteWithoutMajority(t *testing.T) {
	simulateLeases(t, func(t *testing.T, w *world, m *machine) {
		old := w.startOn(m, work("work", 3*time.Minute))
		time.Sleep(65 * time.Second)
		young := w.startOn(m, work("work", 30*time.Second))
		saving := w.startOn(m, work("steps", 30*time.Second)+fiveMinutes)
		declared := w.startOn(m, work("work", 90*time.Second)+fiveMinutes)
		w.loseMajority(m, time.Minute)
		time.Sleep(time.Minute)
		w.wantTask(young, "SUCCESS", 2)
		for _, id := range []string{old, saving, declared} {
			w.wantTask(id, "SUCCESS", 1)
		}
	})
}

// TestResultFromOutage: results are kept, although the outage outlasts their leases and unused blobs.
func TestResultFromOutage(t *testing.T) {
	simulateLeases(t, func(t *testing.T, w *world, m *machine) {
		large := w.startOn(m, `"type":"large.main.make","args":{}`+fiveMinutes)
		small := w.startOn(m, work("work", 8*time.Second))
		w.loseMajority(m, 12*time.Minute)
		time.Sleep(15 * time.Second)
		w.wantTask(small, "SUCCESS", 1)
		w.wantTask(large, "SUCCESS", 1)
		m.stop()
		time.Sleep(5 * time.Second)
		for path, want := range map[string]string{"": largeText, "/files/out.txt": "content"} {
			got := w.leader().request(t, http.MethodGet, "/task/"+large+path, "", http.StatusOK)
			if !strings.Contains(string(got), want) {
				t.Errorf("%s: got %.100q, want %.20q", path, got, want)
			}
		}
	})
}

// TestCutOffWithLongTasks: each attempt of a silent leader moves after its own lease, whatever the clocks show.
func TestCutOffWithLongTasks(t *testing.T) {
	simulateLeases(t, func(t *testing.T, w *world, _ *machine) {
		m := w.leader()
		grown := w.startOn(m, work("work", 30*time.Minute))
		time.Sleep(35 * time.Second)
		long, young := w.startOn(m, work("work", 2*time.Minute)+fiveMinutes), w.startOn(m, work("work", 30*time.Minute))
		m.setCable(false)
		w.clockSkew.Store(int64(time.Hour))
		m.clockSkew.Store(int64(-2 * time.Hour))
		time.Sleep(25 * time.Second)
		w.wantTask(young, "STARTED", 2)
		w.wantTask(grown, "STARTED", 1)
		why := w.leader().request(t, http.MethodGet, "/task/"+long+"/explain", "", http.StatusOK)
		if want := "node " + m.name + " has not answered"; !strings.Contains(string(why), want) {
			t.Errorf("the task says %s, want %q", why, want)
		}
		time.Sleep(45 * time.Second)
		w.wantTask(grown, "STARTED", 2)
		m.setCable(true)
		time.Sleep(time.Minute)
		w.wantTask(long, "SUCCESS", 1)
	})
}

// TestLongLeaseEndsEarly: a task moves at once when its process is known to be gone.
func TestLongLeaseEndsEarly(t *testing.T) {
	for name, then := range map[string]func(w *world, m *machine){
		"port closed": func(w *world, m *machine) { m.setCable(true) },
		"restarted":   func(w *world, m *machine) { m.setCable(true); m.start() },
		"back with an empty disk": func(w *world, m *machine) {
			if err := m.wipe(); err != nil {
				w.t.Error(err)
			}
			m.setCable(true)
			m.start()
		},
		"removed": func(w *world, m *machine) {
			token, path := w.leader().adminToken(w.t), "/nodes/"+m.name
			if got := w.leader().send(w.t.Context(), http.MethodDelete, path, "", token); got.Code != http.StatusOK {
				w.t.Errorf("without force: got %d %s, want 200", got.Code, got.Body)
			}
			w.leader().send(w.t.Context(), http.MethodDelete, path+"?force=true", "", token)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateLeases(t, func(t *testing.T, w *world, m *machine) {
				id := w.startOn(m, work("work", 30*time.Minute)+fiveMinutes)
				m.setCable(false)
				time.Sleep(30 * time.Second)
				m.kill()
				time.Sleep(10 * time.Second)
				w.wantTask(id, "STARTED", 1)
				then(w, m)
				time.Sleep(10 * time.Second)
				w.wantTask(id, "STARTED", 2)
			})
		})
	}
}

// TestNameOfSilentNode: a new node waits for its name until the tasks of the old one have moved.
func TestNameOfSilentNode(t *testing.T) {
	simulateLeases(t, func(t *testing.T, w *world, m *machine) {
		id := w.startOn(m, work("work", 30*time.Minute)+`,"lost_after":"2m"`)
		m.setCable(false)
		time.Sleep(30 * time.Second)
		next := w.newMachine(3)
		next.name = m.name
		w.machines = append(w.machines, next)
		next.start()
		next.noRestart()
		time.Sleep(80 * time.Second)
		w.wantTask(id, "STARTED", 1)
		time.Sleep(20 * time.Second)
		w.wantTask(id, "STARTED", 2)
		if n := next.node(); n == nil || n.Registration() == nil {
			w.violation("the new node has not registered")
		}
	})
}

// TestRollingRestartOfLongTasks restarts the nodes in the worst order, always the one with the task next.
func TestRollingRestartOfLongTasks(t *testing.T) {
	for _, name := range []string{"work", "steps"} {
		simulateLeases(t, func(t *testing.T, w *world, m *machine) {
			id := w.startOn(m, work(name, time.Minute))
			for left := slices.Clone(w.machines); len(left) > 0; {
				i := max(0, slices.IndexFunc(left, func(m *machine) bool { return m.name == w.record(id).Node }))
				left[i].stop()
				left[i].start()
				w.waitHealthy(healTimeout)
				left = slices.Delete(left, i, i+1)
			}
			time.Sleep(time.Minute + time.Second)
			w.wantTask(id, "SUCCESS", 3)
			steps := slices.DeleteFunc(w.journal.Entries(), func(e history.Entry) bool {
				return e.Task != id || e.End != history.EndStep
			})
			if name == "steps" && len(steps) != 10 {
				t.Errorf("the task made %d steps, want each of 10 once", len(steps))
			}
		})
	}
}

// TestCheckpointWhileRebuilding: a node that has lost its state gets tasks before raft sends it the log again.
func TestCheckpointWhileRebuilding(t *testing.T) {
	simulateLeases(t, func(t *testing.T, w *world, m *machine) {
		m.kill()
		m.boot.Add(1)                // as after a loss of power
		time.Sleep(24 * time.Second) // raft now pauses for 10 s between two tries
		m.start()
		time.Sleep(time.Second)
		var ids []string
		for range 3 {
			body := "{" + work("steps", 6*time.Second) + "}"
			ids = append(ids, stringField(w.leader().request(t, http.MethodPost, "/task", body, http.StatusOK), "id"))
		}
		time.Sleep(30 * time.Second)
		for _, id := range ids {
			w.wantTask(id, "SUCCESS", 1)
		}
	})
}

// TestSlowClusterKeepsLongTasks: commits take seconds for longer than the lease, but the cluster works.
func TestSlowClusterKeepsLongTasks(t *testing.T) {
	simulateLeases(t, func(t *testing.T, w *world, m *machine) {
		id := w.startOn(m, work("work", 150*time.Second)+`,"lost_after":"1m"`)
		setLatency := func(latency time.Duration) {
			for _, m := range w.without(w.leader()) {
				m.disk.set(func(d *disk) { d.latency = latency })
			}
		}
		setLatency(1500 * time.Millisecond)
		m.setCable(false) // from now on, the node needs a proof that the leader still leads
		time.Sleep(3 * time.Second)
		m.setCable(true)
		time.Sleep(2 * time.Minute)
		setLatency(diskLatency)
		time.Sleep(40 * time.Second)
		w.wantTask(id, "SUCCESS", 1)
	})
}

package sim

import (
	"math/rand/v2"
	"net/http"
	"testing"
	"time"

	"pytasks/fsm"
)

// restartCutOff cuts the power of a machine, and starts it without a connection to the others. Its node has lost
// its state, and cannot apply its log before it hears from a leader.
func (m *machine) restartCutOff(t *testing.T) {
	t.Helper()
	if err := m.losePower(rand.New(rand.NewPCG(1, 1))); err != nil {
		t.Error(err)
	}
	m.w.net.Isolate(m.ip)
	m.start()
	for m.node() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	if got := m.node().Parts().State.Level(); got != fsm.Level1 {
		t.Errorf("got level %d after the restart, want that of an empty state", got)
	}
}

// TestRepeatAtStartingNode checks that a node which rebuilds its state does not refuse a task that the cluster has.
func TestRepeatAtStartingNode(t *testing.T) {
	withLaggard(t, func(l laggard) {
		l.slow.setDisk(func(d *disk) { d.latency = 0 })
		l.token = "" // to check one, the node would catch up
		const call = `{"id":"one","type":"behind.main.id","args":{},"deadline":600}`
		l.do(l.slow, http.MethodPost, "/task", call)
		l.slow.restartCutOff(l.t)
		began := time.Now()
		a := l.slow.send(l.t.Context(), http.MethodPost, "/task", call, "")
		if took := time.Since(began); stringField(a.Body.Bytes(), "code") != "no_leader" || took > 3*time.Second {
			l.t.Errorf("cut off: got %d %s after %s, want no_leader within 3s", a.Code, a.Body, took)
		}
		for _, path := range []string{"/events?wait=1s", "/task/one/events?wait=1s"} {
			l.slow.request(l.t, http.MethodGet, path, "", http.StatusServiceUnavailable)
		}
		l.slow.request(l.t, http.MethodGet, "/livez", "", http.StatusOK)
		l.slow.w.net.HealAll()
		if got := stringField(l.do(l.slow, http.MethodPost, "/task?wait=60s", call), "result"); got != "one" {
			l.t.Errorf("connected: got the result %q, want one", got)
		}
	})
}

// TestTagsAtStartingNode checks that such a node does not queue a task in the form of a lower level, whose result
// would lose its types.
func TestTagsAtStartingNode(t *testing.T) {
	withLaggard(t, func(l laggard) {
		l.slow.restartCutOff(l.t)
		l.slow.w.net.HealAll()
		l.slow.setDisk(func(d *disk) { d.latency = 0 })
		l.token = ""
		l.do(l.slow, http.MethodPost, "/task", `{"id":"one","type":"behind.main.id","args":{}}`)
		l.catchUp()
		if task, err := l.leader.node().Parts().State.Task("one"); !task.GetTagged() {
			l.t.Errorf("got the task %v, error %v, want one with tags", task, err)
		}
	})
}

package sim

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/cluster"
)

// byRole returns the running machines that hold the log, without the leader, and those that are light.
func (w *world) byRole() (holders, light []*machine) {
	for _, m := range w.without(w.leader()) {
		switch n := m.node(); {
		case n == nil:
		case n.Parts().State.IsExcerpt():
			light = append(light, m)
		default:
			holders = append(holders, m)
		}
	}
	return holders, light
}

// TestRolesChangeUnderTasks promotes a light node, and makes it light again, twice. Its long task must not
// notice, and the log that it replays must not start its finished tasks again.
func TestRolesChangeUnderTasks(t *testing.T) {
	simulate(t, 8, func(t *testing.T, w *world) {
		time.Sleep(5 * time.Second)
		holders, light := w.byRole()
		if len(light) != 1 {
			t.Errorf("got %d light nodes of 8, want 1", len(light))
			return
		}
		m := light[0]
		long := w.startOn(m, work("work", 130*time.Second))
		for _, lost := range holders[:2] {
			w.startOn(m, work("work", time.Second))
			lost.kill()
			time.Sleep(50 * time.Second)
			if _, light := w.byRole(); len(light) != 0 || len(w.leader().node().Parts().Cluster.Voters()) != 5 {
				t.Errorf("after the loss of %s: got %d light nodes, want none, and five voters", lost.name, len(light))
			}
			m.runTask(t, http.StatusOK)
			lost.start()
			w.waitHealthy(healTimeout)
			time.Sleep(5 * time.Second)
			if _, now := w.byRole(); !slices.Equal(now, light) {
				t.Errorf("after the return of %s: got %d light nodes, want only %s", lost.name, len(now), m.name)
			}
			m.request(t, http.MethodGet, "/task/"+m.runTask(t, http.StatusOK), "", http.StatusOK)
		}
		time.Sleep(30 * time.Second)
		w.wantTask(long, "SUCCESS", 1)
		starts := map[string]int{}
		for _, e := range w.journal.Entries() {
			if e.End == "" {
				if starts[e.Task]++; starts[e.Task] > 1 {
					t.Errorf("task %s started again on %s", e.Task, e.Node)
				}
			}
		}
		w.compareStates()
	})
}

// TestLightNodesTakeOver loses all seven nodes that held the log, one after the other.
func TestLightNodesTakeOver(t *testing.T) {
	simulate(t, 10, func(t *testing.T, w *world) {
		time.Sleep(5 * time.Second)
		holders, light := w.byRole()
		id := w.startOn(light[0], `"type":"large.main.make","args":{}`)
		for _, m := range append(holders, w.leader()) {
			m.kill()
			time.Sleep(50 * time.Second)
		}
		light[0].kill() // the one that made the result
		time.Sleep(10 * time.Second)
		for _, m := range light[1:] {
			m.runTask(t, http.StatusOK)
			if got := m.request(t, http.MethodGet, "/task/"+id, "", http.StatusOK); !strings.Contains(string(got), largeText) {
				t.Errorf("%s: got %.100q, want the large result", m.name, got)
			}
		}
	})
}

// removeWithLongTask starts a task on a machine, cuts that off, and removes its node. It returns the id of the task.
func (w *world) removeWithLongTask(m *machine) string {
	t := w.t
	task := w.startOn(m, work("work", time.Hour)+fiveMinutes)
	token := w.leader().adminToken(t)
	m.setCable(false)
	time.Sleep(20 * time.Second)
	if a := w.leader().send(t.Context(), http.MethodDelete, "/nodes/"+m.name, "", token); a.Code != http.StatusOK {
		t.Errorf("remove: got %d %s, want 200", a.Code, a.Body)
	}
	return task
}

// TestRemovalKeepsLeases removes a node that is only cut off. Its task must not start elsewhere while it may run.
func TestRemovalKeepsLeases(t *testing.T) {
	simulateLeases(t, func(t *testing.T, w *world, m *machine) {
		task, id := w.removeWithLongTask(m), m.node().Parts().ID
		time.Sleep(4 * time.Minute)
		w.wantTask(task, "STARTED", 1)
		time.Sleep(time.Minute)
		w.wantTask(task, "STARTED", 2)
		if record := w.leader().node().Parts().State.NodeByID(id); record != nil {
			t.Errorf("the cluster still knows %s", record.Name)
		}
	})
}

// TestRemovedNodeReturns: a node that joins again within the lease keeps its task, and is an ordinary member.
func TestRemovedNodeReturns(t *testing.T) {
	simulateLeases(t, func(t *testing.T, w *world, m *machine) {
		task := w.removeWithLongTask(m)
		m.setCable(true)
		time.Sleep(time.Minute)
		w.wantTask(task, "STARTED", 1)
		if record := w.leader().node().Parts().State.NodeByID(m.node().Parts().ID); record == nil || record.Temporary {
			t.Errorf("got the record %v, want a permanent node", record)
		}
	})
}

// TestIdleLightNodes counts the messages of a light node. Although it seldom probes, all notice a silent one.
func TestIdleLightNodes(t *testing.T) {
	simulate(t, 20, func(t *testing.T, w *world) {
		time.Sleep(30 * time.Second)
		_, light := w.byRole()
		m := light[0]
		before := w.net.Traffic(m.ip).Messages
		time.Sleep(time.Minute)
		if got := w.net.Traffic(m.ip).Messages - before; got > 5*60 {
			t.Errorf("got %d messages in a minute, want at most five a second", got)
		}
		wantAlive := func(want int) {
			t.Helper()
			for _, other := range w.without(m) {
				gone := func(n cluster.Member) bool { return n.Status != cluster.Alive }
				if got := len(slices.DeleteFunc(other.node().Parts().Cluster.Members(), gone)); got != want {
					t.Errorf("%s sees %d live nodes, want %d", other.name, got, want)
				}
			}
		}
		wantAlive(20)
		m.setCable(false)
		time.Sleep(40 * time.Second)
		wantAlive(19)
	})
}

// TestLightNodeLostDuringRestart: the cluster misses a light node that died while all others were down.
func TestLightNodeLostDuringRestart(t *testing.T) {
	simulate(t, 8, func(t *testing.T, w *world) {
		time.Sleep(15 * time.Second)
		_, light := w.byRole()
		m := light[0]
		id := w.startOn(m, work("work", time.Hour)+fiveMinutes)
		for _, each := range w.machines {
			each.kill()
		}
		for _, other := range w.without(m) {
			other.start()
		}
		time.Sleep(30 * time.Second)
		w.wantTask(id, "STARTED", 2)
		leader := w.leader()
		token := leader.adminToken(t)
		isListed := func() bool {
			view := leader.send(t.Context(), http.MethodGet, "/cluster", "", token)
			return strings.Contains(view.Body.String(), `"name":"`+m.name+`"`)
		}
		if !isListed() {
			t.Errorf("the cluster does not list %s", m.name)
		}
		a := leader.send(t.Context(), http.MethodDelete, "/nodes/"+m.name, "", token)
		if a.Code != http.StatusOK || isListed() {
			t.Errorf("remove: got %d %s, want 200, and that the node is gone", a.Code, a.Body)
		}
	})
}

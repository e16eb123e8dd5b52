package sim

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// simulateAttached runs a test with three voters and a node behind NAT, and again with an invited node.
func simulateAttached(t *testing.T, test func(t *testing.T, w *world, m *machine)) {
	for _, kind := range []string{"behind NAT", "invited"} {
		t.Run(kind, func(t *testing.T) {
			var w *world
			synctest.Test(t, func(t *testing.T) {
				w = newWorld(t, 1, 3)
				w.net.SetDelay(0, networkDelay)
				w.useSecret()
				m := w.addTemporary()
				m.invited = kind == "invited"
				m.hidden = !m.invited
				if w.startAll(); w.waitHealthy(startTimeout) {
					test(t, w, m)
				}
				w.stopAll()
			})
			w.report(t)
		})
	}
}

func (w *world) gatewayOf(m *machine) *machine {
	id := m.node().Parts().Cluster.Gateway()
	return w.machines[slices.IndexFunc(w.machines, func(g *machine) bool { return g.node().Parts().ID == id })]
}

// TestGatewayIsLost: the shortest lease is long enough to find another gateway, whether the old one led or not.
func TestGatewayIsLost(t *testing.T) {
	simulateAttached(t, func(t *testing.T, w *world, m *machine) {
		voters := w.without(m)
		others := func(g *machine) []*machine {
			return slices.DeleteFunc(slices.Clone(voters), func(v *machine) bool { return v == g })
		}
		for _, leads := range []bool{false, true} {
			for _, f := range []struct {
				name       string
				begin, end func(g *machine)
			}{
				{"killed", (*machine).kill, (*machine).start},
				{"stopped", (*machine).stop, (*machine).start},
				{"unplugged", func(g *machine) { g.setCable(false) }, func(g *machine) { g.setCable(true) }},
				{"cut off from the other voters", func(g *machine) {
					for _, p := range bothWays([]*machine{g}, others(g)) {
						w.net.Cut(p[0].ip, p[1].ip)
					}
				}, func(g *machine) {
					for _, p := range bothWays([]*machine{g}, others(g)) {
						w.net.Heal(p[0].ip, p[1].ip)
					}
				}},
			} {
				g := w.gatewayOf(m)
				for (w.leader() == g) != leads {
					_, _ = w.leader().node().Parts().Cluster.TransferLeadership(t.Context(), func(id string) bool {
						return !leads || id == g.node().Parts().ID
					})
					time.Sleep(3 * time.Second)
					g = w.gatewayOf(m)
				}
				id := w.startOn(m, `"type":"large.main.make","args":{}`)
				w.note("gateway "+f.name, g.name)
				f.begin(g)
				time.Sleep(30 * time.Second)
				f.end(g)
				w.waitHealthy(healTimeout)
				if got := w.record(id); got != (taskRecord{"SUCCESS", m.name, 1}) {
					w.violation("gateway %s, leading %v: the task is %+v, want a result of its first attempt", f.name, leads, got)
				}
				if got := m.request(t, http.MethodGet, "/task/"+id, "", http.StatusOK); !strings.Contains(string(got), largeText) {
					t.Errorf("got %.100q, want the large result", got)
				}
			}
		}
	})
}

// TestGatewayWithoutLeader: a new connection would not help, so the node keeps the one that it has.
func TestGatewayWithoutLeader(t *testing.T) {
	simulateAttached(t, func(t *testing.T, w *world, m *machine) {
		id, g := m.runTask(t, http.StatusOK), w.gatewayOf(m)
		others := slices.DeleteFunc(w.without(m), func(v *machine) bool { return v == g })
		others[0].kill()
		w.net.Cut(g.ip, others[1].ip)
		w.net.Cut(others[1].ip, g.ip)
		for range 30 {
			time.Sleep(time.Second)
			if now := m.node().Parts().Cluster.Gateway(); now != g.node().Parts().ID {
				t.Errorf("the gateway is now %q, want %s", now, g.name)
				break
			}
		}
		m.request(t, http.MethodGet, "/task/"+id+"?consistency=stale", "", http.StatusOK)
	})
}

// TestAttachedNodeIsKilled: a closed connection does not prove that a process has ended, so its task keeps its
// lease. A new boot does prove it.
func TestAttachedNodeIsKilled(t *testing.T) {
	simulateAttached(t, func(t *testing.T, w *world, m *machine) {
		id := w.startOn(m, work("work", time.Hour)+fiveMinutes)
		m.kill()
		time.Sleep(time.Minute)
		w.wantTask(id, "STARTED", 1)
		m.start()
		time.Sleep(15 * time.Second)
		w.wantTask(id, "STARTED", 2)
	})
}

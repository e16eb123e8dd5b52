package sim

import (
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"
	"time"

	"pytasks/node/test/internal/sick"
)

// patient is a cluster with a sick node, seen from another node.
type patient struct {
	t     *testing.T
	w     *world
	m, at *machine
}

func simulateSickness(t *testing.T, name string, test func(patient)) {
	t.Run(name, func(t *testing.T) {
		simulate(t, 3, func(t *testing.T, w *world) {
			w.waitLevel()
			followers := w.without(w.leader())
			test(patient{t, w, followers[0], followers[1]})
		})
	})
}

func (p patient) get(path string) ([]byte, error) {
	return p.at.request(p.t, http.MethodGet, path, "", http.StatusOK), nil
}

func (p patient) count(tag, query string) int {
	n, err := sick.Get(p.get).Count(tag, query)
	if err != nil {
		p.t.Error(err)
	}
	return n
}

func (p patient) isNamed() bool {
	names, _ := sick.Get(p.get).Nodes()
	return slices.Equal(names, []string{p.m.name})
}

func (p patient) submit(q sick.Query, count, attempts int, tag string) {
	p.at.request(p.t, http.MethodPost, "/tasks/batch", q.Batch(count, attempts, tag), http.StatusOK)
}

// failures waits until the tasks with a tag have ended, and returns how many have failed.
func (p patient) failures(tag string, count int) int {
	for end := time.Now().Add(20 * time.Minute); p.count(tag, "status=SUCCESS&status=FAILURE") < count; {
		if time.Sleep(2 * time.Second); time.Now().After(end) {
			p.t.Errorf("the tasks with the tag %s do not end", tag)
			break
		}
	}
	return p.count(tag, "status=FAILURE")
}

func (p patient) query(ms int64, sickFor time.Duration) sick.Query {
	return sick.Query{Ms: ms, Node: p.m.name, UntilMs: time.Now().Add(sickFor).UnixMilli()}
}

// TestSickNode runs 1,000 tasks on three nodes, of which one fails them.
func TestSickNode(t *testing.T) {
	for name, hangs := range map[string]bool{"fails at once": false, "hangs": true} {
		simulateSickness(t, name, func(p patient) {
			q := p.query(500, time.Hour)
			q.Hangs = hangs
			p.submit(q, 1000, 1, "once")
			if failed := p.failures("once", 1000); failed == 0 || failed > 30 || !p.isNamed() {
				p.t.Errorf("%d tasks failed, named: %v; want 1 to 30, and the node's name", failed, p.isNamed())
			}
		})
	}
	// The node has hundreds of tasks ahead when it fails the first.
	simulateSickness(t, "falls sick with a backlog", func(p patient) {
		p.submit(p.query(1, 0), 300, 1, "before")
		p.failures("before", 300)
		p.submit(p.query(1, time.Hour), 1000, 1, "short")
		if failed := p.failures("short", 1000); failed == 0 || failed > 30 {
			p.t.Errorf("%d tasks failed, want 1 to 30", failed)
		}
	})
	simulateSickness(t, "recovers", func(p patient) {
		p.submit(p.query(2000, 80*time.Second), 1000, 1, "long")
		if time.Sleep(80 * time.Second); !p.isNamed() {
			p.t.Errorf("the cluster does not name %s", p.m.name)
		}
		time.Sleep(time.Minute)
		slots := int(p.m.node().Parts().State.Nodes()[0].Slots)
		before := p.count("long", "status=SUCCESS&node="+p.m.name)
		time.Sleep(10 * time.Second)
		if got := p.count("long", "status=SUCCESS&node="+p.m.name) - before; got < 4*slots || p.isNamed() {
			p.t.Errorf("it has finished %d tasks in 10 s, named: %v; want about %d, and no name", got, p.isNamed(), 5*slots)
		}
	})
	// Each new leader has to find the sick node again.
	simulateSickness(t, "three attempts, and other faults", func(p patient) {
		p.submit(p.query(500, time.Hour), 1000, 3, "thrice")
		s := &injector{w: p.w, rng: rand.New(rand.NewPCG(1, 1)), reserved: &reservations{machines: map[*machine]bool{}}}
		for _, fault := range []func(*injector) bool{(*injector).restartLeader, (*injector).killLeader, (*injector).slowNetwork} {
			time.Sleep(10 * time.Second)
			fault(s)
			p.w.waitHealthy(time.Minute)
		}
		if failed := p.failures("thrice", 1000); failed > 0 {
			p.t.Errorf("%d tasks failed, want none", failed)
		}
	})
}

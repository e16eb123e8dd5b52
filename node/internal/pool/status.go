package pool

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/config"
	"pytasks/scheduler"
)

const (
	methodPools = "pools" // nothing -> answer as JSON, on any node with the log
	// askTimeout bounds that call, and keepAnswers is how long its answers are used.
	askTimeout, keepAnswers = time.Second, 3 * time.Second
)

// answer is what a node says about its pools.
type answer struct {
	Pools   []config.Pool // without their commands, which may contain secrets
	Digest  [32]byte      // of the pools with their commands
	Refused map[string]*wire.PoolFailure
}

// voters has the latest answers of the voters.
type voters struct {
	mu      sync.Mutex // held while they are asked, so that many requests share one round
	askedAt time.Time
	answers map[string]*answer // by id
}

// Handlers returns the functions that answer the Managers of other nodes, by method.
func (m *Manager) Handlers() map[string]cluster.Handler {
	return map[string]cluster.Handler{
		methodPools: func(context.Context, string, []byte) ([]byte, error) { return json.Marshal(m.ownAnswer()) },
	}
}

func (m *Manager) ownAnswer() *answer {
	a := &answer{Pools: slices.Clone(m.pools), Digest: sha256.Sum256(fmt.Appendf(nil, "%#v", m.pools))}
	for i := range a.Pools {
		if a.Pools[i].Command = nil; a.Pools[i].Cancel != nil {
			a.Pools[i].Cancel = []string{}
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	a.Refused = maps.Clone(m.refused)
	return a
}

// ask returns the answers of some nodes by id. Those that give none are left out.
func (m *Manager) ask(ctx context.Context, members []cluster.Member) map[string]*answer {
	m.voters.mu.Lock()
	defer m.voters.mu.Unlock()
	if time.Since(m.voters.askedAt) < keepAnswers {
		return m.voters.answers
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askTimeout)
	defer cancel()
	bodies := make([][]byte, len(members))
	var wg sync.WaitGroup
	for i, member := range members {
		if member.ID == m.cfg.NodeID {
			bodies[i], _ = json.Marshal(m.ownAnswer())
			continue
		}
		wg.Go(func() { bodies[i], _ = m.cfg.Cluster.Call(ctx, member.ID, methodPools, nil) })
	}
	wg.Wait()
	m.voters.askedAt, m.voters.answers = time.Now(), map[string]*answer{}
	for i, body := range bodies {
		if a := new(answer); json.Unmarshal(body, a) == nil {
			m.voters.answers[members[i].ID] = a
		}
	}
	return m.voters.answers
}

// Pools returns the pools of the leader, or those of this node if the leader does not answer.
func (m *Manager) Pools(ctx context.Context) wire.PoolList {
	list, shown := wire.PoolList{Pools: []wire.Pool{}}, m.ownAnswer()
	members := slices.DeleteFunc(slices.Clone(m.cfg.Cluster.Members()), func(n cluster.Member) bool {
		return n.Role != cluster.Voter || n.Status != cluster.Alive
	})
	leader := slices.IndexFunc(members, func(n cluster.Member) bool { return n.Leader })
	if leader >= 0 && m.cfg.State.Level() >= fsm.Level4 {
		answers := m.ask(ctx, members)
		var others []string
		for _, n := range members {
			if a, l := answers[n.ID], answers[members[leader].ID]; a != nil && l != nil {
				if shown = l; a.Digest != l.Digest {
					others = append(others, n.Name)
				}
			}
		}
		if others != nil {
			list.Difference = fmt.Sprintf("The leader, %s, has other pools in its configuration than %s.",
				members[leader].Name, strings.Join(others, ", "))
		}
	}
	for _, p := range m.read(shown.Pools) {
		view := m.describe(p, m.now())
		if f := shown.Refused[p.Name]; f != nil && m.now().Sub(f.At) < keepFailure {
			view.Failure = f
		}
		list.Pools = append(list.Pools, view)
	}
	return list
}

// describe returns a pool as the API shows it.
func (m *Manager) describe(p *pool, now time.Time) wire.Pool {
	view := wire.Pool{
		Name: p.Name, Max: p.Max, Size: wire.Resources{CPU: float64(p.CPUs), Memory: p.Memory, GPU: p.GPUs},
		Labels: machineOf(&p.Pool).Labels, Orders: []wire.PoolOrder{},
	}
	for _, o := range p.orders {
		if state, _ := o.state(&p.Pool, now); state != closed {
			view.Orders = append(view.Orders, wire.PoolOrder{
				Invitation: o.Id, Name: o.name(), Status: state, Job: o.Job, OrderedAt: time.UnixMilli(o.CreatedMs).UTC(),
			})
		}
	}
	if failed, retryAt := p.failures(now); len(failed) > 0 {
		last := failed[len(failed)-1]
		reason, output, _ := strings.Cut(last.Failure, "\n")
		view.Failure = &wire.PoolFailure{
			Reason: reason, Output: output, At: time.UnixMilli(last.FailedMs).UTC(), RetryAt: retryAt.UTC(),
		}
	}
	return view
}

// Explain says what the pools do for a task that waits for a node; see scheduler.Config.Pools.
func (m *Manager) Explain(task scheduler.Waiting) string {
	if len(m.pools) == 0 {
		return ""
	}
	var texts []string
	for _, p := range m.read(m.pools) {
		switch view := m.describe(p, m.now()); {
		case !task.Suits(machineOf(&p.Pool)):
		case view.Failure != nil:
			texts = append(texts, fmt.Sprintf("the pool %s has failed (%s)", p.Name, view.Failure.Reason))
		case view.Count(ordered) > 0:
			texts = append(texts, fmt.Sprintf("the pool %s has ordered machines, and waits for %d", p.Name, view.Count(ordered)))
		case len(view.Orders) >= p.Max:
			texts = append(texts, fmt.Sprintf("the pool %s is at its maximum of %d", p.Name, p.Max))
		default:
			texts = append(texts, fmt.Sprintf("the pool %s can add a machine", p.Name))
		}
	}
	if texts == nil {
		return "no pool has machines that could run it"
	}
	return strings.Join(texts, "; ")
}

// metrics are the metrics of the pools. Only the leader has gauges.
type metrics struct {
	machines, most, failing *prometheus.GaugeVec
	orders, failures        *prometheus.CounterVec
}

func newMetrics() *metrics {
	gauge := func(name, help string, labels ...string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help + " Only the leader exports it."}, labels)
	}
	counter := func(name, help string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{"pool"})
	}
	return &metrics{
		machines: gauge("pytasks_pool_machines", "Machines that count towards the maximum of a pool.", "pool", "status"),
		most:     gauge("pytasks_pool_max_machines", "The maximum of a pool.", "pool"),
		failing:  gauge("pytasks_pool_failing", "1 if an order of a pool has failed, and no node has joined since.", "pool"),
		orders:   counter("pytasks_pool_orders_total", "Machines that this node has ordered."),
		failures: counter("pytasks_pool_failures_total", "Orders and cancel commands that this node has seen fail."),
	}
}

// Metrics returns the metrics to register.
func (m *Manager) Metrics() []prometheus.Collector {
	return []prometheus.Collector{m.metrics.machines, m.metrics.most, m.metrics.failing, m.metrics.orders, m.metrics.failures}
}

func (m *metrics) set(p wire.Pool) {
	for _, state := range []string{ordered, late, running, silent, ending} {
		m.machines.WithLabelValues(p.Name, state).Set(float64(p.Count(state)))
	}
	failing := 0.0
	if p.Failure != nil {
		failing = 1
	}
	m.orders.WithLabelValues(p.Name) // a counter that appears with 1 has no rate
	m.failures.WithLabelValues(p.Name)
	m.most.WithLabelValues(p.Name).Set(float64(p.Max))
	m.failing.WithLabelValues(p.Name).Set(failing)
}

func (m *metrics) reset() {
	m.machines.Reset()
	m.most.Reset()
	m.failing.Reset()
}

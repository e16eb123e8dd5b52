package cluster

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/rpc"
)

// metrics holds the metrics of this package. A nil *metrics records nothing.
type metrics struct {
	registry   prometheus.Registerer
	all        []prometheus.Collector
	registered []prometheus.Collector

	calls    *prometheus.CounterVec   // by method and code
	serves   *prometheus.HistogramVec // by method
	propose  prometheus.Histogram
	store    prometheus.Histogram
	appended prometheus.Counter

	mu    sync.Mutex
	codes map[string]bool // error codes that have a time series; guarded by mu
}

// maxCodes limits the error codes that get their own time series, because other nodes choose the
// codes. All further ones count as otherCode.
const (
	maxCodes  = 64
	otherCode = "other"
)

// newMetrics creates the metrics. register publishes them.
func newMetrics(c *Cluster, registry prometheus.Registerer) *metrics {
	if registry == nil {
		return nil
	}
	buckets := prometheus.ExponentialBuckets(0.0001, 2.5, 14) // 0.1 ms to 15 s
	m := &metrics{
		registry: registry, codes: map[string]bool{},
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pytasks_cluster_calls_total",
			Help: "Calls to other nodes, by method and error code (ok = no error).",
		}, []string{"method", "code"}),
		serves: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "pytasks_cluster_handler_seconds",
			Help: "Duration of handlers for calls between nodes.", Buckets: buckets,
		}, []string{"method"}),
		propose: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "pytasks_raft_propose_seconds",
			Help: "Time from a proposal until the leader has applied it.", Buckets: buckets,
		}),
		store: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "pytasks_raft_store_seconds",
			Help: "Duration of an append to the log on disk.", Buckets: buckets,
		}),
		appended: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pytasks_raft_appended_bytes_total", Help: "Size of the entries that this node has appended to its log.",
		}),
	}
	electionsWon := prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "pytasks_raft_elections_won_total", Help: "Times that this node became the leader.",
	}, func() float64 { return float64(c.leadership.won.Load()) })
	m.all = append(c.gauges(), m.calls, m.serves, m.propose, m.store, m.appended, c.warnings.Failures, electionsWon)
	return m
}

// register publishes the metrics. Call it after raft has started.
func (m *metrics) register() error {
	if m == nil {
		return nil
	}
	for _, collector := range m.all {
		if err := m.registry.Register(collector); err != nil {
			return fmt.Errorf("register metrics: %w", err)
		}
		m.registered = append(m.registered, collector)
	}
	return nil
}

func (m *metrics) unregister() {
	if m == nil {
		return
	}
	for _, collector := range m.registered {
		m.registry.Unregister(collector)
	}
}

func (m *metrics) called(method string, err error) {
	if m == nil {
		return
	}
	code := "ok"
	if err != nil {
		code = m.codeLabel(rpc.CodeOf(err))
	}
	m.calls.WithLabelValues(method, code).Inc()
}

// codeLabel returns the code, or otherCode if too many codes have a time series.
func (m *metrics) codeLabel(code string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.codes[code] && len(m.codes) >= maxCodes {
		return otherCode
	}
	m.codes[code] = true
	return code
}

func (m *metrics) served(method string, took time.Duration) {
	if m != nil {
		m.serves.WithLabelValues(method).Observe(took.Seconds())
	}
}

func (m *metrics) proposed(took time.Duration) {
	if m != nil {
		m.propose.Observe(took.Seconds())
	}
}

func (m *metrics) stored(bytes int64, took time.Duration) {
	if m != nil {
		m.store.Observe(took.Seconds())
		m.appended.Add(float64(bytes))
	}
}

// gauges returns the metrics that are computed when they are read.
func (c *Cluster) gauges() (all []prometheus.Collector) {
	gauge := func(name, help string, value func() float64) {
		all = append(all, prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	index := func(name, help string, value func(*raft.Raft) uint64) {
		gauge(name, help, func() float64 { return float64(value(c.raft)) })
	}
	gauge("pytasks_raft_leader", "1 if this node is the leader and ready to lead.",
		func() float64 { return boolToFloat(c.IsLeader()) })
	gauge("pytasks_raft_leader_known", "1 if this node knows the leader.", func() float64 {
		_, known := c.Leader()
		return boolToFloat(known)
	})
	index("pytasks_raft_state", "0 follower, 1 candidate, 2 leader, 3 shut down.",
		func(r *raft.Raft) uint64 { return uint64(r.State()) })
	index("pytasks_raft_term", "Raft's term.", (*raft.Raft).CurrentTerm)
	index("pytasks_raft_commit_index", "Index of the last committed entry.", (*raft.Raft).CommitIndex)
	index("pytasks_raft_last_index", "Index of the last entry in the log.", (*raft.Raft).LastIndex)
	gauge("pytasks_raft_applied_index", "Index that the state machine has applied.",
		func() float64 { return float64(c.cfg.Applied()) })
	gauge("pytasks_raft_lag_entries", "Entries that this node knows to be committed but has not applied yet.",
		func() float64 { return max(0, float64(c.raft.CommitIndex())-float64(c.cfg.Applied())) })
	gauge("pytasks_raft_last_contact_seconds",
		"Time since this node heard from the leader, or since it started; 0 on the leader.", c.sinceLastContact)
	gauge("pytasks_raft_log_bytes", "Size of the log on this node's disk.",
		func() float64 { return float64(c.store.LogSize()) })
	gauge("pytasks_raft_snapshot_bytes", "Size of the snapshots on this node's disk.",
		func() float64 { return float64(c.store.SnapshotSize()) })
	return append(all, &memberCollector{c})
}

func (c *Cluster) sinceLastContact() float64 {
	if _, known := c.Leader(); c.raft.State() == raft.Leader || known && c.IsLight() {
		return 0
	}
	last := c.raft.LastContact()
	if last.IsZero() {
		last = c.opened
	}
	return time.Since(last).Seconds()
}

func boolToFloat(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// memberCollector counts the members when the metrics are read.
type memberCollector struct{ c *Cluster }

var (
	memberDesc = prometheus.NewDesc("pytasks_cluster_members",
		"Members that this node knows, by status. Temporary nodes count only while they are alive.", []string{"status"}, nil)
	voterDesc = prometheus.NewDesc("pytasks_cluster_voters",
		"Voting members, as this node sees it. The cluster works while more than half of them are alive.", nil, nil)
	aliveDesc = prometheus.NewDesc("pytasks_cluster_voters_alive",
		"Voting members that are alive, as this node sees it.", nil, nil)
)

// Describe implements prometheus.Collector.
func (*memberCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- memberDesc
	ch <- voterDesc
	ch <- aliveDesc
}

// Collect implements prometheus.Collector.
func (m *memberCollector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, n int, labels ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(n), labels...)
	}
	count := map[membership.Status]int{membership.Alive: 0, membership.Failed: 0, membership.Left: 0}
	voters, alive := 0, 0
	for _, member := range m.c.Members() {
		if member.Temporary && member.Status != membership.Alive {
			continue
		}
		count[member.Status]++
		if member.Role != Voter {
			continue
		}
		voters++
		if member.Status == membership.Alive {
			alive++
		}
	}
	for status, n := range count {
		gauge(memberDesc, n, string(status))
	}
	gauge(voterDesc, voters)
	gauge(aliveDesc, alive)
}

package cluster

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"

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

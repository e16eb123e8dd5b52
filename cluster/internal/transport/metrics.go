package transport

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/rpc"
)

// callMetrics counts calls.
type callMetrics struct {
	calls  *prometheus.CounterVec   // by method and code
	serves *prometheus.HistogramVec // by method

	mu    sync.Mutex
	codes map[string]bool // error codes that have a time series; guarded by mu
}

// maxCodes limits the error codes that get their own time series, because other nodes choose the
// codes. All further ones count as otherCode.
const (
	maxCodes  = 64
	otherCode = "other"
)

func newCallMetrics() *callMetrics {
	return &callMetrics{
		codes: map[string]bool{},
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pytasks_cluster_calls_total",
			Help: "Calls to other nodes, by method and error code (ok = no error).",
		}, []string{"method", "code"}),
		serves: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "pytasks_cluster_handler_seconds",
			Help:    "Duration of handlers for calls between nodes.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 14), // 0.1 ms to 15 s
		}, []string{"method"}),
	}
}

func (m *callMetrics) called(method string, err error) {
	code := "ok"
	if err != nil {
		code = m.codeLabel(rpc.CodeOf(err))
	}
	m.calls.WithLabelValues(method, code).Inc()
}

// codeLabel returns the code, or otherCode if too many codes have a time series.
func (m *callMetrics) codeLabel(code string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.codes[code] && len(m.codes) >= maxCodes {
		return otherCode
	}
	m.codes[code] = true
	return code
}

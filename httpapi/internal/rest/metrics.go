package rest

import (
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

type metrics struct {
	requests     *prometheus.CounterVec   // by route, method, code
	duration     *prometheus.HistogramVec // by route
	logins       *prometheus.CounterVec   // by outcome
	Streams      prometheus.Gauge
	EventStreams prometheus.Gauge
}

// The outcomes of login attempts.
const (
	LoginOK        = "ok"
	LoginWrong     = "wrong"
	loginThrottled = "throttled"
)

func newMetrics(r prometheus.Registerer) *metrics {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pytasks_http_requests_total",
			Help: "Answered requests.",
		}, []string{"route", "method", "code"}),
		duration: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "pytasks_http_request_duration_seconds",
			Help:    "Time from the headers of a request to the end of its answer, including ?wait=.",
			Buckets: []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 60, 600},
		}, []string{"route"}),
	}
	m.logins = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pytasks_http_logins_total",
		Help: "Login attempts at this node by outcome: ok, wrong, or throttled " +
			"(refused without checking the password).",
	}, []string{"outcome"})
	m.Streams = prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pytasks_http_task_streams",
		Help: "Open requests to POST /tasks/wait. Each takes up a connection.",
	})
	m.EventStreams = prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pytasks_http_event_streams",
		Help: "Open streams of events. Each takes up a connection.",
	})
	for _, outcome := range []string{LoginOK, LoginWrong, loginThrottled} {
		m.logins.WithLabelValues(outcome)
	}
	r.MustRegister(m.requests, m.duration, m.logins, m.Streams, m.EventStreams)
	return m
}

// routeMetrics are the metrics of one route. They are looked up once, because a lookup by labels
// costs more than counting.
type routeMetrics struct {
	codes    *prometheus.CounterVec
	ok       prometheus.Counter // code 200
	duration prometheus.Observer
}

func (m *metrics) route(pattern, method string) *routeMetrics {
	codes := m.requests.MustCurryWith(prometheus.Labels{"route": pattern, "method": method})
	return &routeMetrics{
		codes:    codes,
		ok:       codes.WithLabelValues("200"),
		duration: m.duration.WithLabelValues(pattern),
	}
}

func (m *routeMetrics) done(status int, d time.Duration) {
	if status == http.StatusOK {
		m.ok.Inc()
	} else {
		m.codes.WithLabelValues(strconv.Itoa(status)).Inc()
	}
	m.duration.Observe(d.Seconds())
}

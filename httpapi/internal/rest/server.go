// Package rest is what all routes have in common. It identifies the caller, limits bodies, calls the handler of
// a route, and sends the value, the error or the stream that this returns. Start reading with Route and Call.
package rest

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/julienschmidt/httprouter"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// Options configure a Server. httpapi.Options describes them, and sets the defaults.
type Options struct {
	Users interface {
		User(name string) *fsm.User
		Find(ctx context.Context, name string) (*fsm.User, error)
	}
	Keys     interface{ Set() *auth.KeySet }
	CatchUp  func(context.Context) error
	Started  func() bool
	Leader   func() (id string, known bool)
	Level    func() uint32 // returns the cluster level; nil means the highest
	Do       func(context.Context, *fsm.Command) (*fsm.Outcome, error)
	TaskOf   func(token string) (t *fsm.Task, ok bool)
	LendCPUs func(ctx context.Context, t *fsm.Task) (resume func())
	Upstream Upstream
	OnStop   func(f func()) (cancel func() bool)
	Node     string
	Invited  bool

	Anonymous      access.Anonymous
	LoopbackOnly   bool
	RequireTLS     bool
	LocalToken     string
	TokenTTL       time.Duration
	RateLimit      int
	TrustedProxies []netip.Prefix
	CORSOrigins    []string

	MaxBody, MaxLargeBodies int64
	MaxArgs                 int64
	WorkDir                 string
	CheckSpace              func(size int64) error
	WriteTimeout            time.Duration

	Debug   http.Handler
	Logger  *slog.Logger
	Version string
	Now     func() time.Time
}

// Server is the state that all requests share. Once it serves, only its counters and caches change.
type Server struct {
	Options
	http.Handler
	Routes  []Route
	Metrics *metrics
	Hasher  *auth.Hasher

	router    *httprouter.Router
	cors      *cors
	anonymous *auth.Principal
	calls     sync.Pool // of *Call
	throttle  *auth.Throttle
	rates     *auth.Limiter       // of requests; nil without a RateLimit
	passwords *auth.PasswordCache // of requests for /metrics
	keyUses   keyUses
	localKeys *auth.KeySet // for tokens made from the LocalToken

	largeBodies *semaphore.Weighted // bytes of large bodies in memory
	bodyFiles   atomic.Int64        // bytes of large bodies that are still arriving in files
	shown       atomic.Uint64       // see Entrance.Shown
	started     atomic.Bool         // see Call.awaitStart
}

// New returns a server without routes. It panics if the registry already has its metrics.
func New(o Options, registry prometheus.Registerer) *Server {
	a := &Server{
		Options: o, Metrics: newMetrics(registry), router: httprouter.New(), cors: newCORS(o.CORSOrigins),
		anonymous: o.Anonymous.Principal(), Hasher: auth.NewHasher(), throttle: auth.NewThrottle(o.Now),
		passwords: auth.NewPasswordCache(), localKeys: auth.NewLocalKeySet(),
		largeBodies: semaphore.NewWeighted(o.MaxLargeBodies),
	}
	a.calls.New = func() any { return &Call{Server: a} }
	a.router.RedirectTrailingSlash = false
	a.router.RedirectFixedPath = false
	if o.Debug != nil {
		a.router.HandlerFunc(http.MethodGet, "/debug/*path", a.debug)
	}
	// All requests that match no route share one series, so that a scan of paths does not grow the
	// metrics.
	a.router.NotFound = a.serveUnrouted(ErrNoPath, a.Metrics.route("none", "any"))
	a.router.MethodNotAllowed = a.serveUnrouted(errWrongMethod, a.Metrics.route("none", "any"))
	a.router.PanicHandler = a.handlePanic
	if o.RateLimit > 0 {
		a.rates = auth.NewLimiter(float64(o.RateLimit), 2*o.RateLimit, o.Now)
	}
	// The CORS headers come first, so that pages can read why their requests fail.
	a.Handler = a.cors.wrap(keepPagesTrying(a.requireTLS(a.resolveProxies(a.limitRate(a.router)))))
	return a
}

// Add adds the routes of resources. Call it before the first request.
func (a *Server) Add(resources ...interface{ Routes() []Route }) {
	for _, resource := range resources {
		for _, rt := range resource.Routes() {
			if rt.CatchUp {
				rt.Params = append(slices.Clone(rt.Params), ConsistencyParam)
			}
			if rt.takesTicket() {
				rt.Params = append(slices.Clone(rt.Params), ticketParam)
			}
			a.Routes = append(a.Routes, rt)
			a.router.Handle(rt.Method, rt.Pattern, a.serve(&rt, a.Metrics.route(rt.Pattern, rt.Method)))
			if rt.Method == http.MethodGet {
				a.router.Handle(http.MethodHead, rt.Pattern, a.serve(&rt, a.Metrics.route(rt.Pattern, http.MethodHead)))
			}
		}
	}
}

// debug passes a request to the Debug handler if the caller may use it. It is not in the table of
// routes, because that would make it a part of the documented API.
func (a *Server) debug(w http.ResponseWriter, r *http.Request) {
	c := &Call{Server: a, Writer: w, Request: r}
	p := c.Authorize(Permission(auth.TasksRead))
	if p == nil && !IsLocal(r) {
		p = problem.Forbidden("Only programs on the node's machine may use this.")
	}
	if p != nil {
		c.Refuse(p)
		return
	}
	a.Debug.ServeHTTP(w, r)
}

// limitRate refuses requests from other machines above the rate limit.
func (a *Server) limitRate(next http.Handler) http.Handler {
	if a.rates == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		addr := clientIP(r)
		if ip := net.ParseIP(addr); ip == nil || ip.IsLoopback() || a.takeRate(w, r, auth.ClientKey(addr)) {
			next.ServeHTTP(w, r)
		}
	})
}

// takeRate counts a request of a client. Above the rate limit, it answers the request and returns false.
func (a *Server) takeRate(w http.ResponseWriter, r *http.Request, client string) bool {
	if a.rates == nil {
		return true
	}
	wait := a.rates.Take(client)
	if wait > 0 {
		c := &Call{Server: a, Writer: w, Request: r}
		c.retryAfter(int(wait/time.Second) + 1)
		c.Refuse(problem.Newf(wire.CodeTooMany, "Your address sends more than %d requests per second, "+
			"the limit of this node (--rate-limit).", a.RateLimit))
	}
	return wait <= 0
}

// serve returns the router's handler for a route.
func (a *Server) serve(rt *Route, m *routeMetrics) httprouter.Handle {
	takesTicket := rt.takesTicket()
	return func(w http.ResponseWriter, r *http.Request, ps httprouter.Params) {
		start := a.Now()
		c := a.calls.Get().(*Call)
		c.Writer, c.Request, c.params = w, r, ps
		if c.Entrance, _ = r.Context().Value(entranceKey{}).(*Entrance); c.Entrance != nil {
			c.Warnings = c.Entrance.Warnings
		}
		finished := false
		defer func() {
			if !finished { // the handler panicked, so the call does not go back to the pool
				c.ReleaseBody()
				m.done(http.StatusInternalServerError, a.Now().Sub(start))
			}
		}()
		if takesTicket && hasTicket(r) {
			c.handleWithTicket(*rt)
		} else {
			c.handle(rt)
		}
		finished = true
		c.ReleaseBody()
		if c.Entrance == nil { // otherwise, sums over all nodes would have the request twice
			m.done(c.status, a.Now().Sub(start))
		}
		buf := c.Buf[:0]
		if cap(buf) > maxReusedBuffer {
			buf = nil
		}
		for _, cancel := range c.cancels {
			cancel()
		}
		clear(c.cancels)
		*c = Call{Server: a, Buf: buf, cancels: c.cancels[:0]}
		a.calls.Put(c)
	}
}

// serveUnrouted is serve for requests that match no route.
func (a *Server) serveUnrouted(err error, m *routeMetrics) http.Handler {
	handle := a.serve(&Route{Needs: Public, NoLog: true, Handle: func(*Call) (any, error) { return nil, err }}, m)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, nil) })
}

// handlePanic answers a request whose handler panicked.
func (a *Server) handlePanic(w http.ResponseWriter, r *http.Request, v any) {
	if v == http.ErrAbortHandler {
		panic(v) // asks net/http to close the connection
	}
	c := &Call{Server: a, Writer: w, Request: r}
	a.Logger.Error("request handler panicked",
		"method", r.Method, "path", r.URL.Path, "request", c.RequestID(), "panic", v, "stack", string(debug.Stack()))
	c.Refuse(problem.New(wire.CodeInternal, "Internal Server Error"))
}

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

package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/julienschmidt/httprouter"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// Options configure the API. All interfaces are required, except for State.
type Options struct {
	Tasks     Tasks
	Workflows Workflows
	Files     Files
	Events    Events
	Webhooks  Webhooks
	Catalog   Catalog
	Packs     Packs
	Env       Env
	Schedules Schedules
	Planner   *Planner
	Limits    Limits
	Cluster   Cluster
	Users     Users
	Keys      Keys
	Secrets   Secrets
	Audit     Audit
	Snapshots Snapshots
	Stats     Stats

	// State is this node's copy of the replicated state, and Do sends a command that changes it and waits for the
	// commit. Without them, cache keys leave out variables, and workflows cannot be deleted.
	State State
	Do    func(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error)

	// Anonymous is what callers may do without a token. Empty means AnonymousNone.
	Anonymous Anonymous
	// LoopbackOnly means that the node listens on loopback. Requests without a token must then be
	// sent to an IP address or to localhost: any other name could be the domain of a website that
	// attacks the node through a browser.
	LoopbackOnly bool
	// LocalToken is a token that gives programs on this machine all permissions. Empty means no
	// such token.
	LocalToken string
	// TaskOf returns the task that a token was made for. The code of a running task gets such a
	// token to call the API. t is nil if the token is no longer valid, because the attempt has
	// ended. ok is false if the token was not made for a task.
	TaskOf func(token string) (t *fsm.Task, ok bool)
	// LendCPUs lets other tasks use the CPUs of t while t waits for another task. Call resume when t
	// continues. It returns when t has its CPUs back, or when ctx ends.
	LendCPUs func(ctx context.Context, t *fsm.Task) (resume func())
	// CatchUpEnv waits until State has every change of a variable that was committed so far. nil means
	// Cluster.CatchUp.
	CatchUpEnv func(context.Context) error
	// Debug serves the paths below /debug/, for programs on this machine that may read everything.
	// nil means that there are none.
	Debug http.Handler
	// TokenTTL is how long tokens are valid. 0 means 1 hour.
	TokenTTL time.Duration
	// RateLimit is how many requests per second each address on other machines may send. 0 means
	// unlimited.
	RateLimit int
	// TrustedProxies are the addresses of the proxies whose X-Forwarded-For header the node trusts.
	TrustedProxies []netip.Prefix
	// CORSOrigins are the origins whose web pages may use the API, compared exactly; "*" allows
	// all. If there are none, the API sends no CORS headers.
	CORSOrigins []string

	// MaxBody is the largest request body in bytes. Larger ones are answered with 413. 0 means 80
	// MiB.
	MaxBody int64
	// MaxArgs is the size limit for the args of one task in bytes. Larger ones are answered with
	// 413. 0 means 64 MiB.
	MaxArgs int64
	// MaxPack is the largest archive of a pack in bytes. 0 means 64 MiB.
	MaxPack int64
	// MaxLargeBodies is how much memory all request bodies of more than 64 KiB may take up
	// together, in bytes. A body counts until its tasks are queued. Further requests wait for up to
	// WriteTimeout, and then get a 503. 0 means 32 MiB; the minimum is MaxBody. Nodes first receive
	// large bodies in files, which may take up four times as much disk space.
	MaxLargeBodies int64
	// WorkDir is the folder in which large bodies are received. Empty means the system's folder for
	// temporary files.
	WorkDir string
	// CheckSpace returns fsm.ErrDiskFull if WorkDir's disk has no room for size bytes. nil means no
	// check.
	CheckSpace func(size int64) error
	// WriteTimeout is how long a request may wait for the leader before it is answered with 503.
	// Requests with large args or results get another second for every 4 MiB. The time in ?wait= is
	// not included. 0 means 2.5 s, so that nodes without a majority refuse requests within 3 s.
	WriteTimeout time.Duration

	Logger   *slog.Logger         // nil means no logs
	Registry *prometheus.Registry // gets the API's metrics, and is shown at /metrics; nil means a new one
	Version  string               // of this program, for the documentation
	Now      func() time.Time     // for ids, tokens and metrics; nil means time.Now
}

// State is what the API reads directly from fsm.State.
type State interface {
	results.State
	Level() uint32
	Pack(name string) *fsm.Pack
	EnvVariable(pack, name string) *fsm.EnvVariable
	DeleteWorkflow(
		ctx context.Context, w *fsm.Workflow, do func(context.Context, *fsm.Command) (*fsm.Outcome, error),
	) error
}

func (o *Options) setDefaults() {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.Logger = o.Logger.With("component", "httpapi")
	o.Registry = cmp.Or(o.Registry, prometheus.NewRegistry())
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.CatchUpEnv == nil {
		o.CatchUpEnv = o.Cluster.CatchUp
	}
	setDefault(&o.TokenTTL, time.Hour)
	setDefault(&o.WriteTimeout, 2500*time.Millisecond)
	setDefault(&o.MaxBody, 80<<20)
	setDefault(&o.MaxArgs, 64<<20)
	setDefault(&o.MaxPack, 64<<20)
	setDefault(&o.MaxLargeBodies, 32<<20)
	o.MaxLargeBodies = max(o.MaxLargeBodies, o.MaxBody)
}

func setDefault[T ~int64](option *T, value T) {
	if *option <= 0 {
		*option = value
	}
}

// Consistency is how fresh the data of an answer must be.
type Consistency string

// The consistencies that callers can choose.
const (
	// Default returns finished tasks from this node's data. For other tasks it asks the leader, and
	// returns this node's data if the leader does not answer.
	Default Consistency = "default"
	// Stale always returns this node's data.
	Stale Consistency = "stale"
	// Linearizable includes every change that was confirmed before the request.
	Linearizable Consistency = "linearizable"
)

// Tasks submits tasks and reads their records. Its errors carry the codes of package fsm. Callers
// must not modify the records that it returns.
type Tasks interface {
	// Submit queues tasks, all or none, and waits for the commit. It may still read s after it
	// returns.
	Submit(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error)
	// Repeated returns the outcome of an earlier request with the Idempotency-Key of s, or nil if
	// there was none. It returns fsm.ErrKeyReused if that request was a different one.
	Repeated(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error)
	// Cancel revokes a task. With fsm.ErrFinished, the outcome may contain the task's status.
	Cancel(ctx context.Context, id string) (*fsm.Outcome, error)
	// Delete deletes a finished task. It returns fsm.ErrInvalid for a task of a workflow.
	Delete(ctx context.Context, id string) error
	// Task returns the record of a task, or fsm.ErrNotFound.
	Task(ctx context.Context, id string, c Consistency) (*fsm.Task, error)
	// Wait waits until a task is finished and returns its record. If ctx ends first, it returns the
	// latest known record and no error.
	Wait(ctx context.Context, id string) (*fsm.Task, error)
	// WaitEach waits for several tasks, and passes each to out once it is finished. It returns nil
	// after the last one, and fsm.ErrNoLeader if this node is cut off from the cluster or shuts down.
	WaitEach(ctx context.Context, ids []string, out TaskReceiver) error
	// List returns tasks, newest first.
	List(ctx context.Context, f fsm.Filter, c Consistency) (fsm.Page, error)
	// Count counts the tasks that List returns on all pages.
	Count(ctx context.Context, f fsm.Filter, c Consistency) (fsm.StatusCounts, error)
	// Failures groups the failed tasks that match f by their cause.
	Failures(ctx context.Context, f fsm.Filter, c Consistency) (fsm.Failures, error)
	// Blob opens the large args or result that a record refers to. It returns fsm.ErrNoBlob if no
	// reachable node has them.
	Blob(ctx context.Context, b *fsm.Blob) (io.ReadCloser, error)
	// Result opens the result of a task that has succeeded, as JSON. For a workflow step with
	// parts, that is the list of their results, which may not fit into memory.
	Result(ctx context.Context, t *fsm.Task) (io.ReadCloser, error)
	// Log reads what the attempts of a task have printed, and passes it to out in parts. With
	// follow, it continues until the task is finished or ctx ends.
	Log(ctx context.Context, id string, follow bool, out func(part []byte) error) error
	// Items reads what a task has yielded, passes it to out as JSON lines, and returns the task's
	// record. With follow, it continues until the task is finished or ctx ends, and passes an empty
	// line if there was nothing new for a while. If the task is retried after it has yielded some items,
	// Items first calls out with the number of the new attempt and no lines. The error is ErrNoItems if
	// the result of the finished task is not a list.
	Items(ctx context.Context, id string, follow bool, out func(attempt uint32, lines []byte) error) (*fsm.Task, error)
	// Stack returns the current stack trace of a running task as text, and the task's record. If
	// the task is not running, it returns only the record. If this kind of task has no stack
	// traces, the error is fsm.ErrNoStack.
	Stack(ctx context.Context, id string) ([]byte, *fsm.Task, error)
	// NodeName returns the name of a node by its number, or "" if it is unknown.
	NodeName(number uint32) string
	// Counts returns the numbers and sizes of all tasks.
	Counts() fsm.Counts
}

// TaskReceiver gets the tasks of WaitEach, one after the other. An error ends WaitEach.
type TaskReceiver interface {
	// MaySee reports whether the caller may see a task.
	MaySee(t *fsm.Task) bool
	// Finished gets a finished task that the caller may see.
	Finished(t *fsm.Task) error
	// NotFound gets the id of a task that does not exist, or that the caller may not see.
	NotFound(id string) error
	// Flush is called when no more tasks are finished at the moment, and every few seconds while
	// nothing happens.
	Flush() error
}

// Catalog lists the task types that the cluster can run: those in the current releases of installed
// packs, and those that are compiled into the nodes' program.
type Catalog interface {
	// Spec returns a task type and the release of its pack that new tasks run on. The release is ""
	// if the pack is compiled in.
	Spec(name string) (spec *taskpacks.Spec, release string, ok bool)
	// SpecIn returns a task type as a certain release of its pack defines it, or nil if that release
	// does not have it. installed is false if the cluster does not have the release.
	SpecIn(name, release string) (spec *taskpacks.Spec, installed bool)
	// NewerScript returns the newest version of a script that contains the task type and that the
	// user has run or sent. It returns "" if there is none that is newer than release. An empty
	// user stands for the one who sent release.
	NewerScript(name, release, user string) string
	// Specs returns all task types, sorted by name.
	Specs() []*taskpacks.Spec
	// Version returns a different number whenever the specs have changed.
	Version() uint64
	// Installed returns the log index of the latest installation of a pack. All nodes return the same.
	Installed() uint64
}

// api is the state that all requests share. After New, only its counters and caches change.
type api struct {
	Options
	cors      *cors
	anonymous *auth.Principal
	rules     taskRules
	describer *describer
	clients   *clients
	calls     sync.Pool // of *call
	hasher    *auth.Hasher
	throttle  *auth.Throttle
	passwords *auth.PasswordCache // of requests for /metrics
	localKeys *auth.KeySet        // for tokens made from the LocalToken
	codes     loginCodes
	logins    *prometheus.CounterVec

	largeBodies  *semaphore.Weighted // bytes of large bodies in memory
	bodyFiles    atomic.Int64        // bytes of large bodies that are still arriving in files
	watched      *semaphore.Weighted // tasks that requests for POST /tasks/wait wait for
	streams      prometheus.Gauge    // open requests for POST /tasks/wait
	eventStreams prometheus.Gauge    // open streams of events
}

// New returns the handler of the API. It panics if the registry already has the API's metrics.
func New(o Options) http.Handler {
	o.setDefaults()
	a := &api{
		Options: o, cors: newCORS(o.CORSOrigins), anonymous: o.Anonymous.principal(),
		hasher: auth.NewHasher(), throttle: auth.NewThrottle(o.Now), passwords: auth.NewPasswordCache(),
		localKeys: auth.NewLocalKeySet(), codes: loginCodes{codes: map[string]loginCode{}},
		largeBodies: semaphore.NewWeighted(o.MaxLargeBodies), watched: semaphore.NewWeighted(maxWatched),
	}
	a.rules = taskRules{o.Catalog, o.Files, o.State, o.Cluster.CatchUp, o.CatchUpEnv, o.MaxArgs, o.WriteTimeout}
	a.describer, a.clients = newDescriber(a), &clients{api: a}
	a.calls.New = func() any { return &call{api: a, submitter: submitter{rules: &a.rules}} }

	m := newMetrics(o.Registry)
	a.logins, a.streams, a.eventStreams = m.logins, m.streams, m.eventStreams
	router := httprouter.New()
	router.RedirectTrailingSlash = false
	router.RedirectFixedPath = false
	for i := range a.describer.routes {
		rt := &a.describer.routes[i]
		router.Handle(rt.method, rt.pattern, a.serve(rt, m.route(rt.pattern, rt.method)))
		if rt.method == http.MethodGet {
			router.Handle(http.MethodHead, rt.pattern, a.serve(rt, m.route(rt.pattern, http.MethodHead)))
		}
	}
	if o.Debug != nil {
		router.HandlerFunc(http.MethodGet, "/debug/*path", a.debug)
	}
	// All requests that match no route share one series, so that a scan of paths does not grow the
	// metrics.
	router.NotFound = a.serveUnrouted(errNoPath, m.route("none", "any"))
	router.MethodNotAllowed = a.serveUnrouted(errWrongMethod, m.route("none", "any"))
	router.PanicHandler = a.handlePanic
	// The CORS headers come before the rate limit, so that pages can read why their requests fail.
	return a.resolveProxies(a.cors.wrap(a.limitRate(router)))
}

// debug passes a request to the Debug handler if the caller may use it. It is not in the table of
// routes, because that would make it a part of the documented API.
func (a *api) debug(w http.ResponseWriter, r *http.Request) {
	c := &call{api: a, w: w, r: r}
	p := c.authorize(permission(auth.TasksRead))
	if p == nil && !IsLocal(r) {
		p = forbidden("Only programs on the node's machine may use this.")
	}
	if p != nil {
		c.refuse(p)
		return
	}
	a.Debug.ServeHTTP(w, r)
}

// limitRate refuses requests from other machines above the rate limit.
func (a *api) limitRate(next http.Handler) http.Handler {
	if a.RateLimit <= 0 {
		return next
	}
	limiter := auth.NewLimiter(float64(a.RateLimit), 2*a.RateLimit, a.Now)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		addr := clientIP(r)
		if ip := net.ParseIP(addr); ip != nil && !ip.IsLoopback() {
			if wait := limiter.Take(auth.ClientKey(addr)); wait > 0 {
				c := &call{api: a, w: w, r: r}
				c.retryAfter(int(wait/time.Second) + 1)
				c.refuse(&problem{
					code: wire.CodeTooMany,
					message: fmt.Sprintf("Your address sends more than %d requests per second, "+
						"the limit of this node (--rate-limit).", a.RateLimit),
				})
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

package httpapi

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"net/netip"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/fsm"
	"pytasks/httpapi/internal/accounts"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/feed"
	"pytasks/httpapi/internal/flows"
	"pytasks/httpapi/internal/ledgers"
	"pytasks/httpapi/internal/nodes"
	"pytasks/httpapi/internal/packs"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/runs"
	"pytasks/httpapi/internal/schedules"
	"pytasks/httpapi/internal/site"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/wire"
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
	Authority Authority
	Audit     Audit
	Snapshots Snapshots
	Stats     Stats
	// Libraries returns the versions of this node's Python packages by name. It may be nil.
	Libraries func(context.Context) map[string]string

	// State is this node's copy of the replicated state, and Do sends a command that changes it and waits for the
	// commit. Without them, cache keys leave out variables, workflows cannot be deleted, and there are no API keys.
	State State
	Do    func(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error)

	// Runs reads runs. nil means that there are no routes for them; otherwise State and Do are required.
	Runs Runs
	// KeepRuns is how long the leader keeps a named run after its last change. With 0, runs do not say it.
	KeepRuns time.Duration

	// Ledgers reads ledgers. nil means that there are no routes for them; otherwise Do is required.
	Ledgers Ledgers

	// Environments stores the Python packages of callers. nil means that the node refuses them.
	Environments Environments

	// Folders stores the folders that callers send with their tasks. nil means that the node refuses them.
	Folders Folders
	// CheckOutside compares what a finished task has read on a node's disks with what is there now. name is that of the
	// record which the caller expects, or "". If it is nil, no task has a record.
	CheckOutside func(ctx context.Context, t *fsm.Task, name string) wire.OutsideCheck

	// Pools returns warnings about the pools of machines. nil means that there are none.
	Pools func(context.Context) []wire.HealthProblem

	// Upstream answers the requests that need tasks while this node does not hold the log. nil means that it
	// always does. Otherwise, the next two fields are required.
	Upstream Upstream
	// Node is the name of this node.
	Node string
	// Invited means that this node has no users and keys, so that Upstream also checks the callers.
	Invited bool
	// OnStop calls f when the node begins to shut down, like context.AfterFunc.
	OnStop func(f func()) (cancel func() bool)

	// Anonymous is what callers may do without a token. Empty means AnonymousNone.
	Anonymous Anonymous
	// LoopbackOnly means that the node listens on loopback. Requests without a token must then be
	// sent to an IP address or to localhost: any other name could be the domain of a website that
	// attacks the node through a browser.
	LoopbackOnly bool
	// RequireTLS refuses requests in clear text from other machines, except for health checks.
	RequireTLS bool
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
	// Started reports whether State has everything that was committed before this process started. Until then,
	// changes wait for Cluster.CatchUp. nil means that it has.
	Started func() bool
	// Leader returns the leader that this node knows. Without one, reads of tasks are marked as stale. nil means never.
	Leader func() (id string, known bool)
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

// New returns the handler of the API. It panics if the registry already has the API's metrics.
func New(o Options) http.Handler {
	o.setDefaults()
	var level func() uint32
	if o.State != nil {
		level = o.State.Level
	}
	s := rest.New(rest.Options{
		Leader: o.Leader,
		Users:  o.Users, Keys: o.Keys, CatchUp: o.Cluster.CatchUp, TaskOf: o.TaskOf, LendCPUs: o.LendCPUs,
		Anonymous: o.Anonymous, LoopbackOnly: o.LoopbackOnly, LocalToken: o.LocalToken, TokenTTL: o.TokenTTL,
		RateLimit: o.RateLimit, TrustedProxies: o.TrustedProxies, CORSOrigins: o.CORSOrigins,
		MaxBody: o.MaxBody, MaxLargeBodies: o.MaxLargeBodies, WorkDir: o.WorkDir, CheckSpace: o.CheckSpace,
		WriteTimeout: o.WriteTimeout, Debug: o.Debug, Logger: o.Logger, Version: o.Version, Now: o.Now, Level: level,
		Do: o.Do, Upstream: o.Upstream, Node: o.Node, OnStop: o.OnStop, MaxArgs: o.MaxArgs, Started: o.Started,
		Invited: o.Invited, RequireTLS: o.RequireTLS,
	}, o.Registry)
	t := &tasks.API{
		Tasks: o.Tasks, Files: o.Files, Limits: o.Limits, Catalog: o.Catalog, Workflows: o.Workflows, Cluster: o.Cluster,
		Folders: o.Folders, Streams: s.Metrics.Streams, Do: o.Do,
		Rules: &admit.Rules{
			Catalog: o.Catalog, Files: o.Files, State: o.State, CatchUp: o.Cluster.CatchUp, CatchUpEnv: o.CatchUpEnv,
			MaxArgs: o.MaxArgs, Timeout: o.WriteTimeout,
		},
	}
	w := &flows.API{API: t, Workflows: o.Workflows, State: o.State}
	if o.Runs != nil {
		s.Add(&runs.API{API: t, Runs: o.Runs, Libraries: o.Libraries, Keep: o.KeepRuns, CheckOutside: o.CheckOutside})
	}
	if o.Ledgers != nil {
		s.Add(&ledgers.API{Ledgers: o.Ledgers})
	}
	s.Add(
		w, t,
		&schedules.API{API: w, Schedules: o.Schedules, Planner: o.Planner},
		&feed.API{Events: o.Events, Webhooks: o.Webhooks, Tasks: o.Tasks, Streams: s.Metrics.EventStreams},
		&packs.API{Packs: o.Packs, Env: o.Env, Environments: o.Environments, MaxPack: o.MaxPack, Planner: o.Planner},
		&accounts.API{
			Users: o.Users, Keys: o.Keys, Secrets: o.Secrets, Audit: o.Audit, Cluster: o.Cluster,
			Schedules: o.Schedules, Webhooks: o.Webhooks,
		},
		accounts.AuthorityAPI{Authority: o.Authority},
		&nodes.API{
			Cluster: o.Cluster, Snapshots: o.Snapshots, Stats: o.Stats, Tasks: o.Tasks, Schedules: o.Schedules,
			Webhooks: o.Webhooks, Registry: o.Registry, Pools: o.Pools,
		},
		site.New(o.Catalog, o.Version),
	)
	return s
}

// Upstream leads from a light node to the nodes that hold the log.
type Upstream = rest.Upstream

// Ledgers reads ledgers.
type Ledgers = ledgers.Ledgers

// Runs reads runs and their tasks.
type Runs = runs.Runs

// Environments stores the Python packages of callers.
type Environments = packs.Environments

// Authority signs the certificates of the nodes.
type Authority = accounts.Authority

// FromInvitedNode returns the context for the requests that the invited node with this id passes on. They get
// only what their token allows, or what an attempt may do that the state shows on that node.
func FromInvitedNode(ctx context.Context, id string, state rest.Attempts) context.Context {
	return rest.FromInvitedNode(ctx, id, state)
}

// ForLightNodes returns the handler for the requests that light nodes pass on. api is a result of New. The
// handler believes what those nodes say about their callers, so only members of the cluster may reach it. The
// requests of invited nodes must have a context from FromInvitedNode.
func ForLightNodes(api http.Handler) http.Handler {
	return http.HandlerFunc(api.(*rest.Server).ServePassed)
}

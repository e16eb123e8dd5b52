// Package node runs one member of the cluster. It builds the member out of its parts, starts them,
// and stops them in the right order. Programs with their own compiled packs import this package and
// pytasks/taskpacks:
//
//	func main() { node.Main(mypack.Pack) }
//
// To read the code, start with New in node.go, which opens the parts in order, and with Run in
// run.go, which starts and stops them. The other files are:
//
//	main.go             the program: signals, memory settings, command line
//	host.go             what a node needs from its machine; tests replace it
//	open.go, http.go    the steps of New
//	link.go, leader.go  calls to other nodes, and the answers to theirs
//	membership.go       registration, heartbeats, draining
//	light.go            what differs on a node without the log
//
// Most parts are packages of their own: executor runs tasks, packs manages their code,
// internal/backend has what the API shows and changes, and storage, backup, events and security do
// what their names say.
package node

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster"
	"pytasks/cluster/secret"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/backup"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/events"
	"pytasks/node/executor"
	"pytasks/node/internal/authority"
	"pytasks/node/internal/backend"
	"pytasks/node/internal/confine"
	"pytasks/node/internal/folders"
	"pytasks/node/internal/invite"
	"pytasks/node/internal/loops"
	"pytasks/node/internal/outside"
	"pytasks/node/internal/pool"
	"pytasks/node/internal/values"
	"pytasks/node/packs"
	"pytasks/node/security"
	"pytasks/node/stats"
	"pytasks/node/storage"
	"pytasks/scheduler"
	"pytasks/taskpacks"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python"
	"pytasks/taskpacks/sandbox"
)

// Node is one member of the cluster.
type Node struct {
	cfg      config.Config
	host     Host
	log      *slog.Logger
	logLevel *slog.LevelVar
	registry *prometheus.Registry
	started  time.Time // when New was called

	// The parts, in the order in which New opens them.
	compiled     *taskpacks.Registry // packs of this program
	dir          *datadir.Dir
	disk         *storage.Disk
	listener     net.Listener          // of the API
	taskListener net.Listener          // of the API for tasks on this machine; nil without HTTPS
	certificate  *security.Certificate // for HTTPS; nil means plain HTTP
	state        *fsm.State
	catalog      *packs.Catalog
	stats        *stats.Recorder
	events       *events.Feed
	webhooks     *events.Webhooks
	link         *link
	registration *registration
	planner      *httpapi.Planner // of schedules
	blobs        *storage.Blobs
	values       *values.Store
	folders      *folders.Store
	outside      *outside.Disk
	sched        *scheduler.Scheduler
	leader       *leader
	queue        *fsm.Queue       // sends commands to the leader
	sandbox      *sandbox.Sandbox // nil if it is off
	platform     *fsm.Platform
	runtime      *packdir.Runtime
	shipments    *python.Shipments
	caches       *process.Caches
	packs        *packs.Loader
	files        *storage.Files
	tasks        *storage.Queue // queue, with large arguments and results stored as blobs
	exec         *executor.Executor
	secrets      *security.Secrets
	localSecret  *security.LocalSecret // nil if the cluster has a secret
	env          *security.Env
	keys         *security.Keys
	upkeep       *security.Upkeep
	authority    *authority.Authority
	invitations  *invite.Issuer
	pools        *pool.Manager
	guard        *confine.Guard // of the calls of invited nodes
	membership   *membership
	drainer      *drainer
	taskAPI      *backend.Tasks
	nodeAPI      *backend.Nodes
	identity     *secret.FileIdentity // from --tls-cert; nil means made from the cluster secret
	cluster      *cluster.Cluster
	saver        *backup.Saver
	backups      *backup.Schedule // nil without --backup-every
	installer    *packs.Installer
	server       *http.Server
	tunnelServer *http.Server // for requests that light nodes pass on

	accepting     context.Context // ends when the node stops accepting requests
	stopAccepting context.CancelFunc
	closeClients  atomic.Bool // each answer tells the client to close its connection
	fatal         chan error  // why the node must stop; capacity 1

	cleanups []func() error
	closing  sync.Once
}

// New opens a node on a host and binds its ports. compiled are the packs of this program. Call Run
// to serve requests and run tasks. The caller must have validated cfg: its rules for addresses and
// secrets do not apply to a simulated network.
func New(ctx context.Context, host Host, cfg config.Config, compiled ...taskpacks.Pack) (_ *Node, err error) {
	started := time.Now()
	dir, err := datadir.Claim(&cfg, host.Fault) // may set cfg.Name, which is in every log line
	if err != nil {
		return nil, err
	}
	level := new(slog.LevelVar)
	n := &Node{
		cfg: cfg, host: host, dir: dir, started: started,
		log: newLogger(cfg, level, host.Logs), logLevel: level, registry: prometheus.NewRegistry(),
		fatal: make(chan error, 1),
	}
	warnOfUlimits(n.log, cfg.CPUs)
	n.accepting, n.stopAccepting = context.WithCancel(context.WithoutCancel(ctx))
	if cfg.TimeLimit > 0 { // waiting for the join addresses must not use it up
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, n.drainAt())
		defer cancel()
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, n.Close())
		}
	}()
	if dir != nil {
		n.onClose(dir.Close)
	}

	// Each step uses only what the steps above it have opened. The cluster comes after all parts
	// that it calls, because it applies log entries and answers other nodes as soon as it is open.
	for _, open := range []func() error{
		func() error { return n.registerPacks(compiled) },
		n.openDataDir,
		func() error { n.cfg.DataDir = n.dir.Path; return nil }, // from here on, no path has a link in it
		func() error { return n.redeemInvitation(ctx) },
		n.openListeners,
		n.openState,
		n.openBlobs,
		n.openScheduler,
		n.openPacks,
		n.openSecurity,
		n.openAuthority,
		n.openInvitations,
		n.openPools,
		n.openExecutor,
		n.openMembership,
		n.openBackend,
		func() error { return n.openCluster(ctx) },
		n.openBackups,
		n.openAPI,
		n.openMetrics,
	} {
		if err := open(); err != nil {
			return nil, err
		}
	}
	return n, nil
}

// onClose adds a cleanup. Close runs the cleanups in reverse order.
func (n *Node) onClose(f func() error) { n.cleanups = append(n.cleanups, f) }

// Close stops everything at once, without handing over tasks or leadership. It is safe to call
// twice, and after Run.
func (n *Node) Close() error {
	var errs []error
	n.closing.Do(func() {
		n.stopAccepting()
		for _, cleanup := range slices.Backward(n.cleanups) {
			errs = append(errs, cleanup())
		}
	})
	return errors.Join(errs...)
}

// Fail makes Run stop the node and return err. Only the first call counts.
func (n *Node) Fail(err error) {
	select {
	case n.fatal <- err:
	default:
	}
}

// observe tells the parts what a log entry changed. The next entry waits for it, so nothing here
// may block.
func (n *Node) observe(c fsm.Changes) {
	if c.Nodes || c.Packs {
		n.catalog.Update(n.state.Nodes(), n.state.Packs())
		n.sched.DeclareTypes(n.catalog.InstalledTypes())
	}
	if c.Packs || c.Reset {
		n.packs.Observe()
	} else if c.Nodes {
		n.packs.ObserveNodes()
	}
	n.packs.ObserveEnv(n.state.EnvIndex())
	n.stats.Observe(c)
	n.events.Observe(c)
	n.webhooks.Observe(c)
	n.upkeep.Observe(c)
	if c.Reset {
		n.resyncExecutor(c.Index)
	}
	n.blobs.Observe(c)
	n.guard.Observe(c)
	n.exec.Observe(c)
	n.sched.Observe(c)
	n.wantScripts(c.Tasks)
	if c.Nodes || c.Reset {
		loops.Notify(n.drainer.changed)
	}
}

// wantScripts prepares the scripts of new tasks. Those from before this boot are history that the node catches up on.
func (n *Node) wantScripts(changes []fsm.Change) {
	last := ""
	for _, c := range changes {
		if t := c.New; c.Old == nil && t.Release != last && taskpacks.IsScript(t.Release) {
			if last = t.Release; n.state.NodeByID(n.dir.ID).GetBoot() == n.dir.Boot {
				n.packs.Want(fsm.PackKey(t.Type, t.Release))
			}
		}
	}
}

// acceptNotice gives the executor tasks that the leader has just assigned to this node.
func (n *Node) acceptNotice(notice *fsm.AssignmentNotice) {
	// A state that is being rebuilt may show too low a level, and the tasks could then not save checkpoints
	// or files. The log brings them when it has caught up.
	if n.state.Level() >= fsm.Level3 || n.registration.registered() {
		n.exec.AcceptNotice(notice)
	}
}

// resyncExecutor gives the executor the tasks that a new snapshot assigns to this node.
func (n *Node) resyncExecutor(index uint64) {
	boot := n.registration.nodeBoot.Load()
	if boot == nil {
		return // a node gets no tasks before it is registered
	}
	var assigned []*fsm.Task
	for _, a := range n.state.Assigned(boot.Node) {
		if t, err := n.state.TaskByKey(a.Key); err == nil && t != nil {
			assigned = append(assigned, t)
		}
	}
	n.exec.Resync(index, assigned)
}

// newLogger returns the node's logger and sets its level.
func newLogger(cfg config.Config, level *slog.LevelVar, w io.Writer) *slog.Logger {
	_ = level.UnmarshalText([]byte(cfg.LogLevel)) // Config.Validate has checked it
	opts := &slog.HandlerOptions{Level: level}
	if cfg.LogFormat == "json" {
		return slog.New(slog.NewJSONHandler(w, opts)).With("name", cfg.Name)
	}
	return slog.New(slog.NewTextHandler(w, opts)).With("name", cfg.Name)
}

// SetLogLevel changes the log level: debug, info, warn or error.
func (n *Node) SetLogLevel(level string) {
	var next slog.Level
	if err := next.UnmarshalText([]byte(level)); err != nil {
		n.log.Error("log level not changed", "err", err)
		return
	}
	before := n.logLevel.Level()
	n.logLevel.Set(min(before, next)) // so that the next line is logged
	n.log.Info("log level changed", "from", before, "to", next)
	n.logLevel.Set(next)
}

// Log returns the node's logger.
func (n *Node) Log() *slog.Logger { return n.log }

// Parts are the parts of a node that tests inspect or call directly.
type Parts struct {
	ID      string
	State   *fsm.State
	Queue   *fsm.Queue
	Cluster *cluster.Cluster
	API     http.Handler
}

// Parts returns parts of the node, for tests.
func (n *Node) Parts() Parts {
	return Parts{ID: n.dir.ID, State: n.state, Queue: n.queue, Cluster: n.cluster, API: n.server.Handler}
}

// Registration returns the numbers under which the cluster has registered this boot. It returns nil
// until this node's own state contains them.
func (n *Node) Registration() *fsm.NodeBoot {
	if !n.registration.registered() {
		return nil
	}
	return n.registration.nodeBoot.Load()
}

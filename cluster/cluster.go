package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/singleflight"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
)

// These types configure Open. "go doc -all ./cluster/internal/settings" describes their fields.
type (
	Config     = settings.Config
	Fault      = settings.Fault
	Handler    = settings.Handler
	Identity   = settings.Identity
	Invitation = settings.Invitation
	Levels     = settings.Levels
	Network    = settings.Network
	Timing     = settings.Timing
	Visitors   = settings.Visitors
)

// Cluster is this node's membership in the cluster.
type Cluster struct {
	cfg     settings.Config
	log     *slog.Logger
	metrics *metrics
	methods map[string]*method // fixed after Open
	addr    string             // advertised address of the cluster port

	life context.Context // ends when Close begins; independent of callers' contexts
	end  context.CancelFunc
	wg   sync.WaitGroup

	mux        *mux
	links      linkTable
	peers      *membership.Peers
	gossip     gossip
	attachment attachment
	gateway    gateway
	reach      reach
	stopChecks singleflight.Group // by node id and boot; see hasStopped

	warnings   *membership.Warnings
	handshakes pendingHandshakes

	store        *raftstore.Store
	snapshotDue  snapshotDue
	raft         *raft.Raft
	transport    *raft.NetworkTransport
	leadership   leadership
	role         role
	reads        rounds
	gate         proposalGate
	transferring sync.Mutex // held during a transfer of leadership
	changes      memberChanges

	cluster        atomic.Pointer[uuid.UUID] // id of this node's cluster; nil means none yet
	identityMu     sync.Mutex
	grantedTo      string      // guarded by identityMu: id of the only node that may bootstrap the cluster
	formerClusters []uuid.UUID // clusters that this one was recovered or restored from; fixed after Open
	joined         atomic.Bool
	raising        atomic.Uint32 // level that raise may have proposed for the log; 0 means none
	noVoteAwaited  atomic.Bool   // see AwaitsVote
	lostEntries    atomic.Bool   // this node lost log entries and has not caught up yet; see lostentries.go
	recoveredUpTo  atomic.Uint64 // this node lost entries up to this index, and has caught up since; 0 means none
	lastForeign    atomic.Pointer[foreignContact]
	removed        atomic.Bool // this node was removed from the cluster and is stopping

	membersChanged loops.Signal
	wakeBootstrap  chan struct{} // capacity 1
	wakeReconcile  chan struct{} // capacity 1
	wakeRecovery   chan uint64   // capacity 1; receives the length that the log had before it lost entries
	leaveLock      chan struct{} // capacity 1; held while memberlist leaves or shuts down
	fatalOnce      sync.Once
	closeOnce      sync.Once
	closeErr       error
	opened         time.Time
}

// Open binds the ports and starts gossip, raft and the call server. It tries to contact the join
// addresses for at most five seconds, so that it can fail at once if the name is taken or the nodes
// there belong to another cluster. It does not wait for a leader. ctx applies to Open only; Close
// stops what Open started.
func Open(ctx context.Context, cfg settings.Config) (_ *Cluster, err error) {
	settings.SetDefaults(&cfg)
	if err := settings.Validate(&cfg); err != nil {
		return nil, err
	}
	c := &Cluster{
		cfg: cfg, log: cfg.Logger, peers: membership.NewPeers(cfg.ID), mux: newMux(nil), warnings: membership.NewWarnings(cfg.Logger),
		wakeBootstrap: make(chan struct{}, 1), wakeReconcile: make(chan struct{}, 1), leaveLock: make(chan struct{}, 1),
		wakeRecovery: make(chan uint64, 1), opened: time.Now(),
	}
	c.links.slots, c.links.incoming = make(map[string]*linkSlot), make(map[string]int)
	c.gossip.peersChanged = make(chan struct{}, 1)
	c.gossip.metaChanged = make(chan struct{}, 1)
	c.gossip.loadChanged = make(chan struct{}, 1)
	c.role.doubt = make(chan struct{}, 1)
	c.gateway.downlinks, c.gateway.heard = make(map[string]*downlink), make(map[string]wire.Version)
	c.gateway.changed = make(chan struct{}, 1)
	c.reach.checked, c.reach.doubt = make(chan struct{}), make(chan struct{}, 1)
	c.changes.busy = make(chan struct{}, 1)
	c.life, c.end = context.WithCancel(context.Background())
	defer func() {
		if err != nil {
			c.Close()
		}
	}()
	if err := c.register(); err != nil {
		return nil, err
	}
	if err := c.loadFiles(); err != nil {
		return nil, err
	}
	if c.store, err = c.openStore(); err != nil {
		return nil, err
	}
	c.metrics = newMetrics(c, cfg.Registry)
	if err := c.openPorts(); err != nil {
		return nil, err
	}
	if err := c.openRaft(); err != nil {
		return nil, err
	}
	if err := c.metrics.register(); err != nil {
		return nil, err
	}
	c.updateSelf()
	// This sends a message if another node has already found this one. Slow gossip must not make Open fail.
	c.publishMeta(false)
	c.start()
	if err := c.joinAtStart(ctx); err != nil {
		return nil, err
	}
	if c.leadsAlone() {
		c.campaign()
	}
	c.wg.Go(func() { c.runBootstrap(c.life) }) // only now, because joining may have found an existing cluster
	return c, nil
}

// openPorts binds the cluster port and starts gossip. An invited node has neither.
func (c *Cluster) openPorts() (err error) {
	if c.cfg.Invitation != nil {
		c.attachment.on.Store(true)
		c.mux.listener = newTunnelListener() // nothing ever arrives
		return nil
	}
	if c.mux.listener, err = c.cfg.Network.Listen(c.cfg.Addr); err != nil {
		return settings.ListenError("--cluster", c.cfg.Addr, err)
	}
	if err := c.openGossip(); err != nil {
		return err
	}
	if c.addr = c.advertised(); len(c.addr) > wire.MaxAddr {
		return fmt.Errorf("advertised address %q has more than %d bytes", c.addr, wire.MaxAddr)
	}
	return nil
}

// start runs the background loops.
func (c *Cluster) start() {
	c.wg.Go(func() { c.accept(c.life) })
	c.wg.Go(func() { c.announce(c.life) })
	c.wg.Go(func() { c.watchPeers(c.life) })
	c.wg.Go(func() { c.watchRaft(c.life) })
	c.wg.Go(func() { c.rejoinLoop(c.life) })
	c.wg.Go(func() { c.runSnapshots(c.life) })
	c.wg.Go(func() { c.followLevel(c.life) })
	c.wg.Go(func() { c.awaitVote(c.life) })
	c.wg.Go(func() { c.recoverLostEntries(c.life) })
	c.wg.Go(func() { c.Lead(c.life, c.reconcile) })
	if c.cfg.Levels.Light > 0 {
		c.wg.Go(func() { c.followRole(c.life) })
	}
	if c.cfg.Levels.Attach > 0 {
		c.wg.Go(func() { c.runGateway(c.life) })
		c.wg.Go(func() {
			if c.IsAttached() || c.watchReach(c.life) {
				c.stayAttached(c.life)
			}
		})
	}
}

// register collects the configured handlers and this package's own.
func (c *Cluster) register() error {
	c.methods = make(map[string]*method)
	for name, run := range c.cfg.Handlers {
		if strings.HasPrefix(name, "cluster.") {
			return fmt.Errorf("method %q: names with the prefix cluster. are reserved", name)
		}
		c.methods[name] = &method{name, run}
	}
	own := map[string]settings.Handler{
		wire.MethodGrant:     c.handleGrant,
		wire.MethodYield:     c.handleYield,
		wire.MethodAdopt:     c.handleAdopt,
		wire.MethodRead:      c.handleRead,
		wire.MethodApplied:   c.handleApplied,
		wire.MethodRemove:    c.handleRemove,
		wire.MethodStop:      c.handleStop,
		wire.MethodLastIndex: c.handleLastIndex,
		wire.MethodVote:      c.handleVote,
		wire.MethodLogEnd:    c.handleLogEnd,
		wire.MethodBlobs:     c.handleBlobs,
		wire.MethodPing:      c.handlePing,
		wire.MethodRoster:    c.handleRoster,
		wire.MethodRelieved:  c.handleRelieved,
		wire.MethodReach:     c.handleReach,
		wire.MethodAttached:  c.handleAttached,
	}
	for name, run := range own {
		c.methods[name] = &method{name, run}
	}
	return nil
}

// Addrs returns the addresses that other nodes use: for gossip and for the cluster port.
func (c *Cluster) Addrs() (gossip, cluster string) { return c.gossip.addr, c.addr }

// ID returns the id of the cluster, or "" if this node does not belong to one yet.
func (c *Cluster) ID() string {
	if id := c.clusterID(); id != uuid.Nil {
		return id.String()
	}
	return ""
}

// Leave announces that this node is shutting down on purpose. It returns when the announcement is
// out or ctx ends. The raft configuration stays as it is, because a restart does not remove a node.
func (c *Cluster) Leave(ctx context.Context) error {
	if c.life.Err() != nil {
		return wire.ErrClosed
	}
	c.gossip.leaving.Store(true)
	c.updateSelf()
	done := make(chan error, 1)
	go func() { // Close waits for it through leaveLock
		c.leaveLock <- struct{}{}
		defer func() { <-c.leaveLock }()
		if c.life.Err() != nil {
			done <- wire.ErrClosed
			return
		}
		if c.IsAttached() {
			done <- c.leaveGateway()
			return
		}
		// Publish the leaving flag before memberlist's own leave message: its delegate cannot tell
		// a node that left from one that failed.
		c.publishMeta(true)
		done <- c.gossip.list.Leave(leaveTimeout)
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Close stops everything and waits until it has stopped. It is safe to call twice. It does not
// announce the shutdown; call Leave first.
func (c *Cluster) Close() error {
	c.closeOnce.Do(func() {
		c.finishProposals()
		if c.transport != nil {
			c.transport.Close()
		}
		c.end()
		c.leaveLock <- struct{}{} // memberlist's Leave must not run after its Shutdown
		defer func() { <-c.leaveLock }()
		var stopped raft.Future
		if c.raft != nil {
			stopped = c.raft.Shutdown()
		}
		c.mux.close() // before waiting for raft: its calls may take their whole timeout
		if c.transport != nil {
			c.transport.CloseStreams()
		}
		if stopped != nil {
			c.closeErr = stopped.Error()
		}
		if c.gossip.list != nil {
			c.closeErr = errors.Join(c.closeErr, c.gossip.list.Shutdown())
		}
		for _, mu := range []*sync.Mutex{&c.links.mu, &c.reads.mu} {
			// Code that starts a goroutine under this lock has either seen that c.life ended, or its
			// goroutine is in c.wg by now.
			mu.Lock()
			mu.Unlock() //lint:ignore SA2001 only waits for the current holder
		}
		c.wg.Wait()
		if c.store != nil {
			c.closeErr = errors.Join(c.closeErr, c.store.Close())
		}
		c.metrics.unregister()
	})
	return c.closeErr
}

// Gateways returns the addresses at which a node can attach or redeem an invitation, those of live nodes first.
func (c *Cluster) Gateways() []string {
	var alive, down []string
	for _, server := range c.servers() {
		switch n := c.peers.Get(string(server.ID)); {
		case n.Addr == "":
		case n.Status() == membership.Alive:
			alive = append(alive, n.Addr)
		default:
			down = append(down, n.Addr)
		}
	}
	return append(alive, down...)
}

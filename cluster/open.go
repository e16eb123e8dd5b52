package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"pytasks/cluster/internal/attach"
	"pytasks/cluster/internal/blobs"
	"pytasks/cluster/internal/bootstrap"
	"pytasks/cluster/internal/gossip"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/raftlog"
	"pytasks/cluster/internal/roles"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/transport"
	"pytasks/cluster/internal/wire"
)

// Open binds the ports and starts gossip, raft and the call server. It tries to contact the join
// addresses for at most five seconds, so that it can fail at once if the name is taken or the nodes
// there belong to another cluster. It does not wait for a leader. ctx applies to Open only; Close
// stops what Open started.
func Open(ctx context.Context, cfg Config) (*Cluster, error) {
	settings.SetDefaults(&cfg)
	if err := settings.Validate(&cfg); err != nil {
		return nil, err
	}
	local, err := membership.Open(&cfg)
	if err != nil {
		return nil, err
	}
	store, err := raftlog.OpenStore(local)
	if err != nil {
		return nil, err
	}
	c := connect(local, store)
	if err := c.start(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// connect creates the parts. None of them runs yet.
func connect(local membership.Local, store *raftlog.Store) *Cluster {
	c := &Cluster{local: local, transport: transport.New(local)}
	c.log = raftlog.New(store, c.transport)
	c.gossip = gossip.New(local, c.transport, c.log)
	c.founder = bootstrap.New(local, c.transport, c.gossip, c.log)
	c.gateway = attach.NewGateway(local, c.transport, c.log)
	c.client = attach.NewClient(c.gateway)
	c.reach = attach.NewReach(local, c.transport, c.log, c.gossip)
	c.blobs = blobs.New(local, c.transport)
	c.reconciler = roles.NewReconciler(local, c.transport, c.log, c.gossip, c.blobs)
	c.follower = roles.NewFollower(local, c.transport, c.log, c.reach)

	c.transport.Hooks = transport.Hooks{
		OpenRoute: c.client.OpenRoute,
		Gateway:   c.gateway.Serve,
		OnHello:   c.log.CheckForLostEntries,
		OnRefused: func(id string) { c.gossip.HasStopped(id) },
	}
	c.transport.Handle(local.Cfg.Handlers)
	c.transport.Handle(map[string]Handler{
		wire.MethodRead:      c.log.HandleRead,
		wire.MethodLastIndex: c.log.HandleLastIndex,
		wire.MethodLogEnd:    c.log.HandleLogEnd,
		wire.MethodPing:      c.gossip.HandlePing,
		wire.MethodGrant:     c.founder.HandleGrant,
		wire.MethodYield:     c.founder.HandleYield,
		wire.MethodAdopt:     c.founder.HandleAdopt,
		wire.MethodAttached:  c.gateway.HandleAttached,
		wire.MethodReach:     c.reach.HandleReach,
		wire.MethodBlobs:     c.blobs.HandleBlobs,
		wire.MethodRemove:    c.reconciler.HandleRemove,
		wire.MethodVote:      c.reconciler.HandleVote,
		wire.MethodRoster:    c.reconciler.HandleRoster,
		wire.MethodApplied:   c.follower.HandleApplied,
		wire.MethodStop:      c.follower.HandleStop,
		wire.MethodRelieved:  c.follower.HandleRelieved,
	})
	return c
}

// start opens the ports, runs the parts and joins the other nodes.
func (c *Cluster) start(ctx context.Context) error {
	cfg, life := c.local.Cfg, c.local.Life
	if cfg.Invitation == nil { // an invited node has no ports
		if err := c.openPorts(); err != nil {
			return err
		}
	}
	if err := c.log.Start(); err != nil {
		return err
	}
	if err := c.registerMetrics(); err != nil {
		return err
	}
	c.gossip.Start()
	if cfg.Invitation == nil {
		life.Start(c.transport.Run)
	}
	life.Go(func() { c.local.Watch(life, c.log.Servers, c.transport.Forget) })
	life.Go(func() { c.log.Lead(life, c.reconciler.Run) })
	life.Start(c.follower.AwaitVote)
	if cfg.Levels.Light > 0 {
		life.Start(c.follower.FollowRole)
	}
	if cfg.Levels.Attach > 0 {
		life.Start(c.gateway.Run)
		life.Go(func() {
			if c.IsAttached() || c.reach.Watch(life) {
				c.client.Run(life)
			}
		})
	}
	if err := c.gossip.JoinAtStart(ctx); err != nil {
		return err
	}
	// These come last, because joining may have found an existing cluster, or a longer log.
	if c.log.LeadsAlone() {
		c.log.Campaign()
	}
	life.Start(c.founder.Run)
	return nil
}

// openPorts binds the cluster port and starts memberlist.
func (c *Cluster) openPorts() error {
	if err := c.transport.Listen(); err != nil {
		return err
	}
	if err := c.gossip.Open(); err != nil {
		return err
	}
	self := c.local.Self
	if self.Addr = c.transport.Advertised(); len(self.Addr) > wire.MaxAddr {
		return fmt.Errorf("advertised address %q has more than %d bytes", self.Addr, wire.MaxAddr)
	}
	return nil
}

func (c *Cluster) registerMetrics() error {
	if c.local.Cfg.Registry == nil {
		return nil
	}
	own := append(c.memberGauges(), c.local.Warnings.Failures)
	for _, collector := range slices.Concat(own, c.transport.Metrics(), c.log.Metrics()) {
		if err := c.local.Cfg.Registry.Register(collector); err != nil {
			return fmt.Errorf("register metrics: %w", err)
		}
		c.registered = append(c.registered, collector)
	}
	return nil
}

// Leave announces that this node is shutting down on purpose. It returns when the announcement is
// out or ctx ends. The raft configuration stays as it is, because a restart does not remove a node.
func (c *Cluster) Leave(ctx context.Context) error {
	c.local.Self.MarkLeaving()
	done := make(chan error, 1)
	if !c.local.Life.TryGo(func() {
		err := c.gossip.Leave()
		if err == nil && c.IsAttached() {
			err = c.client.Leave()
		}
		done <- err
	}) {
		return wire.ErrClosed
	}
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
		c.log.Drain()
		c.local.Life.Stop()
		c.closeErr = errors.Join(c.log.Stop(c.transport.Close), c.gossip.Close())
		c.local.Life.Wait()
		c.closeErr = errors.Join(c.closeErr, c.log.Store.Close())
		for _, collector := range c.registered {
			c.local.Cfg.Registry.Unregister(collector)
		}
	})
	return c.closeErr
}

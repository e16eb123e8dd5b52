package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks"
)

const (
	// httpLinger is how long a stopping node still answers on open connections. Each answer tells
	// the client to close its connection. If the node closed it instead, a client that is just
	// sending a request could not know whether the node read it, and net/http drops requests that
	// arrive while it shuts down.
	httpLinger = 500 * time.Millisecond
	// httpDrain is how long running requests may take after that.
	httpDrain = 5 * time.Second
	// leaveTimeout bounds leaving the cluster once the tasks are done.
	leaveTimeout = 5 * time.Second
	// closeTimeout bounds closing everything after an error.
	closeTimeout = 2 * time.Second
)

// Run runs the node until ctx ends. Then it stops in this order: it waits up to Config.DrainTimeout
// for running tasks and requeues the rest, closes client connections after their next answer,
// transfers leadership, leaves the cluster, and closes the stores. It returns nil if ctx ended, and
// otherwise the error that stopped the node. Config.IdleExit and TimeLimit act like the end of ctx.
func (n *Node) Run(ctx context.Context) error {
	loopCtx, stopLoops := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLoops()
	var loops sync.WaitGroup
	stopHeartbeats := n.startLoops(loopCtx, &loops)
	gossip, port := n.cluster.Addrs()
	n.log.Info("node started", "http", n.URL(), "gossip", gossip, "cluster", port, "id", n.dir.ID, "boot", n.dir.Boot)

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	loops.Go(func() {
		n.awaitExit(loopCtx)
		stop()
	})

	var cause error
	select {
	case <-ctx.Done():
		n.log.Info("stopping", "drain", n.drainTimeout())
		left := make(chan struct{})
		loops.Go(func() {
			defer close(left)
			n.leaveCluster(stopHeartbeats)
		})
		select {
		case <-left:
		case <-timerAt(n.closeAt()):
			n.log.Warn("could not leave the cluster within the time limit")
		case cause = <-n.fatal:
		}
	case cause = <-n.fatal:
	}
	if cause != nil {
		n.log.Error("stopping after an error", "err", cause)
	}
	_ = n.server.Close()
	_ = n.tunnelServer.Close()
	stopLoops()
	closed := make(chan error, 1)
	go func() { // if a disk hangs, this goroutine never ends
		if !n.exec.Close(closeTimeout) {
			// Some task code still runs. To the leader, a closed port proves that none does, so the
			// port must stay open until this process ends.
			closed <- nil
			return
		}
		err := n.Close() // unblocks the loops
		loops.Wait()
		closed <- err
	}()
	return n.awaitClosed(cause, closed)
}

// startLoops starts the loops of all parts. They run until ctx ends, and an error of any of them
// stops the node. stopHeartbeats stops the heartbeats before the other loops, and waits for the
// last one.
func (n *Node) startLoops(ctx context.Context, loops *sync.WaitGroup) (stopHeartbeats func()) {
	start := func(name string, run func(context.Context) error) {
		loops.Go(func() {
			if err := run(ctx); err != nil && ctx.Err() == nil {
				n.Fail(fmt.Errorf("%s: %w", name, err))
			}
		})
	}
	start("queue", n.queue.Run)
	start("scheduler", func(ctx context.Context) error { return n.cluster.Lead(ctx, n.sched.Lead) })
	start("members", func(ctx context.Context) error { return n.link.watchMembers(ctx, n.sched.Suspect) })
	start("machine", func(ctx context.Context) error {
		n.host.Watch(ctx, n.cluster.SetLoad, n.trimState)
		return nil
	})
	n.startLightLoops(start)
	start("events", n.events.Run)
	start("webhooks", func(ctx context.Context) error { return n.cluster.Lead(ctx, n.webhooks.Lead) })
	start("pools", func(ctx context.Context) error { return n.cluster.Lead(ctx, n.pools.Lead) })
	start("pool commands", n.pools.Run)
	unsampled, sampled := context.WithTimeout(context.Background(), firstSampleWait)
	if n.cfg.GPUs == 0 {
		sampled()
	} else {
		start("gpus", func(ctx context.Context) error {
			defer sampled()
			n.watchGPUs(ctx, sampled)
			return nil
		})
	}
	start("executor", func(ctx context.Context) error {
		<-unsampled.Done()
		return n.exec.Run(ctx)
	})
	if n.cfg.Guest {
		start("guest", func(ctx context.Context) error {
			n.runtime.Yield(ctx, n.cfg.CPUs, n.exec.SetTaken)
			return nil
		})
	}
	start("disk", n.disk.Run)
	start("drain", n.drainer.Run)
	start("secrets", n.secrets.Run)
	if n.localSecret != nil {
		start("local secret", n.localSecret.Run)
	}
	if !n.isInvited() {
		start("keys", n.keys.Run)
		start("upkeep", func(ctx context.Context) error { return n.cluster.Lead(ctx, n.upkeep.Lead) })
		start("password", n.upkeep.Run)
	}
	start("packs", n.packs.Run)
	start("shipments", n.shipments.Run)
	start("caches", n.caches.Run)
	start("blobs", n.blobs.Run)
	start("values", n.values.Run)
	start("folders", n.folders.Run)
	start("install", n.installer.Run)
	if n.backups != nil {
		start("backups", func(ctx context.Context) error { return n.backups.Run(ctx, n.registration.registered) })
	}
	start("pack runtime", n.runtime.Run)
	for _, listener := range []net.Listener{n.listener, n.taskListener} {
		if listener == nil {
			continue
		}
		start("http", func(context.Context) error {
			err := n.server.Serve(listener)
			if errors.Is(err, http.ErrServerClosed) || n.closeClients.Load() {
				return nil // leaveCluster has closed the listener
			}
			return err
		})
	}

	heartbeatCtx, cancel := context.WithCancel(ctx)
	stopped := make(chan struct{})
	start("membership", func(context.Context) error {
		defer close(stopped)
		return n.membership.Run(heartbeatCtx)
	})
	return func() {
		cancel()
		<-stopped
	}
}

// trimState releases the mapped pages of the state's file, so that they do not count as memory of
// this process. They stay in the kernel's cache.
func (n *Node) trimState() {
	if err := n.state.Trim(); err != nil {
		n.log.Debug("mapped pages not released", "err", err)
	}
}

// awaitClosed waits until everything is closed. After an error it waits for at most closeTimeout,
// because the process must end even if a disk hangs.
func (n *Node) awaitClosed(cause error, closed chan error) error {
	var late <-chan time.Time
	for {
		if cause != nil && late == nil {
			late = time.After(closeTimeout)
		}
		select {
		case err := <-closed:
			n.log.Info("node stopped")
			return errors.Join(cause, err)
		case err := <-n.fatal:
			cause = errors.Join(cause, err)
		case <-timerAt(n.exitAt()):
			n.log.Warn("could not close everything within the time limit")
			return cause
		case <-late:
			return fmt.Errorf("%w; not everything could be closed in time", cause)
		}
	}
}

// leaveCluster hands over tasks and leadership, and leaves the cluster.
func (n *Node) leaveCluster(stopHeartbeats func()) {
	n.stopAccepting()
	ctx, cancel := context.WithTimeout(context.Background(), n.drainTimeout())
	n.membership.leave(ctx)
	cancel()
	stopHeartbeats()

	n.closeClients.Store(true)
	_ = n.listener.Close() // new clients fail to connect, and can safely use another node
	time.Sleep(httpLinger)
	ctx, cancel = context.WithTimeout(context.Background(), httpDrain)
	if err := errors.Join(n.server.Shutdown(ctx), n.tunnelServer.Shutdown(ctx)); err != nil {
		n.log.Warn("some requests were interrupted", "err", err)
	}
	cancel()

	ctx, cancel = context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if n.cluster.IsLeader() && len(n.cluster.Voters()) > 1 {
		if _, err := n.link.StepDown(ctx); err != nil {
			n.log.Warn("leadership not transferred", "err", err)
		}
	}
	_ = n.host.Fault.At("node.leave.before")
	if err := n.cluster.Leave(ctx); err != nil {
		n.log.Warn("could not announce departure to the cluster", "err", err)
	}
}

// A node with --time-limit stops in these steps. With a short limit, each gets a share of it instead.
//
//	drainAt      it takes no more tasks, and tells the running ones
//	tasksEndAt   it stops and requeues them, and leaves the cluster
//	closeAt      it closes its files, even if the cluster has not answered
//	exitAt       Run returns, even if a disk hangs
const (
	leaveReserve = 15 * time.Second
	closeReserve = 3 * time.Second
	exitReserve  = 500 * time.Millisecond
)

// beforeLimit returns the time that is d before --time-limit, or zero without a limit.
func (n *Node) beforeLimit(d time.Duration) time.Time {
	if n.cfg.TimeLimit == 0 {
		return time.Time{}
	}
	return n.started.Add(n.cfg.TimeLimit - d)
}

func (n *Node) drainAt() time.Time {
	limit := n.cfg.TimeLimit
	return n.beforeLimit(min(leaveReserve, limit/3) + min(n.cfg.DrainTimeout, limit/4))
}

// tasksEndAt returns when --time-limit stops the tasks that still run, or zero without a limit.
func (n *Node) tasksEndAt() time.Time { return n.beforeLimit(min(leaveReserve, n.cfg.TimeLimit/3)) }

func (n *Node) closeAt() time.Time { return n.beforeLimit(min(closeReserve, n.cfg.TimeLimit/6)) }

func (n *Node) exitAt() time.Time { return n.beforeLimit(exitReserve) }

// timerAt returns a channel that receives at t. For a zero time, it never does.
func timerAt(t time.Time) <-chan time.Time {
	if t.IsZero() {
		return nil
	}
	return time.After(time.Until(t))
}

// drainTimeout returns how long running tasks may still take if the node begins to stop now.
func (n *Node) drainTimeout() time.Duration {
	if end := n.tasksEndAt(); !end.IsZero() {
		return max(0, min(n.cfg.DrainTimeout, time.Until(end).Round(time.Millisecond)))
	}
	return n.cfg.DrainTimeout
}

// awaitExit returns when the node should begin to stop: because of --idle-exit or --time-limit, or
// because ctx has ended.
func (n *Node) awaitExit(ctx context.Context) {
	limit := timerAt(n.drainAt())
	for {
		var check <-chan time.Time
		if n.cfg.IdleExit > 0 {
			// Tasks may be waiting for this node to install the packages of their pack.
			idle := min(n.exec.IdleFor(), n.packs.IdleFor())
			if idle >= n.cfg.IdleExit {
				n.logExit("this node has no tasks", "idle_exit", n.cfg.IdleExit)
				return
			}
			check = time.After(n.cfg.IdleExit - idle)
		}
		select {
		case <-check:
		case <-limit:
			n.logExit("the time limit is near", "time_limit", n.cfg.TimeLimit)
			return
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) logExit(why, option string, value time.Duration) {
	if n.registration.nodeBoot.Load() == nil {
		n.log.Error("this node has never joined its cluster; check --join, the secret and the firewall", "join", n.cfg.Join)
	}
	n.log.Info(why, option, value)
}

// signalSpread is how much later than the process of a task the node may get the same SIGTERM.
const signalSpread = 500 * time.Millisecond

// terminatedWithNode reports whether a call failed because its process got SIGTERM together with the node,
// and may run again. Batch systems end a job that way, which is no fault of the task. nodeStops is closed when
// the node begins to stop.
func terminatedWithNode(ctx context.Context, err error, nodeStops <-chan struct{}) bool {
	failure, ok := errors.AsType[*taskpacks.Error](err)
	if !ok || ctx.Err() != nil {
		return false
	}
	killed := failure.Reason == taskpacks.ReasonCrash && strings.Contains(failure.Message, "signal 15 ")
	childKilled := failure.Type == "ExitStatus" && strings.Contains(failure.Message, "exited with status 143")
	call, _ := taskpacks.CallFrom(ctx)
	if !call.Repeatable || !killed && !childKilled {
		return false
	}
	select {
	case <-nodeStops:
	case <-time.After(signalSpread):
		return false
	}
	select {
	case <-call.Stopping: // the executor accepts taskpacks.ErrMove from now on
		return true
	case <-ctx.Done():
		return false
	}
}

package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// errLeadershipLost is the cancellation cause of the context of leader-only work.
var errLeadershipLost = errors.New("leadership lost")

// watchRaft follows raft's leadership and state until ctx ends.
func (c *Cluster) watchRaft(ctx context.Context) {
	observations := make(chan raft.Observation, 64)
	observer := raft.NewObserver(observations, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			return true
		}
		return false
	})
	c.raft.RegisterObserver(observer)
	defer c.raft.DeregisterObserver(observer)
	ticker := time.NewTicker(time.Second) // raft may drop observations
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			c.endEpoch()
			c.leadership.changed.Broadcast()
			c.membersChanged.Broadcast()
			return
		case elected := <-c.raft.LeaderCh():
			c.endEpoch() // after two elections in a row, the leadership was lost and regained
			if elected {
				c.startEpoch(ctx)
			}
			c.leadership.changed.Broadcast()
		case <-observations:
			c.leadership.changed.Broadcast()
		case <-ticker.C:
			c.whileLight(ctx)
		}
		if c.raft.State() == raft.Shutdown && ctx.Err() == nil {
			c.endEpoch()
			c.stopRemoved()
			return
		}
	}
}

// endEpoch ends the current epoch, if there is one.
func (c *Cluster) endEpoch() {
	if e := c.leadership.current; e != nil {
		c.leadership.current = nil
		c.leadership.ready.CompareAndSwap(e, nil)
		e.end()
		c.leadership.ready.CompareAndSwap(e, nil) // awaitReady may have run in between
		c.log.Info("leadership lost", "term", e.term)
	}
}

// startEpoch begins an epoch. The node is ready to lead once it has applied everything that earlier
// leaders committed.
func (c *Cluster) startEpoch(ctx context.Context) {
	e := &epoch{term: c.raft.CurrentTerm(), over: make(chan struct{})}
	c.leadership.current = e
	c.wg.Go(func() { c.awaitReady(ctx, e) })
}

func (c *Cluster) awaitReady(ctx context.Context, e *epoch) {
	for {
		err := awaitFuture(ctx, c.raft.Barrier(0))
		if err == nil && c.stillLeads(e) {
			break
		}
		select {
		case <-e.over:
			return
		case <-ctx.Done():
			return
		// Retry, or stop when the epoch ends; raft reports that within its lease.
		case <-time.After(10 * time.Millisecond):
		}
	}
	c.leadership.ready.Store(e)
	select {
	case <-e.over:
		c.leadership.ready.CompareAndSwap(e, nil)
		return
	default:
	}
	c.leadership.won.Add(1)
	c.log.Info("this node is the leader", "term", e.term)
	c.leadership.changed.Broadcast()
	loops.Notify(c.wakeReconcile)
}

// leadsAlone reports whether this node is the only voter. It does not believe its own log if another node
// is known to have a longer one: its disk may have gone back to the time when it was alone.
func (c *Cluster) leadsAlone() bool {
	last := c.raft.LastIndex()
	return slices.Equal(c.Voters(), []string{c.cfg.ID}) &&
		!slices.ContainsFunc(c.peers.All(), func(n membership.Peer) bool { return n.Committed > last })
}

// campaign starts an ordinary election now, unless this node has heard from a leader. Raft has no method for
// that, but its heartbeat timer fires whenever the timeout gets shorter.
func (c *Cluster) campaign() {
	for _, extra := range []time.Duration{1, 0} {
		_ = c.reloadRaft(func(conf *raft.ReloadableConfig) { // after an error, the timer fires as usual
			heartbeat, election := c.raftTimeouts()
			conf.HeartbeatTimeout, conf.ElectionTimeout = heartbeat+extra, election+extra
		})
	}
}

// Lead runs fn each time this node becomes the leader and is ready, until ctx ends. The context of
// fn ends when the node loses the leadership, even if it regains it at once. Lead waits for fn to
// return before it runs fn again. If fn returns an error while the node is the leader, Lead returns
// it.
func (c *Cluster) Lead(ctx context.Context, fn func(ctx context.Context, term uint64) error) error {
	for {
		changed := c.leadership.changed.Wait()
		e := c.leadership.ready.Load()
		if e == nil {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-c.life.Done():
				return wire.ErrClosed
			}
		}
		if err := c.leadOnce(ctx, e, fn); err != nil {
			return err
		}
		select {
		case <-e.over: // fn may return before its epoch ends, but runs only once per epoch
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (c *Cluster) leadOnce(ctx context.Context, e *epoch, fn func(context.Context, uint64) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan struct{})
	defer close(done)
	go func() { // ends with fn
		select {
		case <-e.over:
			cancel(errLeadershipLost)
		case <-done:
		}
	}()
	err := fn(ctx, e.term)
	if ctx.Err() != nil {
		return nil // the leadership or the caller's ctx ended; Lead checks which
	}
	return err
}

// awaitFuture waits for a raft future or the end of ctx. Futures do not support contexts, so the
// goroutine stays until raft answers.
func awaitFuture(ctx context.Context, f raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

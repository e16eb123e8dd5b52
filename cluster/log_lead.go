package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// errLeadershipLost is the cancellation cause of the context of leader-only work.
var errLeadershipLost = errors.New("leadership lost")

// watchRaft follows raft's leadership and state until ctx ends.
func (l *raftLog) watchRaft(ctx context.Context) {
	observations := make(chan raft.Observation, 64)
	observer := raft.NewObserver(observations, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			return true
		}
		return false
	})
	l.Raft.RegisterObserver(observer)
	defer l.Raft.DeregisterObserver(observer)
	ticker := time.NewTicker(time.Second) // raft may drop observations
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			l.endEpoch()
			l.leadership.changed.Broadcast()
			l.Peers.Broadcast()
			return
		case elected := <-l.Raft.LeaderCh():
			l.endEpoch() // after two elections in a row, the leadership was lost and regained
			if elected {
				l.startEpoch(ctx)
			}
			l.leadership.changed.Broadcast()
		case <-observations:
			l.leadership.changed.Broadcast()
		case <-ticker.C:
			l.Self.WhileLight(ctx)
		}
		if l.Raft.State() == raft.Shutdown && ctx.Err() == nil {
			l.endEpoch()
			l.Self.StopRemoved()
			return
		}
	}
}

// endEpoch ends the current epoch, if there is one.
func (l *raftLog) endEpoch() {
	if e := l.leadership.current; e != nil {
		l.leadership.current = nil
		l.leadership.ready.CompareAndSwap(e, nil)
		e.end()
		l.leadership.ready.CompareAndSwap(e, nil) // awaitReady may have run in between
		l.Logger.Info("leadership lost", "term", e.term)
	}
}

// startEpoch begins an epoch. The node is ready to lead once it has applied everything that earlier
// leaders committed.
func (l *raftLog) startEpoch(ctx context.Context) {
	e := &epoch{term: l.Raft.CurrentTerm()}
	e.over, e.end = context.WithCancel(context.Background())
	l.leadership.current = e
	l.Life.Go(func() { l.awaitReady(ctx, e) })
}

func (l *raftLog) awaitReady(ctx context.Context, e *epoch) {
	for {
		err := awaitFuture(ctx, l.Raft.Barrier(0))
		if err == nil && l.stillLeads(e) {
			break
		}
		select {
		case <-e.over.Done():
			return
		case <-ctx.Done():
			return
		// Retry, or stop when the epoch ends; raft reports that within its lease.
		case <-time.After(10 * time.Millisecond):
		}
	}
	l.leadership.ready.Store(e)
	if e.over.Err() != nil {
		l.leadership.ready.CompareAndSwap(e, nil)
		return
	}
	l.leadership.won.Add(1)
	l.Logger.Info("this node is the leader", "term", e.term)
	l.leadership.changed.Broadcast()
}

// LeadsAlone reports whether this node is the only voter. It does not believe its own log if another node
// is known to have a longer one: its disk may have gone back to the time when it was alone.
func (l *raftLog) LeadsAlone() bool {
	last := l.Raft.LastIndex()
	return slices.Equal(l.Servers().Voters(), []string{l.Cfg.ID}) &&
		!slices.ContainsFunc(l.Peers.All(), func(n membership.Peer) bool { return n.Committed > last })
}

// Campaign starts an ordinary election now, unless this node has heard from a leader. Raft has no method for
// that, but its heartbeat timer fires whenever the timeout gets shorter.
func (l *raftLog) Campaign() {
	_ = l.setTimeouts(1) // after an error, the timer fires as usual
	_ = l.setTimeouts(0)
}

// Lead runs fn once for each epoch, until ctx ends or fn fails while the node leads.
func (l *raftLog) Lead(ctx context.Context, fn func(ctx context.Context, term uint64) error) error {
	for {
		changed := l.leadership.changed.Wait()
		e := l.leadership.ready.Load()
		if e == nil {
			select {
			case <-changed:
				continue
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-l.Life.Done():
				return wire.ErrClosed
			}
		}
		if err := l.leadOnce(ctx, e, fn); err != nil {
			return err
		}
		select {
		case <-e.over.Done(): // fn may return before its epoch ends, but runs only once per epoch
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (l *raftLog) leadOnce(ctx context.Context, e *epoch, fn func(context.Context, uint64) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(e.over, func() { cancel(errLeadershipLost) })()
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

// Change changes raft's configuration, and returns the index of that entry. addr is the address of a node
// that is added. After an error, the change may still take effect. ctx must have a deadline.
func (l *raftLog) Change(ctx context.Context, change raft.ConfigurationChangeCommand, id, addr string) (uint64, error) {
	deadline, _ := ctx.Deadline()
	timeout := max(time.Until(deadline), time.Millisecond)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if e := l.leadership.ready.Load(); e != nil {
		defer context.AfterFunc(e.over, cancel)()
	}
	var f raft.IndexFuture
	switch server := raft.ServerID(id); change {
	case raft.AddNonvoter:
		f = l.Raft.AddNonvoter(server, raft.ServerAddress(addr), 0, timeout)
	case raft.AddVoter:
		f = l.Raft.AddVoter(server, raft.ServerAddress(addr), 0, timeout)
	case raft.DemoteVoter:
		f = l.Raft.DemoteVoter(server, 0, timeout)
	default:
		f = l.Raft.RemoveServer(server, 0, timeout)
	}
	err := awaitFuture(ctx, f)
	if err == nil {
		return f.Index(), nil
	}
	if change == raft.RemoveServer && id == l.Cfg.ID && l.Raft.State() == raft.Shutdown {
		return l.LastIndex(), nil // raft may not answer the request that shuts it down
	}
	return 0, err
}

package raftlog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// errLeadershipLost is the cancellation cause of the context of leader-only work.
var errLeadershipLost = errors.New("leadership lost")

// watchRaft follows raft's leadership and state until ctx ends.
func (l *Log) watchRaft(ctx context.Context) {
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
	tick := time.Tick(time.Second) // raft may drop observations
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
		case <-tick:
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
func (l *Log) endEpoch() {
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
func (l *Log) startEpoch(ctx context.Context) {
	e := &epoch{term: l.Raft.CurrentTerm()}
	e.over, e.end = context.WithCancel(context.Background())
	l.leadership.current = e
	l.Life.Go(func() { l.awaitReady(ctx, e) })
}

func (l *Log) awaitReady(ctx context.Context, e *epoch) {
	for {
		err := awaitFuture(ctx, l.Raft.Barrier(0).Error)
		if err == nil && l.stillLeads(e) {
			break
		}
		// Retry, or stop when the epoch ends; raft reports that within its lease.
		if !loops.Sleep(e.over, 10*time.Millisecond) || ctx.Err() != nil {
			return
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
func (l *Log) LeadsAlone() bool {
	last := l.Raft.LastIndex()
	return slices.Equal(l.Servers().Voters(), []string{l.Cfg.ID}) &&
		!slices.ContainsFunc(l.Peers.All(), func(n membership.Peer) bool { return n.Committed > last })
}

// Campaign starts an ordinary election now, unless this node has heard from a leader. Raft has no method for
// that, but its heartbeat timer fires whenever the timeout gets shorter.
func (l *Log) Campaign() {
	_ = l.setTimeouts(1) // after an error, the timer fires as usual
	_ = l.setTimeouts(0)
}

// Lead runs fn once for each epoch, until ctx ends or fn fails while the node leads.
func (l *Log) Lead(ctx context.Context, fn func(ctx context.Context, term uint64) error) error {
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
		if !loops.Wait(ctx, e.over.Done()) { // fn may return before its epoch ends, but runs only once per epoch
			return context.Cause(ctx)
		}
	}
}

func (l *Log) leadOnce(ctx context.Context, e *epoch, fn func(context.Context, uint64) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(e.over, func() { cancel(errLeadershipLost) })()
	err := fn(ctx, e.term)
	if ctx.Err() != nil {
		return nil // the leadership or the caller's ctx ended; Lead checks which
	}
	return err
}

// awaitFuture waits for the result of a raft future or the end of ctx. Futures do not support
// contexts, so the goroutine stays until raft answers.
func awaitFuture(ctx context.Context, result func() error) error {
	done := make(chan error, 1)
	go func() { done <- result() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Change changes raft's configuration, and returns the index of that entry. addr is the address of a node
// that is added. After an error, the change may still take effect. ctx must have a deadline.
func (l *Log) Change(ctx context.Context, change raft.ConfigurationChangeCommand, id, addr string) (uint64, error) {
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
	err := awaitFuture(ctx, f.Error)
	if err == nil {
		return f.Index(), nil
	}
	if change == raft.RemoveServer && id == l.Cfg.ID && l.Raft.State() == raft.Shutdown {
		return l.LastIndex(), nil // raft may not answer the request that shuts it down
	}
	return 0, err
}

const (
	indexPollInterval = 2 * time.Millisecond // how often to ask a candidate for its last index
	// transferElections limits a transfer, in multiples of the election timeout. Nothing can be
	// proposed during that time.
	transferElections = 4
)

// TransferLeadership makes another voter the leader and returns its id. accept may be nil.
//
// This does not use raft's LeadershipTransfer, which refuses proposals until its helper goroutine
// is done. That goroutine may wait for a follower that does not answer, and then the node stays the
// leader without ever accepting a proposal. Here, l.gate refuses new proposals only until this
// method returns, and those in flight are answered first. All that raft does is to send the message
// that tells the candidate to start an election, as if this node had died.
func (l *Log) TransferLeadership(ctx context.Context, accept func(id string) bool) (leader string, err error) {
	if !l.transferring.TryLock() {
		return "", fmt.Errorf("transfer leadership: another transfer is running: %w", wire.ErrNotLeader)
	}
	defer l.transferring.Unlock()
	e := l.leadership.ready.Load()
	if !l.stillLeads(e) {
		return "", fmt.Errorf("transfer leadership: %w", wire.ErrNotLeader)
	}
	candidates := l.transferCandidates(ctx, accept)
	if len(candidates) == 0 {
		return "", fmt.Errorf("transfer leadership: %w", wire.ErrNoSuccessor)
	}
	limit := max(time.Second, transferElections*l.Cfg.Timing.Election)
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	idle := l.gate.pause()
	defer l.gate.resume()
	select {
	case <-idle:
	case <-limited.Done():
		return "", fmt.Errorf("transfer leadership: proposals are still in flight: %w", context.Cause(limited))
	case <-l.Life.Done():
		return "", wire.ErrClosed
	}
	for _, id := range candidates {
		tryCtx, cancel := context.WithTimeout(limited, limit/2) // leaves time to try the next candidate
		err = l.transferTo(tryCtx, e, id)
		cancel()
		if err == nil {
			return l.awaitNextLeader(ctx)
		}
		l.Logger.Info("leadership transfer failed", "node", id, "err", err)
	}
	return "", fmt.Errorf("transfer leadership: %w", err)
}

// transferCandidates returns the voters that could lead instead of this node, the one with the
// longest log first. They must answer, and their logs must be almost complete.
func (l *Log) transferCandidates(ctx context.Context, accept func(id string) bool) []string {
	last := l.Raft.LastIndex()
	indexes := map[string]uint64{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, id := range l.Servers().Voters() {
		if id == l.Cfg.ID || l.Peers.Get(id).Status() != membership.Alive {
			continue
		}
		if accept != nil && !accept(id) {
			continue
		}
		wg.Go(func() {
			if index, err := l.LastIndexOf(ctx, id); err == nil && index+membership.CaughtUpMargin >= last {
				mu.Lock()
				defer mu.Unlock()
				indexes[id] = index
			}
		})
	}
	wg.Wait()
	ids := slices.Sorted(maps.Keys(indexes))
	slices.SortStableFunc(ids, func(a, b string) int { return int(indexes[b]) - int(indexes[a]) })
	return ids
}

// transferTo waits until the voter has the whole log, tells it to start an election, and waits
// until this node is no longer the leader.
func (l *Log) transferTo(ctx context.Context, e *epoch, id string) error {
	for last := l.Raft.LastIndex(); ; {
		index, err := l.LastIndexOf(ctx, id)
		if err != nil {
			return fmt.Errorf("ask %s for its last index: %w", id, err)
		}
		if index >= last {
			break
		}
		if !loops.Sleep(ctx, indexPollInterval) {
			return fmt.Errorf("%s is at entry %d of %d: %w", id, index, last, context.Cause(ctx))
		}
	}
	sent := make(chan error, 1)
	go func() { // ends with the transport's timeout, or with the transport
		server, _ := stream{l: l}.ServerAddr(raft.ServerID(id))
		request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(l.Cfg.ID),
			Addr: l.transport.EncodePeer(raft.ServerID(l.Cfg.ID), raft.ServerAddress(l.Self.Addr)),
		}}
		sent <- l.transport.TimeoutNow(raft.ServerID(id), server, request, new(raft.TimeoutNowResponse))
	}()
	for {
		select {
		case <-e.over.Done():
			return nil
		case err := <-sent:
			if err != nil {
				return fmt.Errorf("tell %s to start an election: %w", id, err)
			}
			sent = nil // the election is under way
		case <-ctx.Done():
			return fmt.Errorf("%s did not become the leader: %w", id, context.Cause(ctx))
		}
	}
}

// awaitNextLeader returns the leader that replaces this node.
func (l *Log) awaitNextLeader(ctx context.Context) (string, error) {
	for {
		changed := l.leadership.changed.Wait()
		switch id, known := l.Leader(); {
		case known && id != l.Cfg.ID:
			return id, nil
		case l.IsLeader():
			return "", fmt.Errorf("transfer leadership: this node was elected again: %w", wire.ErrNoSuccessor)
		}
		if !loops.Wait(ctx, changed) {
			return "", fmt.Errorf("transfer leadership: this node stepped down, but the next leader is not known yet: %w",
				wire.ErrNoLeader)
		}
	}
}

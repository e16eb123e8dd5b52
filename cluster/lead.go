package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// errLeadershipLost is the cancellation cause of the context of leader-only work.
var errLeadershipLost = errors.New("leadership lost")

// leadership tracks when this node is the leader.
type leadership struct {
	changed loops.Signal          // signals that the known leader, or whether this node is ready to lead, has changed
	ready   atomic.Pointer[epoch] // nil means not the leader, or not ready yet
	current *epoch                // used only by watchRaft; also set before the node is ready
	won     atomic.Int64          // how many times this node became the leader
}

// epoch is one uninterrupted period in which this node is the leader.
type epoch struct {
	term uint64
	over chan struct{} // closed when the epoch ends
	once sync.Once
}

func (e *epoch) end() { e.once.Do(func() { close(e.over) }) }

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

// stillLeads reports whether raft is still in the term of e.
func (c *Cluster) stillLeads(e *epoch) bool {
	return e != nil && c.raft.State() == raft.Leader && c.raft.CurrentTerm() == e.term
}

// IsLeader reports whether this node is the leader and has applied everything that earlier leaders
// committed.
func (c *Cluster) IsLeader() bool { return c.stillLeads(c.leadership.ready.Load()) }

// Leader returns the id of the leader, if this node knows it. A new leader may not be ready yet.
func (c *Cluster) Leader() (id string, known bool) {
	if r := c.role.roster.Load(); r != nil {
		return r.Leader, r.Leader != ""
	}
	_, leader := c.raft.LeaderWithID()
	return string(leader), leader != ""
}

// LeaderChanged returns a channel that is closed when the known leader, or whether this node is
// ready to lead, changes. Get the channel before you read the state, and get a new one after each
// change.
func (c *Cluster) LeaderChanged() <-chan struct{} { return c.leadership.changed.Wait() }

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

const (
	indexPollInterval = 2 * time.Millisecond // how often to ask a candidate for its last index
	// transferElections limits a transfer, in multiples of the election timeout. Nothing can be
	// proposed during that time.
	transferElections = 4
)

// TransferLeadership makes another voter the leader and returns its id. It considers the voters for
// which accept returns true, or all if accept is nil, and tries the one with the longest log first.
// It returns ErrNoSuccessor if none of them has most of the log. This node stays a voter, and stays
// the leader if the transfer fails.
//
// This does not use raft's LeadershipTransfer, which refuses proposals until its helper goroutine
// is done. That goroutine may wait for a follower that does not answer, and then the node stays the
// leader without ever accepting a proposal. Here, c.gate refuses new proposals only until this
// method returns, and those in flight are answered first. All that raft does is to send the message
// that tells the candidate to start an election, as if this node had died.
func (c *Cluster) TransferLeadership(ctx context.Context, accept func(id string) bool) (leader string, err error) {
	if !c.transferring.TryLock() {
		return "", fmt.Errorf("transfer leadership: another transfer is running: %w", wire.ErrNotLeader)
	}
	defer c.transferring.Unlock()
	e := c.leadership.ready.Load()
	if !c.stillLeads(e) {
		return "", fmt.Errorf("transfer leadership: %w", wire.ErrNotLeader)
	}
	candidates := c.transferCandidates(ctx, accept)
	if len(candidates) == 0 {
		return "", fmt.Errorf("transfer leadership: %w", wire.ErrNoSuccessor)
	}
	limit := max(time.Second, transferElections*c.cfg.Timing.Election)
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	idle := c.gate.pause()
	defer c.gate.resume()
	select {
	case <-idle:
	case <-limited.Done():
		return "", fmt.Errorf("transfer leadership: proposals are still in flight: %w", context.Cause(limited))
	case <-c.life.Done():
		return "", wire.ErrClosed
	}
	for _, id := range candidates {
		tryCtx, cancel := context.WithTimeout(limited, limit/2) // leaves time to try the next candidate
		err = c.transferTo(tryCtx, e, id)
		cancel()
		if err == nil {
			return c.awaitNextLeader(ctx)
		}
		c.log.Info("leadership transfer failed", "node", id, "err", err)
	}
	return "", fmt.Errorf("transfer leadership: %w", err)
}

// transferCandidates returns the voters that could lead instead of this node, the one with the
// longest log first. They must answer, and their logs must be almost complete.
func (c *Cluster) transferCandidates(ctx context.Context, accept func(id string) bool) []string {
	s := c.clusterView()
	last := c.raft.LastIndex()
	indexes := map[string]uint64{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, server := range s.servers {
		id := string(server.ID)
		if server.Suffrage != raft.Voter || id == c.cfg.ID || s.peers[id].Status() != membership.Alive {
			continue
		}
		if accept != nil && !accept(id) {
			continue
		}
		wg.Go(func() {
			if index, err := c.lastIndexOf(ctx, id); err == nil && index+caughtUpMargin >= last {
				mu.Lock()
				defer mu.Unlock()
				indexes[id] = index
			}
		})
	}
	wg.Wait()
	var ids []string
	for _, n := range s.sorted() {
		if _, ok := indexes[n.ID]; ok {
			ids = append(ids, n.ID)
		}
	}
	slices.SortStableFunc(ids, func(a, b string) int { return int(indexes[b]) - int(indexes[a]) })
	return ids
}

// transferTo waits until the voter has the whole log, tells it to start an election, and waits
// until this node is no longer the leader.
func (c *Cluster) transferTo(ctx context.Context, e *epoch, id string) error {
	for last := c.raft.LastIndex(); ; {
		index, err := c.lastIndexOf(ctx, id)
		if err != nil {
			return fmt.Errorf("ask %s for its last index: %w", id, err)
		}
		if index >= last {
			break
		}
		select {
		case <-time.After(indexPollInterval):
		case <-ctx.Done():
			return fmt.Errorf("%s is at entry %d of %d: %w", id, index, last, context.Cause(ctx))
		}
	}
	sent := make(chan error, 1)
	go func() { // ends with the transport's timeout, or with the transport
		server, _ := resolver{c}.ServerAddr(raft.ServerID(id))
		request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
			ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(c.cfg.ID),
			Addr: c.transport.EncodePeer(raft.ServerID(c.cfg.ID), raft.ServerAddress(c.addr)),
		}}
		sent <- c.transport.TimeoutNow(raft.ServerID(id), server, request, new(raft.TimeoutNowResponse))
	}()
	for {
		select {
		case <-e.over:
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
func (c *Cluster) awaitNextLeader(ctx context.Context) (string, error) {
	for {
		changed := c.leadership.changed.Wait()
		switch id, known := c.Leader(); {
		case known && id != c.cfg.ID:
			return id, nil
		case c.IsLeader():
			return "", fmt.Errorf("transfer leadership: this node was elected again: %w", wire.ErrNoSuccessor)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", fmt.Errorf("transfer leadership: this node stepped down, but the next leader is not known yet: %w",
				wire.ErrNoLeader)
		}
	}
}

// lastIndexOf returns the last index in another node's log.
func (c *Cluster) lastIndexOf(ctx context.Context, id string) (uint64, error) {
	answer, err := c.callShort(ctx, id, wire.MethodLastIndex, nil)
	if err != nil {
		return 0, err
	}
	if len(answer) != 8 {
		return 0, fmt.Errorf("answer of %d bytes", len(answer))
	}
	return binary.BigEndian.Uint64(answer), nil
}

// handleLastIndex returns the last index in this node's log.
func (c *Cluster) handleLastIndex(context.Context, string, []byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, c.raft.LastIndex()), nil
}

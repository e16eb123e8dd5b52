package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/wire"
)

// enqueueTimeout is how long raft may take to accept a proposal, unless ctx ends earlier.
const enqueueTimeout = 5 * time.Second

// Propose appends an entry to the log. It returns the entry's index and what FSM.Apply returned for
// it on this node. Call it on the leader.
//
// ErrUnknown is ambiguous: ctx ended, the leadership was lost or the node is closing, and the entry
// may be applied now, later or never. Every other error, such as ErrNotLeader, is definite: the
// entry will never be applied.
//
// The caller must not change entry afterwards. Entries above 512 KiB delay raft's heartbeats.
func (c *Cluster) Propose(ctx context.Context, entry []byte) (response any, index uint64, err error) {
	if err := c.gate.enter(); err != nil {
		return nil, 0, err
	}
	if !c.IsLeader() {
		c.gate.leave()
		return nil, 0, wire.ErrNotLeader
	}
	if err := ctx.Err(); err != nil {
		c.gate.leave()
		return nil, 0, fmt.Errorf("propose: %w", context.Cause(ctx))
	}
	timeout := enqueueTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, max(time.Until(deadline), time.Millisecond))
	}
	start := time.Now()
	var future raft.ApplyFuture
	done := make(chan error, 1)
	go func() { // raft's futures do not support contexts, so this goroutine waits until raft answers
		defer c.gate.leave()
		future = c.raft.Apply(entry, timeout)
		done <- future.Error()
	}()
	select {
	case err = <-done:
	case <-ctx.Done():
		return nil, 0, wire.Unknown("propose", context.Cause(ctx))
	}
	if err = classify(err); err != nil {
		return nil, 0, err
	}
	c.metrics.proposed(time.Since(start))
	return future.Response(), future.Index(), nil
}

// classify marks raft's errors as definite or ambiguous. Tests with forced losses of leadership
// showed that after "leadership lost", half of the entries had been committed. After the first
// three errors below, none had.
func classify(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress),
		errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("propose: %w: %w", wire.ErrNotLeader, err)
	}
	return wire.Unknown("propose", err)
}

const readTimeout = 5 * time.Second // for one round, independent of its callers' contexts

// ReadIndex returns an index for a linearizable read: a state that has applied it (see
// Config.Applied) contains every entry committed before the call. It works on any node. The leader
// confirms that it is still the leader before it answers.
func (c *Cluster) ReadIndex(ctx context.Context) (uint64, error) {
	r := c.joinRound()
	if r == nil {
		return 0, wire.ErrClosed
	}
	select {
	case <-r.done:
		return r.index, r.err
	case <-ctx.Done():
		return 0, fmt.Errorf("read index: %w", context.Cause(ctx))
	}
}

func (c *Cluster) askReadIndex(ctx context.Context) (uint64, error) {
	if c.IsLeader() {
		return c.verifiedIndex(ctx)
	}
	id, known := c.Leader()
	if !known {
		return 0, wire.ErrNoLeader
	}
	if id == c.cfg.ID {
		return 0, fmt.Errorf("read index: %w: not ready yet", wire.ErrNotLeader)
	}
	answer, err := c.Call(ctx, id, wire.MethodRead, nil)
	if err != nil {
		return 0, fmt.Errorf("read index: %w", err)
	}
	if len(answer) != 8 {
		return 0, fmt.Errorf("read index: answer of %d bytes", len(answer))
	}
	return binary.BigEndian.Uint64(answer), nil
}

// handleRead answers a follower. It uses this node's own rounds, so that requests of several
// followers share one, too.
func (c *Cluster) handleRead(ctx context.Context, _ string, _ []byte) ([]byte, error) {
	if !c.IsLeader() {
		return nil, wire.ErrNotLeader // do not forward the request a second time
	}
	index, err := c.ReadIndex(ctx)
	if err != nil {
		return nil, err
	}
	return binary.BigEndian.AppendUint64(nil, index), nil
}

// verifiedIndex confirms that this node is the leader and that its state contains everything
// committed before the call. To do so, it sends an empty entry through the log. Then it returns the
// index that the state machine has applied.
//
// Raft's commit index would be wrong: it also counts entries that state machines never see, so a
// reader could wait for it forever. Raft's VerifyLeader is cheaper but not sufficient: it also
// counts the heartbeats of non-voters, and a test produced a stale read that way.
func (c *Cluster) verifiedIndex(ctx context.Context) (uint64, error) {
	e := c.leadership.ready.Load()
	if !c.stillLeads(e) {
		return 0, fmt.Errorf("read index: %w", wire.ErrNotLeader)
	}
	// During a transfer, the next leader must have the whole log, including this entry.
	if err := c.gate.enter(); err != nil {
		return 0, fmt.Errorf("read index: %w", err)
	}
	done := make(chan error, 1)
	go func() { // raft's futures do not support contexts, so this goroutine waits until raft answers
		defer c.gate.leave()
		done <- c.raft.Barrier(enqueueTimeout).Error()
	}()
	select {
	case err := <-done:
		if err != nil {
			return 0, readError(err)
		}
	case <-ctx.Done():
		return 0, readError(context.Cause(ctx))
	}
	index := c.cfg.Applied()
	if !c.stillLeads(e) {
		return 0, fmt.Errorf("read index: %w", wire.ErrNotLeader)
	}
	return index, nil
}

// readError marks raft's errors as ErrNotLeader. A failed read is never ambiguous.
func readError(err error) error {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return fmt.Errorf("read index: %w", err)
	}
	return fmt.Errorf("read index: %w: %w", wire.ErrNotLeader, err)
}

// CallLeader calls a method on the current leader. It returns ErrNoLeader at once if no leader is
// known. The called node may have just lost the leadership, so its handler must check.
func (c *Cluster) CallLeader(ctx context.Context, name string, body []byte) ([]byte, error) {
	id, known := c.Leader()
	if !known {
		return nil, wire.ErrNoLeader
	}
	return c.Call(ctx, id, name, body)
}

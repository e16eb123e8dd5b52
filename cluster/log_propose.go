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

// Propose appends an entry to the log. Only wire.ErrUnknown is ambiguous.
func (l *raftLog) Propose(ctx context.Context, entry []byte) (response any, index uint64, err error) {
	if err := l.gate.enter(); err != nil {
		return nil, 0, err
	}
	if !l.IsLeader() {
		l.gate.leave()
		return nil, 0, wire.ErrNotLeader
	}
	if err := ctx.Err(); err != nil {
		l.gate.leave()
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
		defer l.gate.leave()
		future = l.Raft.Apply(entry, timeout)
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
	l.proposeSeconds.Observe(time.Since(start).Seconds())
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

// ReadIndex returns an index for a linearizable read. It works on any node.
func (l *raftLog) ReadIndex(ctx context.Context) (uint64, error) {
	r := l.reads.join()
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

func (l *raftLog) askReadIndex(ctx context.Context) (uint64, error) {
	if l.IsLeader() {
		return l.verifiedIndex(ctx)
	}
	id, known := l.Leader()
	if !known {
		return 0, wire.ErrNoLeader
	}
	if id == l.Cfg.ID {
		return 0, fmt.Errorf("read index: %w: not ready yet", wire.ErrNotLeader)
	}
	index, err := wire.Index(l.net.Call(ctx, id, wire.MethodRead, nil))
	if err != nil {
		return 0, fmt.Errorf("read index: %w", err)
	}
	return index, nil
}

// HandleRead answers a follower. It uses this node's own rounds, so that requests of several
// followers share one, too.
func (l *raftLog) HandleRead(ctx context.Context, _ string, _ []byte) ([]byte, error) {
	if !l.IsLeader() {
		return nil, wire.ErrNotLeader // do not forward the request a second time
	}
	index, err := l.ReadIndex(ctx)
	if err != nil {
		return nil, err
	}
	return binary.BigEndian.AppendUint64(nil, index), nil
}

// verifiedIndex confirms that this node is the leader and that its state contains everything
// Committed before the call. To do so, it sends an empty entry through the log. Then it returns the
// index that the state machine has applied.
//
// Raft's commit index would be wrong: it also counts entries that state machines never see, so a
// reader could wait for it forever. Raft's VerifyLeader is cheaper but not sufficient: it also
// counts the heartbeats of non-voters, and a test produced a stale read that way.
func (l *raftLog) verifiedIndex(ctx context.Context) (uint64, error) {
	e := l.leadership.ready.Load()
	if !l.stillLeads(e) {
		return 0, fmt.Errorf("read index: %w", wire.ErrNotLeader)
	}
	// During a transfer, the next leader must have the whole log, including this entry.
	if err := l.gate.enter(); err != nil {
		return 0, fmt.Errorf("read index: %w", err)
	}
	done := make(chan error, 1)
	go func() { // raft's futures do not support contexts, so this goroutine waits until raft answers
		defer l.gate.leave()
		done <- l.Raft.Barrier(enqueueTimeout).Error()
	}()
	select {
	case err := <-done:
		if err != nil {
			return 0, readError(err)
		}
	case <-ctx.Done():
		return 0, readError(context.Cause(ctx))
	}
	index := l.Cfg.Applied()
	if !l.stillLeads(e) {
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

// CallLeader calls a method on the leader that this node knows.
func (l *raftLog) CallLeader(ctx context.Context, name string, body []byte) ([]byte, error) {
	id, known := l.Leader()
	if !known {
		return nil, wire.ErrNoLeader
	}
	return l.net.Call(ctx, id, name, body)
}

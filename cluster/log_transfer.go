package cluster

import (
	"context"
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
func (l *raftLog) TransferLeadership(ctx context.Context, accept func(id string) bool) (leader string, err error) {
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
func (l *raftLog) transferCandidates(ctx context.Context, accept func(id string) bool) []string {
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
func (l *raftLog) transferTo(ctx context.Context, e *epoch, id string) error {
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
func (l *raftLog) awaitNextLeader(ctx context.Context) (string, error) {
	for {
		changed := l.leadership.changed.Wait()
		switch id, known := l.Leader(); {
		case known && id != l.Cfg.ID:
			return id, nil
		case l.IsLeader():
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

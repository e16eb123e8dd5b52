package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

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

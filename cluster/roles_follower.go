package cluster

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
)

// votePause is how long a node waits at most before it asks for its vote again.
const votePause = 100 * time.Millisecond

// AwaitsVote reports whether this node is still waiting for its vote. Once that is over, it returns
// false until the node restarts.
func (c *Cluster) AwaitsVote() bool { return !c.noVoteAwaited.Load() }

// awaitVote asks the leader whether this node has to wait for its vote, until the answer is no. The
// node's own log cannot tell, because the node may have lost its vote while it was down. A node asks
// as soon as it starts: right after a leader has died, no other node could answer.
func (c *Cluster) awaitVote(ctx context.Context) {
	for {
		answer, err := c.CallLeader(ctx, wire.MethodVote, nil)
		oldLeader := errors.Is(err, wire.ErrNoMethod) // its release cannot tell
		if oldLeader || c.IsLight() || err == nil && !slices.Equal(answer, []byte{1}) {
			c.noVoteAwaited.Store(true)
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(loops.PollPause(c.opened, votePause)):
		}
	}
}

// handleApplied returns the index that this node has applied, or ErrRemoved if the node is stopping
// because it was removed.
func (c *Cluster) handleApplied(context.Context, string, []byte) ([]byte, error) {
	if c.removed.Load() {
		return nil, wire.ErrRemoved
	}
	if c.cfg.Temporary {
		return nil, errTooEarly // only a leader of an older release asks, in order to add this node
	}
	return binary.BigEndian.AppendUint64(nil, max(c.cfg.Applied(), c.raft.AppliedIndex())), nil
}

// handleStop stops this node: it was removed, or was not added because its name is taken.
func (c *Cluster) handleStop(_ context.Context, from string, body []byte) ([]byte, error) {
	if leader, known := c.Leader(); known && leader != from {
		return nil, fmt.Errorf("node %s is not the leader here: %w", from, wire.ErrNotLeader)
	}
	if string(body) == wire.ErrNameTaken.Code() {
		c.fatal(fmt.Errorf("name %q is %w; choose another --name", c.cfg.Name, wire.ErrNameTaken))
		return nil, nil
	}
	// The previous release sends no boot number.
	if boot, err := strconv.ParseUint(string(body), 10, 64); err == nil && boot != c.cfg.Boot {
		return nil, nil // an earlier boot was removed; this one joins again
	}
	c.stopRemoved()
	return nil, nil
}

// A light node is a member that does not hold the log. Raft does not know it, so it gets from a roster what
// raft tells the others: who leads and who votes. This file has the side of the node that asks for the roster,
// then the leader's side, and then the tunnels for a light node's requests.

const (
	// The pause between two attempts to find the leader grows from the first to the second.
	minSearchPause, maxSearchPause = 20 * time.Millisecond, 250 * time.Millisecond
	// promotionPoll is how often a light node that receives the log checks whether it has caught up.
	promotionPoll = 250 * time.Millisecond
	// dormantTimeout replaces raft's timeouts on a light node, where each of them would only wake the process.
	dormantTimeout = time.Hour
)

// role is what this node knows about being a light node.
type role struct {
	roster  atomic.Pointer[roster] // the latest; nil unless this is a light node
	doubt   chan struct{}          // capacity 1: the leader or the role may have changed
	changed loops.Signal           // this node became a light node, or stopped being one
	reload  sync.Mutex             // held while raft's settings are changed
}

// followRole asks the leader for this node's role whenever raft does not show that it holds the log.
func (c *Cluster) followRole(ctx context.Context) {
	if c.cfg.Levels.Attach > 0 && c.cfg.Invitation == nil { // a node must not get work before it can deliver it
		select {
		case <-c.reach.checked:
		case <-ctx.Done():
		}
	}
	var last *roster // the answer to the last request; nil if it failed
	for pause := minSearchPause; ctx.Err() == nil; {
		if c.awaitDoubt(ctx); ctx.Err() != nil {
			return
		}
		r, err := c.askRoster(ctx, last)
		if err == nil {
			err = c.takeRoster(r, last)
		}
		switch {
		case errors.Is(err, errTooEarly):
			c.fatal(errTooEarly)
			return
		case err != nil:
			last = nil
			loops.Notify(c.reach.doubt)
			loops.Sleep(ctx, pause)
			pause = min(2*pause, maxSearchPause)
		case r.lists(c.cfg.ID):
			last, pause = r, minSearchPause
			loops.Sleep(ctx, promotionPoll)
		default:
			last, pause = r, minSearchPause
		}
	}
}

// awaitDoubt waits for as long as this node gets the log from a leader.
func (c *Cluster) awaitDoubt(ctx context.Context) {
	for {
		changed := c.LeaderChanged()
		if _, known := c.Leader(); !known || c.IsLight() || !c.inOwnLog() {
			return
		}
		select {
		case <-changed:
		case <-c.role.doubt:
			return
		case <-ctx.Done():
			return
		}
	}
}

// askRoster returns the leader's roster. If last says that this node is light, the leader answers when the
// roster changes.
func (c *Cluster) askRoster(ctx context.Context, last *roster) (*roster, error) {
	if c.clusterID() == uuid.Nil {
		return nil, wire.ErrNoLeader
	}
	if last == nil || last.lists(c.cfg.ID) {
		r, err := c.findRoster(ctx)
		if err != nil {
			c.forgetLeader()
		}
		return r, err
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		select {
		case <-c.role.doubt: // the connection to a silent leader breaks only after seconds
			cancel()
		case <-ctx.Done():
		}
	})
	return c.callRoster(ctx, last.Leader, last.version())
}

// findRoster asks the last leader and two other nodes at once, because any of them may be silent. Nodes that
// do not lead name the leader.
func (c *Cluster) findRoster(ctx context.Context) (*roster, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	type answer struct {
		from   string
		roster *roster
		err    error
	}
	answers, asking := make(chan answer), map[string]bool{}
	ask := func(ids ...string) {
		for _, id := range ids {
			if id == "" || asking[id] {
				continue
			}
			asking[id] = true
			c.wg.Go(func() {
				r, err := c.callRoster(ctx, id, "")
				select {
				case answers <- answer{id, r, err}:
				case <-ctx.Done():
				}
			})
		}
	}
	leader, _ := c.Leader()
	ask(append(c.informants(), leader)...)
	again := time.NewTicker(maxSearchPause)
	defer again.Stop()
	for hints := 0; len(asking) > 0; {
		select {
		case a := <-answers:
			delete(asking, a.from)
			switch {
			case errors.Is(a.err, errTooEarly), errors.Is(a.err, wire.ErrNoMethod) && c.cfg.Temporary:
				return nil, errTooEarly
			case a.err != nil:
			case a.roster.Leader == a.from:
				return a.roster, nil
			case hints < joinBatch: // two nodes may name each other for a moment
				hints++
				ask(a.roster.Leader)
			}
		case <-again.C:
			hints = 0
			ask(c.informants()...)
		case <-ctx.Done():
			return nil, wire.ErrNoLeader
		}
	}
	return nil, wire.ErrNoLeader
}

func (c *Cluster) callRoster(ctx context.Context, id, known string) (*roster, error) {
	request, err := json.Marshal(rosterRequest{
		Boot: c.cfg.Boot, Gossip: c.gossip.addr, Known: known, HasLog: c.raft.LastIndex() > 0,
		Unreachable: c.Unreachable() != "",
	})
	if err != nil {
		return nil, err
	}
	answer, err := c.call(ctx, id, wire.MethodRoster, request)
	if err != nil {
		return nil, err
	}
	r := new(roster)
	return r, json.Unmarshal(answer, r)
}

// DoubtLeader makes a light node check who leads. Call it when the leader does not answer in time. On other
// nodes it does nothing, because raft notices that by itself.
func (c *Cluster) DoubtLeader() {
	if c.IsLight() {
		loops.Notify(c.role.doubt)
	}
}

// handleRelieved makes this node ask for its role, because the leader no longer sends it the log.
func (c *Cluster) handleRelieved(context.Context, string, []byte) ([]byte, error) {
	loops.Notify(c.role.doubt)
	return nil, nil
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/wire"
)

// A node behind a firewall or NAT can call the others, so it looks healthy, but they cannot fetch its files or
// logs. So each node asks others to call it back. If they cannot, a temporary node attaches. Any other node says
// so by gossip, and gets no work.

const (
	// reachTimeout is how long a call back may take. It allows for one lost packet.
	reachTimeout = 1500 * time.Millisecond
	// A node checks again after reachEvery, or after reachRetry if it is in doubt.
	reachEvery, reachRetry = time.Minute, 2 * time.Second
)

// reach is what this node knows about whether others can connect to it.
type reach struct {
	problem atomic.Pointer[string] // nil means that they can, or that it is not known
	checked chan struct{}          // closed after the first check
	doubt   chan struct{}          // capacity 1: the network may have changed
}

// watchReach checks that this node can be reached, until ctx ends or the node must attach. It returns true then.
func (c *Cluster) watchReach(ctx context.Context) (attach bool) {
	first := true
	defer func() {
		if first {
			close(c.reach.checked)
		}
	}()
	for ctx.Err() == nil {
		members := c.MembersChanged()
		problem, known := c.checkReach(ctx)
		if ctx.Err() != nil {
			break
		}
		if problem != "" && c.cfg.Temporary && c.mayAttach() && !c.gossip.leaving.Load() {
			c.log.Info("other nodes cannot connect to this one, so it uses only an outgoing connection", "why", problem)
			c.reach.problem.Store(nil)
			c.leaveGossip()
			return true
		}
		if known {
			c.setUnreachable(problem)
		}
		if first && !known {
			select {
			case <-members:
			case <-time.After(maxSearchPause):
			case <-ctx.Done():
			}
			continue
		} else if first {
			first = false
			close(c.reach.checked)
		}
		loops.Sleep(ctx, c.UntilBeat(reachRetry))
		if known && problem == "" {
			select {
			case <-c.reach.doubt:
			case <-time.After(c.UntilBeat(reachEvery)):
			case <-ctx.Done():
			}
		}
	}
	return false
}

// mayAttach reports whether the level of the cluster allows attached nodes.
func (c *Cluster) mayAttach() bool {
	return slices.ContainsFunc(c.peers.All(), func(n membership.Peer) bool { return uint32(n.Current) >= c.cfg.Levels.Attach })
}

func (c *Cluster) setUnreachable(problem string) {
	before := c.Unreachable()
	c.reach.problem.Store(&problem)
	switch {
	case (before == "") == (problem == ""):
		return
	case problem == "":
		c.log.Info("other nodes can connect to this one again")
	default:
		c.log.Warn("other nodes cannot connect to this one, so it gets no work; open its ports, correct --advertise, "+
			"or start it with --temporary", "why", problem)
	}
	c.updateSelf()
	loops.Notify(c.gossip.metaChanged)
}

// checkReach asks the leader and another node to call back. One that succeeds is enough. known is false if the
// answers prove nothing.
func (c *Cluster) checkReach(ctx context.Context) (problem string, known bool) {
	witnesses := c.informants()
	if leader, ok := c.Leader(); leader == c.cfg.ID {
		return "", true
	} else if ok {
		witnesses = append([]string{leader}, slices.DeleteFunc(witnesses, func(id string) bool { return id == leader })...)
	}
	for _, id := range witnesses[:min(len(witnesses), maxWitnesses)] {
		ctx, cancel := context.WithTimeout(ctx, 2*reachTimeout)
		answer, err := c.call(ctx, id, wire.MethodReach, []byte(c.addr))
		cancel()
		switch {
		case errors.Is(err, wire.ErrNoMethod), err == nil && len(answer) == 0: // an older release cannot tell
			return "", true
		case err == nil:
			problem = fmt.Sprintf("%s cannot connect to %s: %s", c.peers.Get(id).Name, c.addr, answer)
		}
	}
	return problem, problem != ""
}

// handleReach connects to the caller at the address in body. It answers why that failed, or nothing.
func (c *Cluster) handleReach(ctx context.Context, from string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	conn, err := c.dialDirect(ctx, from, string(body))
	var failed *dialError
	switch {
	case err == nil:
		conn.Close()
		return nil, nil
	case errors.Is(err, wire.ErrRefused):
		return []byte("the connection was refused"), nil
	case errors.As(err, &failed):
		return []byte("it does not answer"), nil
	case errors.Is(err, os.ErrDeadlineExceeded): // the port is open, but the link or a machine is slow
		return nil, nil
	case errors.Is(err, wire.ErrClosed):
		return nil, err
	}
	return []byte("something else answers there"), nil
}

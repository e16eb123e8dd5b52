package attach

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/transport"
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
	// firstReachRetry is the pause while no node has answered yet.
	firstReachRetry = 250 * time.Millisecond
	reachWitnesses  = 2 // nodes that are asked to call back
)

// Reach checks whether others can connect to this node.
type Reach struct {
	membership.Local
	net    Transport
	log    Log
	gossip io.Closer

	checked chan struct{} // closed after the first check
	doubt   chan struct{} // capacity 1: the network may have changed
}

// NewReach returns a reach that has not checked yet.
func NewReach(local membership.Local, net Transport, log Log, gossip io.Closer) *Reach {
	return &Reach{
		Local: local, net: net, log: log, gossip: gossip, checked: make(chan struct{}), doubt: make(chan struct{}, 1),
	}
}

// Checked returns a channel that is closed after the first check.
func (r *Reach) Checked() <-chan struct{} { return r.checked }

// Doubt asks for another check, because the network may have changed.
func (r *Reach) Doubt() { loops.Notify(r.doubt) }

// Watch checks that this node can be reached, until ctx ends or the node must attach. It returns true then.
func (r *Reach) Watch(ctx context.Context) (attach bool) {
	first, checked := true, sync.OnceFunc(func() { close(r.checked) })
	defer checked()
	for ctx.Err() == nil {
		members := r.Peers.Changed()
		problem, known := r.checkReach(ctx)
		if ctx.Err() != nil {
			break
		}
		if problem != "" && r.Cfg.Temporary && r.mayAttach() && !r.Self.IsLeaving() {
			r.Logger.Info("other nodes cannot connect to this one, so it uses only an outgoing connection", "why", problem)
			r.Self.MarkAttached()
			_ = r.gossip.Close() // it fails only to close its ports
			return true
		}
		if known {
			r.setUnreachable(problem)
		}
		if first && !known {
			loops.SleepUnless(ctx, firstReachRetry, members)
			continue
		}
		first = false
		checked()
		loops.Sleep(ctx, r.Self.UntilBeat(reachRetry))
		if known && problem == "" {
			loops.SleepUnless(ctx, r.Self.UntilBeat(reachEvery), r.doubt)
		}
	}
	return false
}

// mayAttach reports whether the level of the cluster allows attached nodes.
func (r *Reach) mayAttach() bool {
	allows := func(n membership.Peer) bool { return uint32(n.Current) >= r.Cfg.Levels.Attach }
	return slices.ContainsFunc(r.Peers.All(), allows)
}

func (r *Reach) setUnreachable(problem string) {
	switch changed := r.Self.SetUnreachable(problem); {
	case !changed:
	case problem == "":
		r.Logger.Info("other nodes can connect to this one again")
	default:
		r.Logger.Warn("other nodes cannot connect to this one, so it gets no work; open its ports, correct --advertise, "+
			"or start it with --temporary", "why", problem)
	}
}

// checkReach asks the leader and another node to call back. One that succeeds is enough. known is false if the
// answers prove nothing.
func (r *Reach) checkReach(ctx context.Context) (problem string, known bool) {
	witnesses := r.log.Informants()
	if leader, ok := r.log.Leader(); leader == r.Cfg.ID {
		return "", true
	} else if ok {
		witnesses = slices.Insert(slices.DeleteFunc(witnesses, func(id string) bool { return id == leader }), 0, leader)
	}
	for _, id := range witnesses[:min(len(witnesses), reachWitnesses)] {
		ctx, cancel := context.WithTimeout(ctx, 2*reachTimeout)
		answer, err := r.net.CallQuietly(ctx, id, wire.MethodReach, []byte(r.Self.Addr))
		cancel()
		switch {
		case errors.Is(err, wire.ErrNoMethod), err == nil && len(answer) == 0: // an older release cannot tell
			return "", true
		case err == nil:
			problem = fmt.Sprintf("%s cannot connect to %s: %s", r.Peers.Get(id).Name, r.Self.Addr, answer)
		}
	}
	return problem, problem != ""
}

// HandleReach connects to the caller at the address in body. It answers why that failed, or nothing.
func (r *Reach) HandleReach(ctx context.Context, from string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	conn, err := r.net.DialDirect(ctx, from, string(body))
	var failed *transport.DialError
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

package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// dialNode calls dialOnce and records in the peer list whether the node answered.
func (c *Cluster) dialNode(ctx context.Context, proto byte, expect, addr string) (
	net.Conn, *bufio.Reader, wire.Hello, error,
) {
	conn, r, h, err := c.dialOnce(ctx, proto, expect, addr)
	switch {
	case err == nil:
		c.noteAnswer(expect)
	case (errors.Is(err, wire.ErrRefused) || errors.Is(err, wire.ErrReplaced)) && c.peers.IsAlive(expect):
		c.wg.Go(func() { c.hasStopped(expect) }) // takes too long for the caller
	}
	return conn, r, h, err
}

// noteAnswer records that a node has accepted a connection.
func (c *Cluster) noteAnswer(id string) {
	if c.peers.MarkAnswered(id, "") {
		loops.Notify(c.gossip.peersChanged)
	}
}

// dialOnce connects to a node and exchanges hellos. ctx must have a deadline, which covers both.
func (c *Cluster) dialOnce(ctx context.Context, proto byte, expect, addr string) (
	conn net.Conn, r *bufio.Reader, h wire.Hello, err error,
) {
	relayed := c.IsAttached() || c.peers.Get(expect).Gateway != ""
	if relayed {
		conn, err = c.openRoute(ctx, wire.Route{From: c.cfg.ID, To: expect})
	} else {
		conn, err = c.dialDirect(ctx, expect, addr)
	}
	if err != nil {
		return nil, nil, h, err
	}
	deadline, _ := ctx.Deadline()
	if r, h, err = c.exchangeHellos(conn, proto, expect, deadline, relayed); err != nil {
		conn.Close()
		return nil, nil, h, fmt.Errorf("handshake with %s: %w: %w", addr, wire.ErrUnreachable, err)
	}
	return conn, r, h, nil
}

// dialError means that there was no TCP connection.
type dialError struct{ error }

func (e *dialError) Unwrap() error { return e.error }

// dialDirect connects to addr and starts TLS. ctx must have a deadline, which stays on the connection.
func (c *Cluster) dialDirect(ctx context.Context, expect, addr string) (net.Conn, error) {
	conn, err := c.cfg.Network.Dial(ctx, addr)
	if err != nil {
		reason := wire.ErrUnreachable
		if errors.Is(err, syscall.ECONNREFUSED) {
			reason = wire.ErrRefused
		}
		return nil, &dialError{fmt.Errorf("dial %s: %w: %w", addr, reason, err)}
	}
	conn, ok := c.mux.track(conn)
	if !ok {
		return nil, wire.ErrClosed
	}
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	if conn, err = c.secureDialled(conn, expect); err != nil {
		conn.Close()
		return nil, fmt.Errorf("handshake with %s: %w: %w", addr, wire.ErrUnreachable, err)
	}
	return conn, nil
}

// exchangeHellos introduces this node on a new connection and returns the answer. It leaves no
// deadline on the connection.
func (c *Cluster) exchangeHellos(conn net.Conn, proto byte, expect string, deadline time.Time, relayed bool) (
	*bufio.Reader, wire.Hello, error,
) {
	conn.SetDeadline(deadline)
	own := wire.Hello{
		Levels: c.levels(), Cluster: c.clusterID(), ID: c.cfg.ID, Boot: c.cfg.Boot, Expect: expect,
		Known: c.peers.Committed(expect),
	}
	if err := wire.WriteHello(conn, proto, own); err != nil {
		return nil, wire.Hello{}, err
	}
	r := bufio.NewReaderSize(conn, 64<<10)
	h, err := wire.ReadHello(r)
	if err != nil {
		return nil, h, err
	}
	if h.Refused != "" {
		return nil, h, rpc.NewError(h.Refused, h.Reason)
	}
	if !relayed {
		c.peers.RecordLevel(h)
		c.checkForLostEntries(h)
	}
	if h.Max < c.levels().Current {
		// A build that does not know levels does not refuse this itself.
		return nil, h, fmt.Errorf("node %s: %w", h.ID, wire.ErrOutdated)
	}
	return r, h, conn.SetDeadline(time.Time{})
}

// DialTunnel opens a connection to the listener that Tunnels returns on another node. It goes through the
// cluster port, and is protected like calls. Its errors are definite.
func (c *Cluster) DialTunnel(ctx context.Context, id string) (net.Conn, error) {
	addr, ok := c.peers.Addr(id)
	if !ok {
		return nil, fmt.Errorf("%w: %w: %s", wire.ErrUnreachable, wire.ErrUnknownMember, id)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, r, _, err := c.dialOnce(ctx, wire.ProtoTunnel, id, addr)
	if err != nil {
		return nil, err
	}
	return &bufferedConn{Conn: conn, r: r}, nil
}

package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// dialTimeout limits the time for a connection and its handshake.
const dialTimeout = 3 * time.Second

// dialNode calls dialOnce and records in the peer list whether the node answered.
func (t *carrier) dialNode(ctx context.Context, proto byte, expect, addr string) (
	net.Conn, *bufio.Reader, wire.Hello, error,
) {
	conn, r, h, err := t.dialOnce(ctx, proto, expect, addr)
	switch {
	case err == nil:
		t.Peers.MarkAnswered(expect, "")
	case (errors.Is(err, wire.ErrRefused) || errors.Is(err, wire.ErrReplaced)) && t.Peers.Get(expect).Alive:
		t.Life.Go(func() { t.Hooks.OnRefused(expect) }) // takes too long for the caller
	}
	return conn, r, h, err
}

// dialOnce connects to a node and exchanges hellos. ctx must have a deadline, which covers both.
func (t *carrier) dialOnce(ctx context.Context, proto byte, expect, addr string) (
	conn net.Conn, r *bufio.Reader, h wire.Hello, err error,
) {
	relayed := t.Self.IsAttached() || t.Peers.Get(expect).Gateway != ""
	if relayed {
		conn, err = t.Hooks.OpenRoute(ctx, wire.Route{From: t.Cfg.ID, To: expect})
	} else {
		conn, err = t.DialDirect(ctx, expect, addr)
	}
	if err != nil {
		return nil, nil, h, err
	}
	deadline, _ := ctx.Deadline()
	if r, h, err = t.exchangeHellos(conn, proto, expect, deadline, relayed); err != nil {
		conn.Close()
		return nil, nil, h, fmt.Errorf("handshake with %s: %w: %w", addr, wire.ErrUnreachable, err)
	}
	return conn, r, h, nil
}

// dialError means that there was no TCP connection.
type dialError struct{ error }

func (e *dialError) Unwrap() error { return e.error }

// DialDirect connects to addr and starts TLS. ctx must have a deadline, which stays on the connection.
func (t *carrier) DialDirect(ctx context.Context, expect, addr string) (net.Conn, error) {
	conn, err := t.Cfg.Network.Dial(ctx, addr)
	if err != nil {
		reason := wire.ErrUnreachable
		if errors.Is(err, syscall.ECONNREFUSED) {
			reason = wire.ErrRefused
		}
		return nil, &dialError{fmt.Errorf("dial %s: %w: %w", addr, reason, err)}
	}
	conn, ok := t.conns.track(conn)
	if !ok {
		return nil, wire.ErrClosed
	}
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	if conn, err = t.secureDialled(conn, expect); err != nil {
		conn.Close()
		return nil, fmt.Errorf("handshake with %s: %w: %w", addr, wire.ErrUnreachable, err)
	}
	return conn, nil
}

// exchangeHellos introduces this node on a new connection and returns the answer. It leaves no
// deadline on the connection.
func (t *carrier) exchangeHellos(conn net.Conn, proto byte, expect string, deadline time.Time, relayed bool) (
	*bufio.Reader, wire.Hello, error,
) {
	conn.SetDeadline(deadline)
	own := t.hello(expect)
	own.Expect = expect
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
		t.Peers.RecordLevel(h)
		t.Hooks.OnHello(h)
	}
	if h.Max < t.Self.Levels().Current {
		// A build that does not know levels does not refuse this itself.
		return nil, h, fmt.Errorf("node %s: %w", h.ID, wire.ErrOutdated)
	}
	return r, h, conn.SetDeadline(time.Time{})
}

// DialTunnel opens a connection to the listener that Tunnels returns on another node.
func (t *carrier) DialTunnel(ctx context.Context, id string) (net.Conn, error) {
	addr, ok := t.Peers.Addr(id)
	if !ok {
		return nil, fmt.Errorf("%w: %w: %s", wire.ErrUnreachable, wire.ErrUnknownMember, id)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, r, _, err := t.dialOnce(ctx, wire.ProtoTunnel, id, addr)
	if err != nil {
		return nil, err
	}
	return &bufferedConn{Conn: conn, r: r}, nil
}

// DialRaft opens a connection to the listener that RaftConns returns on another node.
func (t *carrier) DialRaft(id, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(t.Life, dialTimeout)
	defer cancel()
	conn, r, _, err := t.dialNode(ctx, wire.ProtoRaft, id, addr)
	if err != nil {
		return nil, err
	}
	return &bufferedConn{Conn: conn, r: r}, nil
}

// Greet exchanges hellos on a new connection, and closes it. With a refusal, it also returns the hello.
func (t *carrier) Greet(ctx context.Context, id, addr string) (wire.Hello, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	defer context.AfterFunc(t.Life, cancel)()
	conn, _, h, err := t.dialOnce(ctx, wire.ProtoCall, id, addr)
	if err == nil {
		conn.Close()
		t.Peers.MarkAnswered(id, "")
	}
	return h, err
}

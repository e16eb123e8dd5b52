package cluster

import (
	"context"
	"fmt"
	"net"
	"sync"
)

// DialTunnel opens a connection to the listener that Tunnels returns on another node. It goes through the
// cluster port, and is protected like calls. Its errors are definite.
func (c *Cluster) DialTunnel(ctx context.Context, id string) (net.Conn, error) {
	addr, ok := c.peers.addr(id)
	if !ok {
		return nil, fmt.Errorf("%w: %w: %s", ErrUnreachable, ErrUnknownMember, id)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, r, _, err := c.dialOnce(ctx, protoTunnel, id, addr)
	if err != nil {
		return nil, err
	}
	return &bufferedConn{Conn: conn, r: r}, nil
}

// Tunnels returns the listener for the connections that other nodes open with DialTunnel.
func (c *Cluster) Tunnels() net.Listener { return c.mux.tunnels }

// tunnelListener receives its connections from the mux.
type tunnelListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newTunnelListener() *tunnelListener {
	return &tunnelListener{conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (l *tunnelListener) deliver(conn net.Conn) {
	select {
	case l.conns <- conn:
	case <-l.closed:
		conn.Close()
	}
}

func (l *tunnelListener) isClosed() bool {
	select {
	case <-l.closed:
		return true
	default:
		return false
	}
}

// Accept returns the next connection.
func (l *tunnelListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close refuses further connections. It is safe to call twice.
func (l *tunnelListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// Addr returns a placeholder: tunnels have no address of their own.
func (*tunnelListener) Addr() net.Addr { return addr("tunnel") }

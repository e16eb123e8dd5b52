package cluster

import (
	"bufio"
	"context"
	"net"
	"slices"
	"sync"
	"time"
)

// mux accepts connections on the cluster port and routes them to raft, the call server or a tunnel,
// depending on their first byte. It keeps track of every open connection, including outgoing ones,
// so that Close can end them all.
type mux struct {
	listener net.Listener
	raft     chan net.Conn // connections for raft, after their hello
	tunnels  *tunnelListener

	mu    sync.Mutex
	conns map[net.Conn]struct{} // guarded by mu; nil after close
}

func newMux(listener net.Listener) *mux {
	return &mux{
		listener: listener, raft: make(chan net.Conn), tunnels: newTunnelListener(), conns: make(map[net.Conn]struct{}),
	}
}

// track registers conn until it is closed. It returns false if the mux is closed.
func (m *mux) track(conn net.Conn) (net.Conn, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.conns == nil {
		conn.Close()
		return nil, false
	}
	m.conns[conn] = struct{}{}
	return &trackedConn{Conn: conn, mux: m}, true
}

func (m *mux) close() {
	m.tunnels.Close()
	if m.listener != nil {
		m.listener.Close()
	}
	m.mu.Lock()
	conns := m.conns
	m.conns = nil
	m.mu.Unlock()
	for conn := range conns {
		conn.Close()
	}
}

// pendingHandshakes holds the connections whose handshake is not finished. When it is full, the
// oldest one is closed. Members finish in milliseconds, so silent connections from elsewhere cannot
// keep them out.
type pendingHandshakes struct {
	mu    sync.Mutex
	conns []net.Conn // guarded by mu; the oldest first, at most maxHandshakes
}

func (p *pendingHandshakes) add(conn net.Conn) {
	p.mu.Lock()
	p.conns = append(p.conns, conn)
	var oldest net.Conn
	if len(p.conns) > maxHandshakes {
		oldest = p.conns[0]
		p.conns = slices.Delete(p.conns, 0, 1)
	}
	p.mu.Unlock()
	if oldest != nil {
		oldest.Close()
	}
}

func (p *pendingHandshakes) remove(conn net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if i := slices.Index(p.conns, conn); i >= 0 {
		p.conns = slices.Delete(p.conns, i, i+1)
	}
}

type trackedConn struct {
	net.Conn
	mux *mux
}

// Close closes the connection and unregisters it.
func (t *trackedConn) Close() error {
	t.mux.mu.Lock()
	delete(t.mux.conns, t.Conn)
	t.mux.mu.Unlock()
	return t.Conn.Close()
}

// bufferedConn reads through the buffer that was used for the hello, because the buffer may already
// hold later bytes.
type bufferedConn struct {
	net.Conn
	r *bufio.Reader
}

// Read reads from the buffer first.
func (b *bufferedConn) Read(p []byte) (int, error) { return b.r.Read(p) }

// accept accepts connections until the listener is closed.
func (c *Cluster) accept(ctx context.Context) {
	for pause := time.Duration(0); ; {
		conn, err := c.mux.listener.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return
			}
			pause = min(max(2*pause, 5*time.Millisecond), time.Second)
			c.log.Warn("accept failed", "addr", c.mux.listener.Addr(), "err", err)
			select {
			case <-ctx.Done():
				return
			case <-time.After(pause):
			}
			continue
		}
		pause = 0
		conn, ok := c.mux.track(conn)
		if !ok {
			continue
		}
		c.handshakes.add(conn)
		c.wg.Go(func() { c.handleConn(ctx, conn) })
	}
}

// handleConn finishes the handshake. Then it serves calls until the connection ends, or passes the
// connection to raft.
func (c *Cluster) handleConn(ctx context.Context, conn net.Conn) {
	raw := conn
	conn, r, proto, from, ok := c.handshake(raw)
	c.handshakes.remove(raw)
	switch {
	case !ok:
		conn.Close()
	case proto == protoCall:
		c.serve(ctx, conn, r, from)
	case proto == protoTunnel:
		c.mux.tunnels.deliver(&bufferedConn{Conn: conn, r: r})
	default:
		select {
		case c.mux.raft <- &bufferedConn{Conn: conn, r: r}:
		case <-ctx.Done():
			conn.Close()
		}
	}
}

// handshake secures a new connection and reads its first byte and its hello.
func (c *Cluster) handshake(raw net.Conn) (conn net.Conn, r *bufio.Reader, proto byte, from string, ok bool) {
	raw.SetDeadline(time.Now().Add(helloTimeout))
	conn, certified, err := c.secureAccepted(raw)
	if err != nil {
		if otherCluster(err) {
			c.warnings.authFailed("calls", raw.RemoteAddr().String()+": "+err.Error())
		} else {
			c.log.Debug("connection refused", "addr", raw.RemoteAddr(), "err", err)
		}
		return raw, nil, 0, "", false
	}
	r = bufio.NewReaderSize(conn, 64<<10)
	proto, err = r.ReadByte()
	if err != nil || (proto != protoRaft && proto != protoCall && proto != protoTunnel) {
		c.log.Debug("connection refused: unknown protocol", "addr", conn.RemoteAddr())
		return conn, nil, 0, "", false
	}
	h, ok := c.answerHello(conn, proto, r, certified)
	return conn, r, proto, h.id, ok && conn.SetDeadline(time.Time{}) == nil
}

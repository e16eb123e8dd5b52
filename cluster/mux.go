package cluster

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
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

// handleConn secures a new connection, and serves it.
func (c *Cluster) handleConn(ctx context.Context, raw net.Conn) {
	accepted := func() { c.handshakes.remove(raw) }
	defer accepted()
	raw.SetDeadline(time.Now().Add(wire.HelloTimeout))
	conn, from, err := c.secureAccepted(raw)
	switch {
	case err == nil:
		c.serveConn(ctx, conn, from, accepted)
		return
	case otherCluster(err):
		c.warnings.AuthFailed("calls", raw.RemoteAddr().String()+": "+err.Error())
	default:
		c.log.Debug("connection refused", "addr", raw.RemoteAddr(), "err", err)
	}
	raw.Close()
}

// serveConn reads the first byte of a connection. Then it serves the connection until it ends, or passes it on. It
// calls accepted when the handshake is over.
func (c *Cluster) serveConn(ctx context.Context, conn net.Conn, from caller, accepted func()) {
	r := bufio.NewReaderSize(conn, 64<<10)
	var buffered net.Conn = &bufferedConn{Conn: conn, r: r}
	proto, err := r.ReadByte()
	switch {
	case err != nil || !from.mayUse(proto):
		c.log.Debug("connection refused: unknown protocol", "addr", conn.RemoteAddr())
	case proto == wire.ProtoRedeem:
		c.serveRedeem(ctx, buffered)
	case proto == wire.ProtoAttach:
		c.serveAttached(ctx, buffered, from, accepted)
	case proto == wire.ProtoRoute:
		accepted()
		c.serveRoute(ctx, buffered, nil)
		return
	default:
		h, ok := c.answerHello(conn, proto, r, from)
		if accepted(); !ok || conn.SetDeadline(time.Time{}) != nil {
			break
		}
		switch from.id = h.ID; proto {
		case wire.ProtoCall:
			c.serve(ctx, conn, r, from)
		case wire.ProtoTunnel:
			if from.invited {
				buffered = &invitedConn{Conn: buffered, id: from.id}
			}
			c.mux.tunnels.deliver(buffered)
			return
		case wire.ProtoRaft:
			select {
			case c.mux.raft <- buffered:
				return
			case <-ctx.Done():
			}
		}
	}
	conn.Close()
}

// mayUse reports whether the caller may begin a connection with this byte.
func (from caller) mayUse(proto byte) bool {
	switch {
	case from.visitor:
		return proto == wire.ProtoRedeem || proto == wire.ProtoAttach
	case proto == wire.ProtoCall || proto == wire.ProtoTunnel:
		return true
	}
	return !from.relayed && (proto == wire.ProtoRaft || proto == wire.ProtoAttach || proto == wire.ProtoRoute)
}

// checkHello decides whether this node may accept the connection. Raft requires the same cluster,
// because an answer counts as a write to this node's disk. Calls also work for nodes without a
// cluster.
func (c *Cluster) checkHello(proto byte, h wire.Hello) *rpc.Error {
	own := c.clusterID()
	switch {
	case h.Expect != "" && h.Expect != c.cfg.ID:
		return wire.ErrReplaced
	case proto == wire.ProtoTunnel && c.mux.tunnels.isClosed():
		return wire.ErrClosed
	case proto != wire.ProtoCall && (own == uuid.Nil || h.Cluster != own):
		return wire.ErrForeignCluster
	case h.Cluster != own && h.Cluster != uuid.Nil && own != uuid.Nil:
		return wire.ErrForeignCluster
	case h.Max < c.levels().Current, h.Current > c.levels().Max:
		return wire.ErrOutdated
	}
	return nil
}

// answerHello answers the hello of a new connection and reports whether it was accepted.
func (c *Cluster) answerHello(conn net.Conn, proto byte, r *bufio.Reader, from caller) (wire.Hello, bool) {
	h, err := wire.ReadHello(r)
	if err == nil && from.id != "" && from.id != h.ID {
		err = fmt.Errorf("node %q uses the certificate of node %q", h.ID, from.id)
	}
	if err == nil && from.invited && !c.admits(from.id) {
		err = wire.ErrForbidden
	}
	if err != nil {
		c.log.Debug("connection refused", "addr", conn.RemoteAddr(), "err", err)
		return h, false
	}
	answer := wire.Hello{
		Levels: c.levels(), Cluster: c.clusterID(), ID: c.cfg.ID, Boot: c.cfg.Boot, Known: c.peers.Committed(h.ID),
	}
	refusal := c.checkHello(proto, h)
	if refusal != nil {
		answer.Refused, answer.Reason = refusal.Code(), refusal.Error()
		c.log.Debug("connection refused", "addr", conn.RemoteAddr(), "node", h.ID, "err", refusal)
	} else if !from.relayed { // an attached node knows nothing about logs
		c.checkForLostEntries(h) // only after checkHello, because h may be meant for another node
	}
	return h, wire.WriteHello(conn, 0, answer) == nil && refusal == nil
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

package cluster

import (
	"bufio"
	"net"
	"slices"
	"sync"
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

type addr string

// Network returns "tcp".
func (addr) Network() string { return "tcp" }

// String returns host:port.
func (a addr) String() string { return string(a) }

// invitedConn is a tunnel that an invited node has opened.
type invitedConn struct {
	net.Conn
	id string
}

// InvitedCaller returns the id of the node that has opened a connection of Tunnels, if that is an invited node.
func InvitedCaller(conn net.Conn) (id string, ok bool) {
	if invited, ok := conn.(*invitedConn); ok {
		return invited.id, true
	}
	return "", false
}

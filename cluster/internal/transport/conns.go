package transport

import (
	"bufio"
	"net"
	"slices"
	"sync"

	"pytasks/cluster/internal/wire"
)

// maxHandshakes is how many connections may be in their handshake at once. It limits what connections
// from outside the cluster can cost.
const maxHandshakes = 256

// openConns holds every open connection, including outgoing ones, so that Close can end them all.
type openConns struct {
	mu    sync.Mutex
	conns map[net.Conn]struct{} // guarded by mu; nil after close
}

// track registers conn until it is closed. It returns false after close.
func (m *openConns) track(conn net.Conn) (net.Conn, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.conns == nil {
		conn.Close()
		return nil, false
	}
	m.conns[conn] = struct{}{}
	return &trackedConn{Conn: conn, owner: m}, true
}

func (m *openConns) close() {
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
	p.conns = slices.DeleteFunc(p.conns, func(c net.Conn) bool { return c == conn })
}

type trackedConn struct {
	net.Conn
	owner *openConns
}

// Close closes the connection and unregisters it.
func (t *trackedConn) Close() error {
	t.owner.mu.Lock()
	delete(t.owner.conns, t.Conn)
	t.owner.mu.Unlock()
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

// queue is a listener for one kind of the connections that the cluster port accepts.
type queue struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newQueue() *queue {
	return &queue{conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (l *queue) deliver(conn net.Conn) {
	select {
	case l.conns <- conn:
	case <-l.closed:
		conn.Close()
	}
}

// Accept returns the next connection.
func (l *queue) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close refuses further connections. It is safe to call twice.
func (l *queue) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// Addr returns a placeholder: a queue has no address of its own.
func (*queue) Addr() net.Addr { return wire.Addr("tunnel") }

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

// Caller is what is certain about the other end of an accepted connection.
type Caller struct {
	ID      string // from its certificate or its route; "" means that there is none
	Visitor bool   // it has not shown that it has the secret
	Relayed bool   // the connection is to or from an attached node
	Invited bool   // it is relayed, and comes from an invited node
}

// mayUse reports whether the caller may begin a connection with this byte.
func (from Caller) mayUse(proto byte) bool {
	switch {
	case from.Visitor:
		return proto == wire.ProtoRedeem || proto == wire.ProtoAttach
	case proto == wire.ProtoCall || proto == wire.ProtoTunnel:
		return true
	}
	return !from.Relayed && (proto == wire.ProtoRaft || proto == wire.ProtoAttach || proto == wire.ProtoRoute)
}

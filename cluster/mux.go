package cluster

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"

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
	raw.SetDeadline(time.Now().Add(helloTimeout))
	conn, from, err := c.secureAccepted(raw)
	switch {
	case err == nil:
		c.serveConn(ctx, conn, from, accepted)
		return
	case otherCluster(err):
		c.warnings.authFailed("calls", raw.RemoteAddr().String()+": "+err.Error())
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
	case proto == protoRedeem:
		c.serveRedeem(ctx, buffered)
	case proto == protoAttach:
		c.serveAttached(ctx, buffered, from, accepted)
	case proto == protoRoute:
		accepted()
		c.serveRoute(ctx, buffered, nil)
		return
	default:
		h, ok := c.answerHello(conn, proto, r, from)
		if accepted(); !ok || conn.SetDeadline(time.Time{}) != nil {
			break
		}
		switch from.id = h.id; proto {
		case protoCall:
			c.serve(ctx, conn, r, from)
		case protoTunnel:
			if from.invited {
				buffered = &invitedConn{Conn: buffered, id: from.id}
			}
			c.mux.tunnels.deliver(buffered)
			return
		case protoRaft:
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
		return proto == protoRedeem || proto == protoAttach
	case proto == protoCall || proto == protoTunnel:
		return true
	}
	return !from.relayed && (proto == protoRaft || proto == protoAttach || proto == protoRoute)
}

// The first byte of a connection tells what it carries.
const (
	protoRaft   byte = 'R'
	protoCall   byte = 'C'
	protoTunnel byte = 'T'
	protoAttach byte = 'A' // see attach.go
	protoRoute  byte = 'V' // see route
	protoRedeem byte = 'I' // see Redeem

	maxHello     = 1024
	helloTimeout = 5 * time.Second
)

// hello is the first message of a connection, in both directions. If the answering side refuses the
// connection, it fills in refused and reason. As in meta, later builds may add fields at the end.
type hello struct {
	levels
	cluster uuid.UUID // uuid.Nil means not in a cluster yet
	id      string    // of the sender
	boot    uint64
	expect  string // id of the node that the caller wants; "" means any
	refused string // an error code; "" means accepted
	reason  string
	known   uint64 // what the sender knows: the receiver's log was committed up to this index
}

// writeHello sends h after the protocol byte. proto 0 sends no protocol byte.
func writeHello(conn net.Conn, proto byte, h hello) error {
	b := make([]byte, 0, 256)
	if proto != 0 {
		b = append(b, proto)
	}
	start := len(b)
	b = append(b, 0, 0, h.current)
	b = append(b, h.cluster[:]...)
	b = binary.BigEndian.AppendUint64(b, h.boot)
	for _, s := range []string{h.id, h.expect, h.refused, h.reason} {
		s = s[:min(len(s), 200)]
		b = append(b, byte(len(s)))
		b = append(b, s...)
	}
	b = append(b, h.max)
	b = binary.BigEndian.AppendUint64(b, h.known)
	binary.BigEndian.PutUint16(b[start:], uint16(len(b)-start-2))
	_, err := conn.Write(b)
	return err
}

// readHello reads a hello without its protocol byte.
func readHello(r *bufio.Reader) (h hello, err error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return h, err
	}
	n := int(binary.BigEndian.Uint16(size[:]))
	if n < 1+16+8 || n > maxHello {
		return h, fmt.Errorf("hello of %d bytes", n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return h, err
	}
	h.levels = levels{current: b[0], max: 1}
	copy(h.cluster[:], b[1:17])
	h.boot = binary.BigEndian.Uint64(b[17:25])
	b = b[25:]
	for _, field := range []*string{&h.id, &h.expect, &h.refused, &h.reason} {
		first, rest, err := cutField(b)
		if err != nil {
			return h, err
		}
		*field, b = string(first), rest
	}
	if len(b) > 0 {
		h.max = b[0]
	}
	if len(b) >= 1+8 {
		h.known = binary.BigEndian.Uint64(b[1:])
	}
	return h, nil
}

// cutField splits off a field that starts with its length in one byte.
func cutField(b []byte) (field, rest []byte, err error) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return nil, nil, errors.New("a field is cut short")
	}
	n := 1 + int(b[0])
	return b[1:n:n], b[n:], nil
}

// checkHello decides whether this node may accept the connection. Raft requires the same cluster,
// because an answer counts as a write to this node's disk. Calls also work for nodes without a
// cluster.
func (c *Cluster) checkHello(proto byte, h hello) *rpc.Error {
	own := c.clusterID()
	switch {
	case h.expect != "" && h.expect != c.cfg.ID:
		return ErrReplaced
	case proto == protoTunnel && c.mux.tunnels.isClosed():
		return ErrClosed
	case proto != protoCall && (own == uuid.Nil || h.cluster != own):
		return ErrForeignCluster
	case h.cluster != own && h.cluster != uuid.Nil && own != uuid.Nil:
		return ErrForeignCluster
	case h.max < c.levels().current, h.current > c.levels().max:
		return ErrOutdated
	}
	return nil
}

// answerHello answers the hello of a new connection and reports whether it was accepted.
func (c *Cluster) answerHello(conn net.Conn, proto byte, r *bufio.Reader, from caller) (hello, bool) {
	h, err := readHello(r)
	if err == nil && from.id != "" && from.id != h.id {
		err = fmt.Errorf("node %q uses the certificate of node %q", h.id, from.id)
	}
	if err == nil && from.invited && !c.admits(from.id) {
		err = ErrForbidden
	}
	if err != nil {
		c.log.Debug("connection refused", "addr", conn.RemoteAddr(), "err", err)
		return h, false
	}
	answer := hello{
		levels: c.levels(), cluster: c.clusterID(), id: c.cfg.ID, boot: c.cfg.Boot, known: c.peers.committed(h.id),
	}
	refusal := c.checkHello(proto, h)
	if refusal != nil {
		answer.refused, answer.reason = refusal.Code(), refusal.Error()
		c.log.Debug("connection refused", "addr", conn.RemoteAddr(), "node", h.id, "err", refusal)
	} else if !from.relayed { // an attached node knows nothing about logs
		c.checkForLostEntries(h) // only after checkHello, because h may be meant for another node
	}
	return h, writeHello(conn, 0, answer) == nil && refusal == nil
}

// exchangeHellos introduces this node on a new connection and returns the answer. It leaves no
// deadline on the connection.
func (c *Cluster) exchangeHellos(conn net.Conn, proto byte, expect string, deadline time.Time, relayed bool) (
	*bufio.Reader, hello, error,
) {
	conn.SetDeadline(deadline)
	own := hello{
		levels: c.levels(), cluster: c.clusterID(), id: c.cfg.ID, boot: c.cfg.Boot, expect: expect,
		known: c.peers.committed(expect),
	}
	if err := writeHello(conn, proto, own); err != nil {
		return nil, hello{}, err
	}
	r := bufio.NewReaderSize(conn, 64<<10)
	h, err := readHello(r)
	if err != nil {
		return nil, h, err
	}
	if h.refused != "" {
		return nil, h, rpc.NewError(h.refused, h.reason)
	}
	if !relayed {
		c.peers.recordLevel(h)
		c.checkForLostEntries(h)
	}
	if h.max < c.levels().current {
		// A build that does not know levels does not refuse this itself.
		return nil, h, fmt.Errorf("node %s: %w", h.id, ErrOutdated)
	}
	return r, h, conn.SetDeadline(time.Time{})
}

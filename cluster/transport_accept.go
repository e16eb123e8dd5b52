package cluster

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// advertised returns the address that other nodes use to reach the cluster port.
func (c *Cluster) advertised() string {
	host, port, err := net.SplitHostPort(c.mux.listener.Addr().String())
	if err != nil {
		return c.mux.listener.Addr().String()
	}
	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() {
		host, _, _ = net.SplitHostPort(c.gossip.addr)
	}
	if configured, _, _ := net.SplitHostPort(c.cfg.Addr); configured != "" && net.ParseIP(configured) == nil {
		host = configured // a host name stays valid when the IP changes
	}
	if c.cfg.Advertise != "" {
		host = c.cfg.Advertise
	}
	return net.JoinHostPort(host, port)
}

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

// serve answers the calls of a node until its connection ends.
func (c *Cluster) serve(ctx context.Context, conn net.Conn, r *bufio.Reader, who caller) {
	from := who.id
	if who.relayed {
		ctx = context.WithValue(ctx, relayedKey{}, true)
	}
	defer c.links.addIncoming(from)()
	used, err := rpc.Serve(ctx, conn, r, c.cfg.Timing.Keepalive,
		func(ctx context.Context, name, body []byte) ([]byte, error) {
			if who.invited {
				m, err := c.invitedMethod(from, string(name))
				if err != nil {
					return nil, err
				}
				return c.handle(ctx, m, from, body)
			}
			m, ok := c.methods[string(name)]
			if !ok {
				return nil, fmt.Errorf("%w: %q", wire.ErrNoMethod, name)
			}
			return c.handle(ctx, m, from, body)
		})
	if used && c.life.Err() == nil { // an unused connection was only a Probe
		c.log.Debug("link from node ended", "node", from, "err", err)
		c.linkDown(from)
	}
}

// Tunnels returns the listener for the connections that other nodes open with DialTunnel.
func (c *Cluster) Tunnels() net.Listener { return c.mux.tunnels }

// OwnInvitedMethods returns the methods of this package that invited nodes may call.
func (c *Cluster) OwnInvitedMethods() []string { return []string{wire.MethodRead, wire.MethodRoster} }

// invitedMethod returns the method that an invited node has called, or ErrForbidden.
func (c *Cluster) invitedMethod(from, name string) (*method, error) {
	run := c.cfg.InvitedHandlers[name]
	switch {
	case !c.admits(from):
		return nil, fmt.Errorf("node %s has no credential: %w", from, wire.ErrUnreachable)
	case slices.Contains(c.OwnInvitedMethods(), name):
		return c.methods[name], nil
	case run == nil:
		return nil, fmt.Errorf("%w: %q", wire.ErrForbidden, name)
	}
	return &method{name, run}, nil
}

func (c *Cluster) admits(id string) bool {
	return c.cfg.Visitors != nil && c.cfg.Visitors.IsAdmitted(id)
}

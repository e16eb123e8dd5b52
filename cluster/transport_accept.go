package cluster

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// Listen binds the cluster port.
func (t *carrier) Listen() (err error) {
	if t.listener, err = t.Cfg.Network.Listen(t.Cfg.Addr); err != nil {
		return settings.ListenError("--cluster", t.Cfg.Addr, err)
	}
	return nil
}

// Advertised returns the address that other nodes use to reach the cluster port. Gossip must be open.
func (t *carrier) Advertised() string {
	host, port, err := net.SplitHostPort(t.listener.Addr().String())
	if err != nil {
		return t.listener.Addr().String()
	}
	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() {
		host, _, _ = net.SplitHostPort(t.Self.GossipAddr)
	}
	if configured, _, _ := net.SplitHostPort(t.Cfg.Addr); configured != "" && net.ParseIP(configured) == nil {
		host = configured // a host name stays valid when the IP changes
	}
	if t.Cfg.Advertise != "" && !net.ParseIP(t.Cfg.Advertise).IsUnspecified() {
		host = t.Cfg.Advertise
	}
	return net.JoinHostPort(host, port)
}

// Run accepts connections until the listener is closed.
func (t *carrier) Run(ctx context.Context) {
	for pause := time.Duration(0); ; {
		conn, err := t.listener.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return
			}
			pause = min(max(2*pause, 5*time.Millisecond), time.Second)
			t.Logger.Warn("accept failed", "addr", t.listener.Addr(), "err", err)
			if !loops.Sleep(ctx, pause) {
				return
			}
			continue
		}
		pause = 0
		conn, ok := t.conns.track(conn)
		if !ok {
			continue
		}
		t.handshakes.add(conn)
		t.Life.Go(func() { t.handleConn(ctx, conn) })
	}
}

// handleConn secures a new connection, and serves it.
func (t *carrier) handleConn(ctx context.Context, raw net.Conn) {
	accepted := func() { t.handshakes.remove(raw) }
	defer accepted()
	raw.SetDeadline(time.Now().Add(wire.HelloTimeout))
	conn, from, err := t.secureAccepted(raw)
	switch {
	case err == nil:
		t.ServeConn(ctx, conn, from, accepted)
		return
	case otherCluster(err):
		t.Warnings.AuthFailed("calls", raw.RemoteAddr().String()+": "+err.Error())
	default:
		t.Logger.Debug("connection refused", "addr", raw.RemoteAddr(), "err", err)
	}
	raw.Close()
}

// ServeConn reads the first byte of a connection. Then it serves the connection until it ends, or passes it on. It
// calls accepted when the handshake is over.
func (t *carrier) ServeConn(ctx context.Context, conn net.Conn, from caller, accepted func()) {
	r := bufio.NewReaderSize(conn, 64<<10)
	var buffered net.Conn = &bufferedConn{Conn: conn, r: r}
	proto, err := r.ReadByte()
	switch {
	case err != nil || !from.mayUse(proto):
		t.Logger.Debug("connection refused: unknown protocol", "addr", conn.RemoteAddr())
	case proto == wire.ProtoRedeem || proto == wire.ProtoAttach || proto == wire.ProtoRoute:
		t.Hooks.Gateway(ctx, proto, buffered, from, accepted)
		return
	default:
		h, ok := t.answerHello(conn, proto, r, from)
		if accepted(); !ok || conn.SetDeadline(time.Time{}) != nil {
			break
		}
		switch from.id = h.ID; proto {
		case wire.ProtoCall:
			t.serve(ctx, conn, r, from)
		case wire.ProtoTunnel:
			if from.invited {
				buffered = &invitedConn{Conn: buffered, id: from.id}
			}
			t.tunnels.deliver(buffered)
			return
		case wire.ProtoRaft:
			t.raft.deliver(buffered)
			return
		}
	}
	conn.Close()
}

// checkHello decides whether this node may accept the connection. Raft requires the same cluster,
// because an answer counts as a write to this node's disk. Calls also work for nodes without a
// cluster.
func (t *carrier) checkHello(proto byte, h wire.Hello) *rpc.Error {
	own := t.Self.ClusterID()
	switch {
	case h.Expect != "" && h.Expect != t.Cfg.ID:
		return wire.ErrReplaced
	case proto == wire.ProtoTunnel && t.tunnels.isClosed():
		return wire.ErrClosed
	case proto != wire.ProtoCall && (own == uuid.Nil || h.Cluster != own):
		return wire.ErrForeignCluster
	case h.Cluster != own && h.Cluster != uuid.Nil && own != uuid.Nil:
		return wire.ErrForeignCluster
	case h.Max < t.Self.Levels().Current, h.Current > t.Self.Levels().Max:
		return wire.ErrOutdated
	}
	return nil
}

// answerHello answers the hello of a new connection and reports whether it was accepted.
func (t *carrier) answerHello(conn net.Conn, proto byte, r *bufio.Reader, from caller) (wire.Hello, bool) {
	h, err := wire.ReadHello(r)
	if err == nil && from.id != "" && from.id != h.ID {
		err = fmt.Errorf("node %q uses the certificate of node %q", h.ID, from.id)
	}
	if err == nil && from.invited && !t.admits(from.id) {
		err = wire.ErrForbidden
	}
	if err != nil {
		t.Logger.Debug("connection refused", "addr", conn.RemoteAddr(), "err", err)
		return h, false
	}
	answer := t.hello(h.ID)
	refusal := t.checkHello(proto, h)
	if refusal != nil {
		answer.Refused, answer.Reason = refusal.Code(), refusal.Error()
		t.Logger.Debug("connection refused", "addr", conn.RemoteAddr(), "node", h.ID, "err", refusal)
	} else if !from.relayed { // an attached node knows nothing about logs
		t.Hooks.OnHello(h) // only after checkHello, because h may be meant for another node
	}
	return h, wire.WriteHello(conn, 0, answer) == nil && refusal == nil
}

// serve answers the calls of a node until its connection ends.
func (t *carrier) serve(ctx context.Context, conn net.Conn, r *bufio.Reader, who caller) {
	from := who.id
	if who.relayed {
		ctx = context.WithValue(ctx, relayedKey{}, true)
	}
	defer t.addIncoming(from)()
	used, err := rpc.Serve(ctx, conn, r, t.Cfg.Timing.Keepalive,
		func(ctx context.Context, name, body []byte) ([]byte, error) {
			if who.invited {
				m, err := t.invitedMethod(from, string(name))
				if err != nil {
					return nil, err
				}
				return t.handle(ctx, m, from, body)
			}
			m, ok := t.methods[string(name)]
			if !ok {
				return nil, fmt.Errorf("%w: %q", wire.ErrNoMethod, name)
			}
			return t.handle(ctx, m, from, body)
		})
	if used && t.Life.Err() == nil { // an unused connection was only a Probe
		t.Logger.Debug("link from node ended", "node", from, "err", err)
		t.linkDown(from)
	}
}

// invitedMethods returns the methods of the cluster itself that invited nodes may call.
func invitedMethods() []string { return []string{wire.MethodRead, wire.MethodRoster} }

// invitedMethod returns the method that an invited node has called, or ErrForbidden.
func (t *carrier) invitedMethod(from, name string) (*method, error) {
	run := t.Cfg.InvitedHandlers[name]
	switch {
	case !t.admits(from):
		return nil, fmt.Errorf("node %s has no credential: %w", from, wire.ErrUnreachable)
	case slices.Contains(invitedMethods(), name):
		return t.methods[name], nil
	case run == nil:
		return nil, fmt.Errorf("%w: %q", wire.ErrForbidden, name)
	}
	return &method{name, run}, nil
}

func (t *carrier) admits(id string) bool {
	return t.Cfg.Visitors != nil && t.Cfg.Visitors.IsAdmitted(id)
}

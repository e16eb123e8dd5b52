package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
)

// Call runs a method on a node, which may be this one, and returns its answer.
func (t *Transport) Call(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	result, err := t.CallQuietly(ctx, id, name, body)
	t.metrics.called(name, err)
	return result, err
}

// CallQuietly is Call without metrics.
func (t *Transport) CallQuietly(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	if len(body)+len(name)+1 > rpc.MaxPayload {
		return nil, fmt.Errorf("call %s with %d bytes: %w", name, len(body), wire.ErrTooLarge)
	}
	if t.Life.Err() != nil {
		return nil, wire.ErrClosed
	}
	if id == t.Cfg.ID {
		m, ok := t.methods[name]
		if !ok {
			return nil, fmt.Errorf("%w: %q", wire.ErrNoMethod, name)
		}
		return t.handle(ctx, m, id, slices.Clone(body))
	}
	client, err := t.link(ctx, id)
	if err != nil {
		return nil, err
	}
	return client.Call(ctx, name, body)
}

// CallShort makes an internal call that should answer quickly.
func (t *Transport) CallShort(ctx context.Context, id, name string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	return t.Call(ctx, id, name, body)
}

// relayedKey marks the contexts of calls that come from an attached node, or go to one.
type relayedKey struct{}

// IsRelayed reports whether the context of a handler belongs to such a call.
func IsRelayed(ctx context.Context) bool { return ctx.Value(relayedKey{}) != nil }

// handle runs a handler, for this node or another one. It turns a panic into an error, so that one
// bad request does not crash the node.
func (t *Transport) handle(ctx context.Context, m *method, from string, body []byte) (result []byte, err error) {
	start := time.Now()
	defer func() {
		if p := recover(); p != nil {
			t.Logger.Error("handler panicked", "method", m.name, "node", from, "err", p, "stack", string(debug.Stack()))
			err = fmt.Errorf("%w: handler of %s panicked", wire.ErrInternal, m.name)
		}
		t.metrics.serves.WithLabelValues(m.name).Observe(time.Since(start).Seconds())
	}()
	return m.run(ctx, from, body)
}

// linkDown reports a broken connection to Config.OnLinkDown.
func (t *Transport) linkDown(id string) {
	if t.Cfg.OnLinkDown != nil && id != "" && id != t.Cfg.ID {
		t.Life.Go(func() { t.Cfg.OnLinkDown(id) })
	}
}

const (
	// The pause after a failed dial grows from RedialMin to RedialMax.
	RedialMin = 50 * time.Millisecond
	RedialMax = time.Second
	// idleLink is how long an unused link to or from a light node stays open. Otherwise every pair of nodes
	// would end up exchanging pings.
	idleLink = 5 * time.Second
)

var errMoved = errors.New("the node has moved to another address")

var errIdle = errors.New("the link was not used")

// link returns the open link to a node. If there is none, it dials.
func (t *Transport) link(ctx context.Context, id string) (*rpc.Client, error) {
	for {
		addr, ok := t.Peers.Addr(id)
		if !ok {
			return nil, fmt.Errorf("%w: %w: %s", wire.ErrUnreachable, wire.ErrUnknownMember, id)
		}
		if t.Self.IsAttached() { // so that a link from before counts as one to another address
			addr += " through the gateway"
		}
		t.mu.Lock()
		slot := t.slots[id]
		if slot == nil {
			slot = &linkSlot{}
			t.slots[id] = slot
		}
		if slot.client != nil && slot.addr == addr && !slot.client.IsClosed() {
			client := slot.client
			slot.used = true
			t.mu.Unlock()
			return client, nil
		}
		if slot.err != nil && slot.addr == addr && time.Now().Before(slot.retry) {
			err := slot.err
			t.mu.Unlock()
			return nil, err
		}
		if slot.dialing == nil {
			if !t.Life.TryGo(func() { t.dial(id, addr, slot) }) {
				t.mu.Unlock()
				return nil, wire.ErrClosed
			}
			slot.dialing = make(chan struct{})
		}
		dialing := slot.dialing
		t.mu.Unlock()
		if !loops.Wait(ctx, dialing) {
			return nil, fmt.Errorf("%w: %w", wire.ErrUnreachable, context.Cause(ctx))
		}
	}
}

// dial opens the link of a slot and serves it until it breaks. It continues if the caller that
// triggered it gives up, because others may also be waiting for it.
func (t *Transport) dial(id, addr string, slot *linkSlot) {
	ctx, cancel := context.WithTimeout(t.Life, DialTimeout)
	conn, r, err := t.dialNode(ctx, wire.ProtoCall, id, addr)
	cancel()
	var client *rpc.Client
	if err == nil {
		client = rpc.NewClient(conn, r, id, t.Cfg.Timing.Keepalive)
	}

	t.mu.Lock()
	old := slot.client
	close(slot.dialing)
	slot.dialing, slot.client, slot.addr, slot.err = nil, client, addr, err
	if err != nil {
		slot.pause = min(max(2*slot.pause, RedialMin), RedialMax)
		slot.retry = time.Now().Add(slot.pause)
	} else {
		slot.pause = 0
	}
	t.mu.Unlock()
	if old != nil {
		old.Close(errMoved)
	}
	if err != nil {
		t.Logger.Debug("dial failed", "node", id, "addr", addr, "err", err)
		return
	}
	ended := make(chan struct{})
	var idle atomic.Bool
	t.Life.Go(func() {
		if t.awaitIdle(id, slot, client, ended) {
			idle.Store(true)
			client.Close(errIdle)
		}
	})
	err = client.Run()
	close(ended)
	t.mu.Lock()
	if slot.client == client {
		slot.client = nil // frees its buffers
	}
	t.mu.Unlock()
	if t.Life.Err() == nil && !idle.Load() {
		t.Logger.Debug("link to node ended", "node", id, "addr", addr, "err", err)
		t.linkDown(id)
	}
}

// awaitIdle waits until a link to or from a light node is unused, and takes it out of its slot. It returns false
// if ended is closed first.
func (t *Transport) awaitIdle(id string, slot *linkSlot, client *rpc.Client, ended <-chan struct{}) bool {
	for {
		select {
		case <-ended:
			return false
		case <-time.After(idleLink - time.Second + t.Self.UntilBeat(time.Second)):
		}
		light := t.Self.IsLight() || t.Peers.Get(id).IsLight()
		t.mu.Lock()
		idle := light && slot.client == client && !slot.used && !client.HasCalls()
		if slot.used = false; idle {
			slot.client = nil
		}
		t.mu.Unlock()
		if idle {
			return true
		}
	}
}

// Listen binds the cluster port.
func (t *Transport) Listen() (err error) {
	if t.listener, err = t.Cfg.Network.Listen(t.Cfg.Addr); err != nil {
		return settings.ListenError("--cluster", t.Cfg.Addr, err)
	}
	return nil
}

// Advertised returns the address that other nodes use to reach the cluster port. Gossip must be open.
func (t *Transport) Advertised() string {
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
func (t *Transport) Run(ctx context.Context) {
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
func (t *Transport) handleConn(ctx context.Context, raw net.Conn) {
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
func (t *Transport) ServeConn(ctx context.Context, conn net.Conn, from Caller, accepted func()) {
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
		switch from.ID = h.ID; proto {
		case wire.ProtoCall:
			t.serve(ctx, conn, r, from)
		case wire.ProtoTunnel:
			if from.Invited {
				buffered = &invitedConn{Conn: buffered, id: from.ID}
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
func (t *Transport) checkHello(proto byte, h wire.Hello) *rpc.Error {
	own := t.Self.ClusterID()
	switch {
	case h.Expect != "" && h.Expect != t.Cfg.ID:
		return wire.ErrReplaced
	case proto == wire.ProtoTunnel && loops.IsClosed(t.tunnels.closed):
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
func (t *Transport) answerHello(conn net.Conn, proto byte, r *bufio.Reader, from Caller) (wire.Hello, bool) {
	h, err := wire.ReadHello(r)
	if err == nil && from.ID != "" && from.ID != h.ID {
		err = fmt.Errorf("node %q uses the certificate of node %q", h.ID, from.ID)
	}
	if err == nil && from.Invited && !t.admits(from.ID) {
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
	} else if !from.Relayed { // an attached node knows nothing about logs
		t.Hooks.OnHello(h) // only after checkHello, because h may be meant for another node
	}
	return h, wire.WriteHello(conn, 0, answer) == nil && refusal == nil
}

// serve answers the calls of a node until its connection ends.
func (t *Transport) serve(ctx context.Context, conn net.Conn, r *bufio.Reader, who Caller) {
	from := who.ID
	if who.Relayed {
		ctx = context.WithValue(ctx, relayedKey{}, true)
	}
	defer t.addIncoming(from)()
	used, err := rpc.Serve(ctx, conn, r, t.Cfg.Timing.Keepalive,
		func(ctx context.Context, name, body []byte) ([]byte, error) {
			if who.Invited {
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

// InvitedMethods returns the methods of the cluster itself that invited nodes may call.
func InvitedMethods() []string { return []string{wire.MethodRead, wire.MethodRoster} }

// invitedMethod returns the method that an invited node has called, or ErrForbidden.
func (t *Transport) invitedMethod(from, name string) (*method, error) {
	run := t.Cfg.InvitedHandlers[name]
	switch {
	case !t.admits(from):
		return nil, fmt.Errorf("node %s has no credential: %w", from, wire.ErrUnreachable)
	case slices.Contains(InvitedMethods(), name):
		return t.methods[name], nil
	case run == nil:
		return nil, fmt.Errorf("%w: %q", wire.ErrForbidden, name)
	}
	return &method{name, run}, nil
}

func (t *Transport) admits(id string) bool {
	return t.Cfg.Visitors != nil && t.Cfg.Visitors.IsAdmitted(id)
}

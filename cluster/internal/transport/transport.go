// Package transport connects a node to the others. It accepts connections on the cluster port, checks
// who is there, and keeps one link to each node for calls. Raft, tunnels and gateways get their
// connections from it.
package transport

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
	"pytasks/cluster/secret"
)

// method is a handler with its name.
type method struct {
	name string
	run  settings.Handler
}

// Hooks leads to the parts that are built on the transport.
type Hooks struct {
	// OpenRoute opens a connection to or from an attached node.
	OpenRoute func(ctx context.Context, way wire.Route) (net.Conn, error)
	// Gateway takes over a connection that attaches, redeems or is relayed. It calls accepted once it
	// knows the caller.
	Gateway func(ctx context.Context, proto byte, conn net.Conn, from Caller, accepted func())
	// OnHello receives each hello that came directly from a node and was accepted.
	OnHello func(wire.Hello)
	// OnRefused is called, on its own goroutine, when the address of a live node has refused a connection.
	OnRefused func(id string)
}

// Transport is a node's cluster port, and its connections to the ports of the others.
type Transport struct {
	membership.Local
	linkTable
	// Hooks must be set before the first connection.
	Hooks Hooks

	methods       map[string]*method // fixed after Handle
	listener      net.Listener       // nil until Listen
	raft, tunnels *queue
	conns         openConns
	handshakes    pendingHandshakes
	metrics       *callMetrics
}

// New returns a transport that can dial, but does not listen yet.
func New(local membership.Local) *Transport {
	t := &Transport{Local: local, methods: map[string]*method{}, raft: newQueue(), tunnels: newQueue()}
	t.slots, t.incoming = map[string]*linkSlot{}, map[string]int{}
	t.conns.conns, t.metrics = map[net.Conn]struct{}{}, newCallMetrics()
	return t
}

// Handle adds methods that other nodes may call. Call it before the first connection.
func (t *Transport) Handle(handlers map[string]settings.Handler) {
	for name, run := range handlers {
		t.methods[name] = &method{name, run}
	}
}

// Methods returns the names of all methods that this node serves, sorted.
func (t *Transport) Methods() []string { return slices.Sorted(maps.Keys(t.methods)) }

// Tunnels returns the listener for the connections that other nodes open with DialTunnel.
func (t *Transport) Tunnels() net.Listener { return t.tunnels }

// RaftConns returns the listener for the connections that other nodes open with DialRaft.
func (t *Transport) RaftConns() net.Listener { return t.raft }

// Metrics returns the metrics of calls.
func (t *Transport) Metrics() []prometheus.Collector {
	return []prometheus.Collector{t.metrics.calls, t.metrics.serves}
}

// hello introduces this node to the one with the given id.
func (t *Transport) hello(id string) wire.Hello {
	return wire.Hello{
		Levels: t.Self.Levels(), Cluster: t.Self.ClusterID(), ID: t.Cfg.ID, Boot: t.Cfg.Boot,
		Known: t.Peers.Get(id).Committed,
	}
}

// Close closes the port and all connections. Call it after Life has ended. It is safe to call twice.
func (t *Transport) Close() {
	t.tunnels.Close()
	t.raft.Close()
	if t.listener != nil {
		t.listener.Close()
	}
	t.conns.close()
}

// linkSlot holds the link to one other node, or the reason why there is none.
type linkSlot struct {
	client  *rpc.Client   // nil means none
	addr    string        // the address that client and err refer to
	dialing chan struct{} // closed when the running dial ends; nil means none
	err     error         // from the last dial
	pause   time.Duration // backoff; no new dial before retry
	retry   time.Time
	used    bool // since awaitIdle last looked
}

// linkTable holds one link for each node that this one has called.
type linkTable struct {
	mu       sync.Mutex
	slots    map[string]*linkSlot // guarded by mu
	incoming map[string]int       // open connections over which other nodes call this one, by id; guarded by mu
}

// addIncoming counts a connection that another node has opened. The caller must call done when it
// has ended.
func (t *linkTable) addIncoming(id string) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.incoming[id]++
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.incoming[id]--; t.incoming[id] == 0 {
			delete(t.incoming, id)
		}
	}
}

// Forget drops the slot of a node, unless it is in use.
func (t *linkTable) Forget(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if slot := t.slots[id]; slot != nil && slot.client == nil && slot.dialing == nil {
		delete(t.slots, id)
	}
}

// RetryNow ends the pauses after failed dials, because there is a new way to reach the nodes.
func (t *linkTable) RetryNow() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, slot := range t.slots {
		slot.retry, slot.pause = time.Time{}, 0
	}
}

// HasIncoming reports whether a node has a connection open over which it calls this one.
func (t *linkTable) HasIncoming(id string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.incoming[id] > 0
}

// visitorProtocol is the TLS protocol for which a caller without the secret asks. Such a connection can
// only redeem or attach.
const visitorProtocol = "pytasks-visitor/1"

// secureAccepted starts TLS on an accepted connection. Without an identity, it returns the connection unchanged.
func (t *Transport) secureAccepted(conn net.Conn) (net.Conn, Caller, error) {
	if t.Cfg.Identity == nil {
		return conn, Caller{}, nil
	}
	secure := tls.Server(rpc.BelowTLS(conn), t.serverTLS())
	if err := secure.Handshake(); err != nil { // the connection has a deadline
		return nil, Caller{}, err
	}
	state := secure.ConnectionState()
	id, _ := secret.PeerID(state)
	return secure, Caller{ID: id, Visitor: state.NegotiatedProtocol == visitorProtocol}, nil
}

// secureDialled starts TLS on a connection to the expected node; "" accepts any node. After an
// error it returns the original connection.
func (t *Transport) secureDialled(conn net.Conn, expect string) (net.Conn, error) {
	if t.Cfg.Identity == nil {
		return conn, nil
	}
	secure := tls.Client(rpc.BelowTLS(conn), t.Cfg.Identity.Client())
	if err := secure.Handshake(); err != nil { // the connection has a deadline
		if otherCluster(err) {
			t.Warnings.AuthFailed("dials", conn.RemoteAddr().String()+": "+err.Error())
		}
		return conn, err
	}
	if id, ok := secret.PeerID(secure.ConnectionState()); ok && expect != "" && id != expect {
		return conn, fmt.Errorf("%w: node %s answered", wire.ErrReplaced, id)
	}
	return secure, nil
}

// otherCluster reports whether a handshake failed because the other side does not belong to this
// cluster. A closed or slow connection does not count: members that are stopping and health checks
// cause those, too.
func otherCluster(err error) bool {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, os.ErrDeadlineExceeded) {
		return false
	}
	var op *net.OpError
	return !errors.As(err, &op) || op.Op == "remote error" // the other side rejected this node's certificate
}

// serverTLS returns the configuration for accepting connections of members and of visitors.
func (t *Transport) serverTLS() *tls.Config {
	config := t.Cfg.Identity.Server()
	if t.Cfg.Visitors == nil {
		return config
	}
	config = config.Clone()
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !slices.Equal(hello.SupportedProtos, []string{visitorProtocol}) {
			return nil, nil
		}
		return &tls.Config{
			MinVersion: tls.VersionTLS13, NextProtos: []string{visitorProtocol}, SessionTicketsDisabled: true,
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.Cfg.Visitors.Certificate() },
		}, nil
	}
	return config
}

// VisitorTLS returns the configuration with which a visitor opens connections.
func VisitorTLS(authority [32]byte) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{visitorProtocol},
		InsecureSkipVerify: true, // VerifyConnection checks the certificate
		VerifyConnection: func(s tls.ConnectionState) error {
			chain := s.PeerCertificates
			if s.NegotiatedProtocol != visitorProtocol || len(chain) != 2 ||
				sha256.Sum256(chain[1].RawSubjectPublicKeyInfo) != authority {
				return wire.ErrWrongAuthority
			}
			roots := x509.NewCertPool()
			roots.AddCert(chain[1])
			if _, err := chain[0].Verify(x509.VerifyOptions{Roots: roots}); err != nil {
				return fmt.Errorf("%w; check the clocks of both machines", err)
			}
			return nil
		},
	}
}

// DialTimeout limits the time for a connection and its handshake.
const DialTimeout = 3 * time.Second

// dialNode calls dialOnce and records in the peer list whether the node answered.
func (t *Transport) dialNode(ctx context.Context, proto byte, expect, addr string) (net.Conn, *bufio.Reader, error) {
	conn, r, _, err := t.dialOnce(ctx, proto, expect, addr)
	switch {
	case err == nil:
		t.Peers.MarkAnswered(expect, "")
	case (errors.Is(err, wire.ErrRefused) || errors.Is(err, wire.ErrReplaced)) && t.Peers.Get(expect).Alive:
		t.Life.Go(func() { t.Hooks.OnRefused(expect) }) // takes too long for the caller
	}
	return conn, r, err
}

// dialOnce connects to a node and exchanges hellos. ctx must have a deadline, which covers both.
func (t *Transport) dialOnce(ctx context.Context, proto byte, expect, addr string) (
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

// DialError means that there was no TCP connection.
type DialError struct{ error }

func (e *DialError) Unwrap() error { return e.error }

// DialDirect connects to addr and starts TLS. ctx must have a deadline, which stays on the connection.
func (t *Transport) DialDirect(ctx context.Context, expect, addr string) (net.Conn, error) {
	conn, err := t.Cfg.Network.Dial(ctx, addr)
	if err != nil {
		reason := wire.ErrUnreachable
		if errors.Is(err, syscall.ECONNREFUSED) {
			reason = wire.ErrRefused
		}
		return nil, &DialError{fmt.Errorf("dial %s: %w: %w", addr, reason, err)}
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
func (t *Transport) exchangeHellos(conn net.Conn, proto byte, expect string, deadline time.Time, relayed bool) (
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
func (t *Transport) DialTunnel(ctx context.Context, id string) (net.Conn, error) {
	addr, ok := t.Peers.Addr(id)
	if !ok {
		return nil, fmt.Errorf("%w: %w: %s", wire.ErrUnreachable, wire.ErrUnknownMember, id)
	}
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	conn, r, _, err := t.dialOnce(ctx, wire.ProtoTunnel, id, addr)
	if err != nil {
		return nil, err
	}
	return &bufferedConn{Conn: conn, r: r}, nil
}

// DialRaft opens a connection to the listener that RaftConns returns on another node.
func (t *Transport) DialRaft(id, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(t.Life, DialTimeout)
	defer cancel()
	conn, r, err := t.dialNode(ctx, wire.ProtoRaft, id, addr)
	if err != nil {
		return nil, err
	}
	return &bufferedConn{Conn: conn, r: r}, nil
}

// Greet exchanges hellos on a new connection, and closes it. With a refusal, it also returns the hello.
func (t *Transport) Greet(ctx context.Context, id, addr string) (wire.Hello, error) {
	ctx, cancel := context.WithTimeout(ctx, DialTimeout)
	defer cancel()
	defer context.AfterFunc(t.Life, cancel)()
	conn, _, h, err := t.dialOnce(ctx, wire.ProtoCall, id, addr)
	if err == nil {
		conn.Close()
		t.Peers.MarkAnswered(id, "")
	}
	return h, err
}

// callMetrics counts calls.
type callMetrics struct {
	calls  *prometheus.CounterVec   // by method and code
	serves *prometheus.HistogramVec // by method

	mu    sync.Mutex
	codes map[string]bool // error codes that have a time series; guarded by mu
}

// maxCodes limits the error codes that get their own time series, because other nodes choose the
// codes. All further ones count as otherCode.
const (
	maxCodes  = 64
	otherCode = "other"
)

func newCallMetrics() *callMetrics {
	return &callMetrics{
		codes: map[string]bool{},
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "pytasks_cluster_calls_total",
			Help: "Calls to other nodes, by method and error code (ok = no error).",
		}, []string{"method", "code"}),
		serves: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "pytasks_cluster_handler_seconds",
			Help:    "Duration of handlers for calls between nodes.",
			Buckets: prometheus.ExponentialBuckets(0.0001, 2.5, 14), // 0.1 ms to 15 s
		}, []string{"method"}),
	}
}

func (m *callMetrics) called(method string, err error) {
	code := "ok"
	if err != nil {
		code = m.codeLabel(rpc.CodeOf(err))
	}
	m.calls.WithLabelValues(method, code).Inc()
}

// codeLabel returns the code, or otherCode if too many codes have a time series.
func (m *callMetrics) codeLabel(code string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.codes[code] && len(m.codes) >= maxCodes {
		return otherCode
	}
	m.codes[code] = true
	return code
}

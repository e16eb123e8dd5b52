package cluster

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/cluster/internal/transport"
	"pytasks/cluster/internal/wire"
)

// doorman admits the nodes whose credential is their id, until they are revoked.
type doorman struct {
	certificate *tls.Certificate
	authority   [32]byte
	revoked     sync.Map
}

func newDoorman(t *testing.T) *doorman {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	parsed, _ := x509.ParseCertificate(der)
	return &doorman{
		certificate: &tls.Certificate{Certificate: [][]byte{der, der}, PrivateKey: key},
		authority:   sha256.Sum256(parsed.RawSubjectPublicKeyInfo),
	}
}

func (d *doorman) Certificate() (*tls.Certificate, error) { return d.certificate, nil }

func (d *doorman) Redeem(_ context.Context, request []byte) ([]byte, error) {
	return append([]byte("welcome, "), request...), nil
}

func (d *doorman) Authenticate(_ context.Context, id string, credential []byte) error {
	if string(credential) != id || !d.IsAdmitted(id) {
		return ErrRemoved
	}
	return nil
}

func (d *doorman) IsAdmitted(id string) bool {
	_, revoked := d.revoked.Load(id)
	return !revoked
}

func whoCalls(_ context.Context, from string, _ []byte) ([]byte, error) { return []byte(from), nil }

func (d *doorman) config(t testing.TB, name string) Config {
	cfg := patient(t, name)
	cfg.Levels = Levels{Light: 1, Attach: 1}
	cfg.Visitors = d
	cfg.Handlers, cfg.InvitedHandlers = map[string]Handler{"who": whoCalls}, map[string]Handler{"who": whoCalls}
	return cfg
}

// invited returns the configuration of an invited node, and a count of its open connections.
func (d *doorman) invited(t *testing.T, name string, nodes ...*testNode) (Config, *atomic.Int32) {
	cfg, conns := d.config(t, name), new(atomic.Int32)
	cfg.Secrets, cfg.Visitors = nil, nil
	cfg.Invitation = &Invitation{Authority: d.authority, Credential: []byte(cfg.ID)}
	for _, n := range nodes {
		cfg.Invitation.Addrs = append(cfg.Invitation.Addrs, n.local.Self.Addr)
	}
	cfg.Network.Listen = func(string) (net.Listener, error) { return nil, errors.New("an invited node opens no port") }
	cfg.Network.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		conns.Add(1)
		return &countedConn{conn, sync.OnceFunc(func() { conns.Add(-1) })}, nil
	}
	return cfg, conns
}

type countedConn struct {
	net.Conn
	closed func()
}

func (c *countedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

// closedPort is a listener that accepts connections only while open is set.
type closedPort struct {
	net.Listener
	open *atomic.Bool
}

func (l closedPort) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil || l.open.Load() {
			return conn, err
		}
		conn.Close()
	}
}

func behindFirewall(cfg Config, open *atomic.Bool) Config {
	cfg.Network.Listen = func(addr string) (net.Listener, error) {
		l, err := net.Listen("tcp", addr)
		return closedPort{l, open}, err
	}
	return cfg
}

func memberOf(n *testNode, id string) Member {
	members := n.Members()
	if i := slices.IndexFunc(members, func(m Member) bool { return m.ID == id }); i >= 0 {
		return members[i]
	}
	return Member{}
}

// waitAttached waits until the node and all others can call each other, and know who calls.
func waitAttached(t *testing.T, n *testNode, others []*testNode) {
	t.Helper()
	leader(t, append([]*testNode{n}, others...))
	for _, other := range others {
		eventually(t, "calls between "+n.cfg.Name+" and "+other.cfg.Name, func() bool {
			out, _ := n.Call(t.Context(), other.cfg.ID, "who", nil)
			in, _ := other.Call(t.Context(), n.cfg.ID, "who", nil)
			m := memberOf(other, n.cfg.ID)
			return string(out) == n.cfg.ID && string(in) == other.cfg.ID && m.Attached && m.Status == Alive && m.Role == Light
		})
	}
}

func TestInvitedNodeNeedsOneConnection(t *testing.T) {
	t.Parallel()
	d := newDoorman(t)
	nodes := trioOf(t, d.config)
	first := leader(t, nodes)
	cfg, conns := d.invited(t, "guest", first)
	guest := open(t, cfg)
	waitAttached(t, guest, nodes)
	if got := conns.Load(); got != 1 {
		t.Errorf("the node has %d connections, want 1", got)
	}
	other := followers(nodes, first)[0]
	if boot, err := other.Probe(t.Context(), cfg.ID); boot != 1 || err != nil {
		t.Errorf("Probe = %d, %v; want 1", boot, err)
	}
	go func() {
		if conn, err := other.Tunnels().Accept(); err == nil {
			id, _ := InvitedCaller(conn)
			_, _ = io.WriteString(conn, id)
			conn.Close()
		}
	}()
	tunnel, err := guest.DialTunnel(t.Context(), other.cfg.ID)
	if err != nil {
		t.Fatal(err)
	}
	if id, _ := io.ReadAll(tunnel); string(id) != cfg.ID {
		t.Errorf("the tunnel comes from %q, want the invited node", id)
	}

	first.Close() // its gateway, its leader, and the only address in its invitation
	nodes = followers(nodes, first)
	waitAttached(t, guest, nodes)

	guest.Close()
	for _, n := range nodes {
		eventually(t, "the node is gone", func() bool { return memberOf(n, cfg.ID).Status != Alive })
		if _, err := n.Probe(t.Context(), cfg.ID); !errors.Is(err, ErrUnreachable) || errors.Is(err, ErrRefused) {
			t.Errorf("Probe: err = %v, but a closed connection does not prove that a process has ended", err)
		}
	}
	cfg.Boot++
	guest = open(t, cfg)
	waitAttached(t, guest, nodes)
	if err := guest.Leave(t.Context()); err != nil {
		t.Errorf("Leave: %v", err)
	}
}

func TestInvitedNodeIsConfined(t *testing.T) {
	t.Parallel()
	d := newDoorman(t)
	nodes, log := loggedTrio(t, d.config)
	cfg, _ := d.invited(t, "guest", nodes[0])
	guest := open(t, cfg)
	waitAttached(t, guest, nodes)
	for _, n := range nodes[:2] { // its gateway, and a node behind that
		for _, name := range n.Methods() {
			if name == "who" || slices.Contains(n.OwnInvitedMethods(), name) {
				continue
			}
			if _, err := guest.Call(t.Context(), n.cfg.ID, name, nil); !errors.Is(err, ErrForbidden) {
				t.Errorf("%s on %s: err = %v, want %v", name, n.cfg.Name, err, ErrForbidden)
			}
		}
		own := wire.Hello{Levels: guest.local.Self.Levels(), Cluster: guest.local.Self.ClusterID(), ID: cfg.ID, Boot: 1, Known: 1 << 60}
		voter := own
		voter.ID = nodes[2].cfg.ID
		for what, c := range map[string]struct {
			proto byte
			hello wire.Hello
			ok    bool
		}{
			"a call with a wrong length of the log": {wire.ProtoCall, own, true},
			"raft":                                  {wire.ProtoRaft, own, false},
			"a call as a voter":                     {wire.ProtoCall, voter, false},
			"a route of its own":                    {wire.ProtoRoute, own, false},
		} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			conn, err := guest.client.OpenRoute(ctx, wire.Route{From: c.hello.ID, To: n.cfg.ID})
			if cancel(); err != nil {
				t.Fatal(err)
			}
			_ = wire.WriteHello(conn, c.proto, c.hello)
			if _, err := wire.ReadHello(bufio.NewReader(conn)); (err == nil) != c.ok {
				t.Errorf("%s on %s: err = %v", what, n.cfg.Name, err)
			}
			conn.Close()
		}
		if log.count(olderDisk) > 0 {
			t.Errorf("%s believes the invited node that its log was longer", n.cfg.Name)
		}
	}
	for _, proto := range []byte{wire.ProtoCall, wire.ProtoRaft, wire.ProtoTunnel} {
		conn, err := tls.Dial("tcp", nodes[0].local.Self.Addr, transport.VisitorTLS(d.authority))
		if err != nil {
			t.Fatal(err)
		}
		_ = wire.WriteHello(conn, proto, wire.Hello{Levels: guest.local.Self.Levels(), Cluster: guest.local.Self.ClusterID(), ID: cfg.ID})
		if _, err := wire.ReadHello(bufio.NewReader(conn)); err == nil {
			t.Errorf("a visitor got a connection of kind %c", proto)
		}
		conn.Close()
	}

	d.revoked.Store(cfg.ID, true)
	if _, err := guest.Call(t.Context(), nodes[1].cfg.ID, "who", nil); err == nil {
		t.Error("a call succeeded after the credential was revoked")
	}
	if err := <-guest.fatal; !errors.Is(err, ErrRemoved) {
		t.Errorf("the node stopped with %v, want %v", err, ErrRemoved)
	}

	namesake, _ := d.invited(t, nodes[1].cfg.Name, nodes[0])
	if err := <-open(t, namesake).fatal; !errors.Is(err, ErrNameTaken) {
		t.Errorf("with the name of a voter: err = %v, want %v", err, ErrNameTaken)
	}
	double, _ := d.invited(t, "double", nodes[0])
	double.ID, double.Invitation.Credential = nodes[1].cfg.ID, []byte(nodes[1].cfg.ID)
	n := open(t, double)
	eventually(t, "the id of a voter is refused", func() bool { return strings.Contains(n.WaitingReason(), "has the id") })
}

func TestRedeem(t *testing.T) {
	t.Parallel()
	d := newDoorman(t)
	n := open(t, d.config(t, "a"))
	addrs := []string{lasting(t, "nobody").Addr, n.local.Self.Addr}
	if got, err := Redeem(t.Context(), Network{}, addrs, d.authority, []byte("ann")); string(got) != "welcome, ann" {
		t.Errorf("Redeem = %q, %v", got, err)
	}
	if _, err := Redeem(t.Context(), Network{}, addrs, newDoorman(t).authority, nil); !errors.Is(err, ErrWrongAuthority) {
		t.Errorf("another authority: err = %v, want %v", err, ErrWrongAuthority)
	}
	if _, err := Redeem(t.Context(), Network{}, addrs, d.authority, make([]byte, 4<<10+1)); err == nil {
		t.Error("a request above the limit was answered")
	}
}

func TestUnreachableNodes(t *testing.T) {
	t.Parallel()
	d := newDoorman(t)
	nodes := trioOf(t, d.config)
	start := func(name string, temporary bool, port *atomic.Bool) *testNode {
		cfg := behindFirewall(d.config(t, name), port)
		cfg.Join, cfg.Temporary = gossipAddrs(nodes), temporary
		return open(t, cfg)
	}
	var closed, opened, later atomic.Bool
	opened.Store(true)
	office, server, ordinary := start("office", true, &closed), start("server", true, &opened), start("d", false, &later)

	waitAttached(t, office, nodes)
	if leader(t, append([]*testNode{server}, nodes...)); server.IsAttached() {
		t.Error("a temporary node that others can reach has left gossip")
	}
	eventually(t, "the others know that d is unreachable", func() bool { return memberOf(nodes[0], ordinary.cfg.ID).Unreachable })
	if why := ordinary.Unreachable(); !strings.Contains(why, ordinary.local.Self.Addr) || nodes[0].IsMember(ordinary.cfg.ID) {
		t.Errorf("Unreachable = %q, want its address, and the node must not be a member", why)
	}
	later.Store(true)
	eventually(t, "d is a member", func() bool {
		m := memberOf(nodes[0], ordinary.cfg.ID)
		return m.Role == Nonvoter && !m.Unreachable
	})

	opened.Store(false)
	server.reach.Doubt()
	waitAttached(t, server, nodes)
}

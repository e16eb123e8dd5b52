package doctor

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"pytasks/cluster"
	"pytasks/cluster/secret"
	"pytasks/node/datadir"
	"pytasks/node/security"
)

// networkTimeout limits each lookup of a name, and each connection.
const networkTimeout = 5 * time.Second

// checkPorts checks that the node can listen at its addresses, unless it is running.
func (d *doctor) checkPorts() {
	if datadir.InUse(d.Node.DataDir) {
		d.say("ports", OK, "", "not tried, because the node is running")
		return
	}
	free := true
	for _, port := range []struct{ flag, network, addr string }{
		{"--http", "tcp", d.Node.HTTP}, {"--cluster", "tcp", d.Node.Cluster},
		{"--gossip", "tcp", d.Node.Gossip}, {"--gossip", "udp", d.Node.Gossip},
	} {
		if d.Node.Invited != nil && port.flag != "--http" { // it opens no other port
			break
		}
		err := tryListen(port.network, port.addr)
		if err == nil || port.network == "udp" && !free {
			continue
		}
		status := Problem
		if d.Node.DataPool != "" && errors.Is(err, syscall.EADDRINUSE) {
			status = Warning // probably by the node of this container, whose directory is unknown
		}
		d.say("ports", status, "", "%v", cluster.ListenError(port.flag, port.addr, err))
		free = false
	}
	if free && d.Node.Invited != nil {
		d.say("ports", OK, "", "%s is free", d.Node.HTTP)
	} else if free {
		d.say("ports", OK, "", "%s, %s and %s are free", d.Node.HTTP, d.Node.Gossip, d.Node.Cluster)
	}
}

func tryListen(network, addr string) error {
	if network == "udp" {
		conn, err := net.ListenPacket(network, addr)
		if err != nil {
			return err
		}
		return conn.Close()
	}
	listener, err := net.Listen(network, addr)
	if err != nil {
		return err
	}
	return listener.Close()
}

// peer is the result of trying one address of --join.
type peer struct {
	name   string // as the operator wrote it, with the IP address if that differs
	err    error  // nil if a node of the cluster answered
	remedy string
	addr   netip.AddrPort
	keys   [][]byte // of gossip, the one that the node has answered first
}

// checkJoin checks that the node would find its cluster. One node that answers is enough.
func (d *doctor) checkJoin(ctx context.Context) {
	if d.Node.Invitation != nil {
		d.checkInvitation(ctx)
		return
	}
	secrets, err := d.secrets()
	if err != nil {
		d.say("join", Problem, "", "%v", err)
		return
	}
	tried := make([][]peer, len(d.Node.Join))
	var wg sync.WaitGroup
	for i, addr := range d.Node.Join {
		wg.Go(func() { tried[i] = d.tryJoinAddr(ctx, addr, secrets) })
	}
	wg.Wait()
	peers := slices.Concat(tried...)
	if len(peers) == 0 {
		d.say("join", OK, "", "--join names no other node")
		return
	}
	found := slices.ContainsFunc(peers, func(p peer) bool { return p.err == nil })
	// Somebody has to be the first, when a cluster is created or when all of it was stopped.
	_, noIdentity := os.Stat(filepath.Join(d.Node.DataDir, datadir.IdentityFile))
	mayBeFirst := d.Node.BootstrapExpect > 0 || noIdentity == nil
	for _, p := range peers {
		switch {
		case p.err == nil:
			d.say("join", OK, "", "a node of this cluster answers at %s", p.name)
		case d.Node.Temporary && errors.Is(p.err, errSilent) && isRemote(p):
			d.say("join", Warning, p.remedy+" With the right secret, a temporary node also works without UDP.",
				"%s: %v", p.name, p.err)
		case found, mayBeFirst && errors.Is(p.err, syscall.ECONNREFUSED):
			d.say("join", Warning, p.remedy, "%s: %v", p.name, p.err)
		default:
			d.say("join", Problem, p.remedy, "%s: %v", p.name, p.err)
		}
	}
	witness := slices.IndexFunc(peers, func(p peer) bool { return p.err == nil && isRemote(p) })
	if witness >= 0 && !d.Node.Temporary && !datadir.InUse(d.Node.DataDir) {
		d.checkInbound(peers[witness])
	}
}

// isRemote reports whether a peer is on another machine.
func isRemote(p peer) bool { return cluster.FindRoute([]string{p.addr.String()}).Remote != "" }

// checkInvitation checks the way to the cluster and its fingerprint. It does not send the invitation, which would
// use it up.
func (d *doctor) checkInvitation(ctx context.Context) {
	i := d.Node.Invitation
	addrs := strings.Join(i.Addrs, ", ")
	ctx, cancel := context.WithTimeout(ctx, 2*networkTimeout)
	defer cancel()
	switch _, err := cluster.Redeem(ctx, cluster.Network{}, i.Addrs, i.Authority, nil); {
	case errors.Is(err, cluster.ErrUnreachable), ctx.Err() != nil:
		d.say("join", Problem, "Check that the nodes run, and that firewalls allow TCP to one of these addresses.",
			"no node of the invitation's cluster answers at %s", addrs)
	default:
		d.say("join", OK, "", "the invitation's cluster answers; `pytasks start` finds out whether it is still valid")
	}
}

// secrets returns the cluster secrets that the node would accept. After a rotation, the newest one is
// only in its data directory.
func (d *doctor) secrets() ([]secret.Secret, error) {
	if len(d.Node.Join) == 0 {
		return nil, nil
	}
	saved, err := security.OpenSecrets(security.SecretsConfig{Dir: d.Node.DataDir, Given: d.Node.Secrets, Logger: d.log})
	switch {
	case errors.Is(err, os.ErrPermission): // checkDataDir has said so
		return d.Node.Secrets, nil
	case err != nil:
		return nil, err
	case saved.Ring() != nil:
		return saved.Ring().Secrets(), nil
	case d.TokenDir != "":
		return security.OpenLocalSecret(d.TokenDir, d.log).Ring().Secrets(), nil
	}
	return nil, nil
}

// tryJoinAddr tries each IP address of a host:port, except for the node's own.
func (d *doctor) tryJoinAddr(ctx context.Context, addr string, secrets []secret.Secret) []peer {
	host, portText, _ := net.SplitHostPort(addr) // the configuration is valid
	port, _ := strconv.Atoi(portText)
	ips, err := lookup(ctx, host)
	if err != nil {
		return []peer{{name: addr, err: err, remedy: "Correct the name in --join, or use an IP address."}}
	}
	ips = slices.DeleteFunc(ips, func(ip netip.Addr) bool { return d.isOwn(ctx, ip, portText) })
	peers := make([]peer, len(ips))
	var wg sync.WaitGroup
	for i, ip := range ips {
		target := netip.AddrPortFrom(ip, uint16(port))
		wg.Go(func() {
			peers[i] = tryPeer(ctx, target, secrets)
			peers[i].addr = target
			if peers[i].name = addr; target.String() != addr {
				peers[i].name += " (" + ip.String() + ")"
			}
		})
	}
	wg.Wait()
	return peers
}

func lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(ctx, networkTimeout)
	defer cancel()
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for i := range ips {
		ips[i] = ips[i].Unmap()
	}
	return ips, err
}

// isOwn reports whether the node itself gossips at this address.
func (d *doctor) isOwn(ctx context.Context, ip netip.Addr, port string) bool {
	ownHost, ownPort, _ := net.SplitHostPort(d.Node.Gossip)
	if port != ownPort {
		return false
	}
	if bound := net.ParseIP(ownHost); (ownHost == "" || bound.IsUnspecified()) &&
		tryListen("udp", netip.AddrPortFrom(ip, 0).String()) == nil {
		return true
	}
	return slices.ContainsFunc([]string{ownHost, d.Node.Advertise}, func(host string) bool {
		own, _ := lookup(ctx, host)
		return slices.Contains(own, ip)
	})
}

// tryPeer connects over TCP, and then asks for an answer over UDP. Gossip needs both.
func tryPeer(ctx context.Context, addr netip.AddrPort, secrets []secret.Secret) peer {
	dialer := net.Dialer{Timeout: networkTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", addr.String())
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return peer{err: cause(err), remedy: "Start the node there, and check that its --gossip has this address."}
	case os.IsTimeout(err):
		return peer{err: errors.New("no answer over TCP"), remedy: unreachable}
	case err != nil:
		return peer{err: cause(err), remedy: unreachable}
	}
	conn.Close()
	keys, err := ping(ctx, addr, secrets)
	if err != nil {
		return peer{err: err, remedy: "Check that both nodes have the same secret, that this is the --gossip port " +
			"of the other node, and that firewalls allow UDP on it."}
	}
	return peer{keys: keys}
}

const unreachable = "Check the address, that the machine is on, and that firewalls allow TCP and UDP on this port."

const (
	pingTimeout = time.Second
	pingTries   = 3 // UDP may lose a packet
)

var errSilent = errors.New("the port is open, but no node of this cluster answers")

// ping sends gossip's ping to a node, which answers only if it has one of the secrets. The node does
// not take the sender for a member. ping returns the keys of the secrets, with the right one first.
func ping(ctx context.Context, addr netip.AddrPort, secrets []secret.Secret) (keys [][]byte, err error) {
	for _, s := range secrets {
		keys = append(keys, s.GossipKey())
	}
	for try := 0; try < pingTries*max(1, len(keys)) && ctx.Err() == nil; try++ {
		err := pingOnce(addr, keys, nil)
		if !errors.As(err, new(memberlist.NoPingResponseError)) {
			return keys, err
		}
		if len(keys) > 1 {
			keys = append(keys[1:], keys[0])
		}
	}
	return nil, errSilent
}

// pingOnce sends one ping. See pingTransport for replyTo.
func pingOnce(addr netip.AddrPort, keys [][]byte, replyTo *net.UDPAddr) error {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return err
	}
	transport := &pingTransport{conn: conn, replyTo: replyTo, packets: make(chan *memberlist.Packet, 1)}
	transport.reader.Go(transport.read)
	defer transport.Shutdown()
	conf := memberlist.DefaultLANConfig()
	conf.Name, conf.LogOutput, conf.Transport = "doctor", io.Discard, transport
	conf.ProbeTimeout, conf.ProbeInterval = pingTimeout, 2*pingTimeout
	if len(keys) > 0 {
		conf.Keyring, _ = memberlist.NewKeyring(keys, keys[0]) // the lengths are valid
	}
	list, err := memberlist.Create(conf)
	if err != nil {
		return err
	}
	defer list.Shutdown()
	_, err = list.Ping("", conn.RemoteAddr())
	return err
}

// pingTransport is a memberlist.Transport that talks to one address and listens on no port. Without replyTo, it
// advertises port 0, so the answer comes back the way the ping went, also through NAT.
type pingTransport struct {
	conn    *net.UDPConn
	replyTo *net.UDPAddr
	packets chan *memberlist.Packet // capacity 1
	reader  sync.WaitGroup
}

// read passes the first packet on.
func (t *pingTransport) read() {
	buf := make([]byte, 2048)
	if n, err := t.conn.Read(buf); err == nil && n > 0 {
		t.packets <- &memberlist.Packet{Buf: buf[:n], From: t.conn.RemoteAddr(), Timestamp: time.Now()}
	}
}

func (t *pingTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	if t.replyTo != nil {
		return t.replyTo.IP, t.replyTo.Port, nil
	}
	return t.conn.LocalAddr().(*net.UDPAddr).IP, 0, nil
}

func (t *pingTransport) WriteTo(packet []byte, _ string) (time.Time, error) {
	_, err := t.conn.Write(packet)
	return time.Now(), err
}

func (t *pingTransport) DialTimeout(string, time.Duration) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}

func (t *pingTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *pingTransport) StreamCh() <-chan net.Conn           { return nil }

func (t *pingTransport) Shutdown() error {
	t.conn.Close() // a second call fails, which is harmless
	t.reader.Wait()
	return nil
}

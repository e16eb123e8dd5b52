package simnet

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	maxPacket  = 65507 // in bytes, as for UDP over IPv4
	maxPackets = 1024  // packets that may wait for the receiver
)

// transport implements memberlist.Transport.
type transport struct {
	host     *Host
	listener *listener
	addr     *net.UDPAddr
	packets  chan *memberlist.Packet
	closed   bool // guarded by Network.mu
}

// Gossip returns a memberlist.Transport at an address of the host, with packets and streams on the
// same port. Port 0 picks a free port. The logger only exists to match cluster.Network; nothing is
// logged.
func (h *Host) Gossip(bind string, _ *slog.Logger) (memberlist.Transport, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	l, err := h.listen(bind)
	if err != nil {
		return nil, fmt.Errorf("listen for gossip on %s: %w", bind, err)
	}
	port := uint16(l.addr.Port)
	t := &transport{
		host: h, listener: l, addr: net.UDPAddrFromAddrPort(netip.AddrPortFrom(h.machine.ip, port)),
		packets: make(chan *memberlist.Packet, maxPackets),
	}
	h.sockets[port] = t
	return t, nil
}

// FinalAdvertiseAddr returns the given address or, if there is none, the bound one.
func (t *transport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	if ip == "" {
		return t.addr.IP, t.addr.Port, nil
	}
	addr, err := netip.ParseAddr(ip)
	if err != nil {
		return nil, 0, fmt.Errorf("advertise address %q is not an IP", ip)
	}
	return addr.Unmap().AsSlice(), port, nil
}

// WriteTo sends one packet. It never blocks.
func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	now := time.Now()
	target, err := t.host.parse(addr)
	if err == nil && len(b) > maxPacket {
		err = syscall.EMSGSIZE
	}
	n := t.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if err == nil && t.closed {
		err = net.ErrClosed
	}
	if err != nil {
		to := net.UDPAddrFromAddrPort(target)
		return now, &net.OpError{Op: "write", Net: "udp", Source: t.addr, Addr: to, Err: err}
	}
	p := n.path(t.host.machine, n.machine(target.Addr()))
	d := &datagram{path: p, port: target.Port(), from: t.addr, body: append([]byte(nil), b...)}
	n.stats.Packets++
	p.count(len(b))
	d.send()
	if p.draw(p.settings().Duplicate) {
		n.stats.PacketsDuplicated++
		again := *d
		again.body = append([]byte(nil), b...) // the receiver owns its copy
		again.send()
	}
	return now, nil
}

// PacketCh returns the channel of incoming packets.
func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// DialTimeout opens a stream.
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return t.host.Dial(ctx, addr)
}

// StreamCh returns the channel of incoming streams.
func (t *transport) StreamCh() <-chan net.Conn { return t.listener.queue }

// Shutdown releases the port. It is safe to call twice.
func (t *transport) Shutdown() error {
	t.host.net.mu.Lock()
	defer t.host.net.mu.Unlock()
	t.close()
	return nil
}

func (t *transport) close() {
	if !t.closed {
		t.closed = true
		delete(t.host.sockets, uint16(t.addr.Port))
		t.listener.close()
	}
}

// datagram is a packet on its way.
type datagram struct {
	path *path
	port uint16
	from *net.UDPAddr
	body []byte
}

func (d *datagram) send() {
	p := d.path
	delay := p.delay()
	switch {
	case !p.closed && p.lost():
		p.net.stats.PacketsLost++
	case delay == 0 || p.closed:
		d.run(0)
	default:
		p.net.schedule(p.net.now()+delay, d)
	}
}

// run delivers the packet.
func (d *datagram) run(time.Duration) {
	n := d.path.net
	if d.path.closed {
		n.stats.PacketsCut++
		return
	}
	h := d.path.to.host
	if h == nil || h.sockets[d.port] == nil {
		return
	}
	select {
	case h.sockets[d.port].packets <- &memberlist.Packet{Buf: d.body, From: d.from, Timestamp: time.Now()}:
	default:
		n.stats.PacketsOverrun++
	}
}

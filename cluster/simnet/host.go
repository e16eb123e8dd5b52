package simnet

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"pytasks/cluster/internal/loops"
)

// firstPort is the first port used for port 0 and for outgoing connections.
const firstPort = 32768

// Host is a process at one address. After Crash it cannot do anything; Network.Host returns the
// next process at the same address. So leftover goroutines of a crashed node cannot send messages
// as the restarted one.
type Host struct {
	net       *Network
	machine   *machine
	gone      chan struct{}         // closed by Crash
	listeners map[uint16]*listener  // guarded by Network.mu
	sockets   map[uint16]*transport // guarded by Network.mu
}

// Listen listens at an address of the host: its own IP or an unspecified one. Port 0 picks a free
// port.
func (h *Host) Listen(addr string) (net.Listener, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	l, err := h.listen(addr)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", addr, err)
	}
	return l, nil
}

func (h *Host) listen(addr string) (*listener, error) {
	if h.crashed() {
		return nil, h.errCrashed()
	}
	bind, err := h.parse(addr)
	if err != nil {
		return nil, err
	}
	if !bind.Addr().IsUnspecified() && bind.Addr() != h.machine.ip {
		return nil, syscall.EADDRNOTAVAIL
	}
	port := bind.Port()
	if port == 0 {
		port = h.freePort()
	}
	if h.listeners[port] != nil {
		return nil, syscall.EADDRINUSE
	}
	l := &listener{
		host: h, addr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(bind.Addr(), port)),
		queue: make(chan net.Conn, backlog), done: make(chan struct{}),
	}
	h.listeners[port] = l
	return l, nil
}

// Crash ends the process with its listeners, packets and connections. The other ends see ECONNRESET
// if they can be reached. From then on the address refuses connections. The Host cannot be used any
// more; see Network.Host.
func (h *Host) Crash() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if h.crashed() {
		return
	}
	close(h.gone)
	h.machine.host = nil
	for _, l := range h.listeners {
		l.close()
	}
	for _, t := range h.sockets {
		t.close()
	}
	for _, p := range h.net.pathsOf(h.machine) {
		for _, s := range slices.Clone(p.pair.streams) {
			for _, c := range s.ends {
				if c.host == h {
					c.abort()
				}
			}
		}
	}
}

// Unplug disconnects the host in both directions, for this process and later ones, until Plug. To
// simulate a machine that is lost for good, also call Crash.
func (h *Host) Unplug() { h.plug(false) }

// Plug reverts Unplug.
func (h *Host) Plug() { h.plug(true) }

func (h *Host) plug(in bool) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.machine.unplugged = !in
	for _, p := range h.net.pathsOf(h.machine) {
		p.refresh()
	}
}

func (h *Host) crashed() bool { return h.machine.host != h }

func (h *Host) errCrashed() error {
	return fmt.Errorf("host %s crashed: %w", h.machine.ip, net.ErrClosed)
}

// freePort returns a port that is free for both streams and packets.
func (h *Host) freePort() uint16 {
	for {
		h.machine.lastPort = max(h.machine.lastPort+1, firstPort) // wraps around to firstPort
		p := h.machine.lastPort
		if h.listeners[p] == nil && h.sockets[p] == nil {
			return p
		}
	}
}

// parse parses host:port. Loopback addresses mean the host itself. For a dial, so do unspecified
// ones.
func (h *Host) parse(addr string) (netip.AddrPort, error) {
	host, portText, err := net.SplitHostPort(addr)
	if err != nil {
		return netip.AddrPort{}, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("address %s: the port is not a number below 65536", addr)
	}
	ip := netip.IPv4Unspecified()
	if host != "" {
		if ip, err = netip.ParseAddr(host); err != nil {
			return netip.AddrPort{}, &net.DNSError{
				Err: "simnet has no name resolution, use an IP", Name: host, IsNotFound: true,
			}
		}
	}
	if ip.IsLoopback() {
		ip = h.machine.ip
	}
	return netip.AddrPortFrom(ip.Unmap(), uint16(port)), nil
}

// backlog is how many connections may wait to be accepted. Further ones get no answer.
const backlog = 1024

// listener implements net.Listener.
type listener struct {
	host  *Host
	addr  *net.TCPAddr
	queue chan net.Conn
	done  chan struct{} // closed by close
}

// Accept waits for a connection.
func (l *listener) Accept() (net.Conn, error) {
	if !loops.IsClosed(l.done) {
		select {
		case c := <-l.queue:
			return c, nil
		case <-l.done:
		}
	}
	return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.addr, Err: net.ErrClosed}
}

// Close stops listening and resets connections that were not accepted.
func (l *listener) Close() error {
	l.host.net.mu.Lock()
	defer l.host.net.mu.Unlock()
	if loops.IsClosed(l.done) {
		return &net.OpError{Op: "close", Net: "tcp", Addr: l.addr, Err: net.ErrClosed}
	}
	l.close()
	return nil
}

// Addr returns the address that was bound.
func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) close() {
	if loops.IsClosed(l.done) {
		return
	}
	close(l.done)
	delete(l.host.listeners, uint16(l.addr.Port))
	for {
		select {
		case c := <-l.queue:
			c.(*conn).abort()
		default:
			return
		}
	}
}

// enqueue queues a new connection for Accept, or resets it.
func (l *listener) enqueue(c *conn) {
	if loops.IsClosed(l.done) {
		c.abort()
		return
	}
	select {
	case l.queue <- c:
	default:
		c.abort()
	}
}

const (
	firstDialRetry = time.Second // doubles with each attempt
	dialTries      = 7           // like Linux, which gives up after 127 s
)

// Dial connects to host:port, where host is an IP. The error wraps syscall.ECONNREFUSED if the
// other host is up but does not listen on the port, syscall.ETIMEDOUT if there was no answer for
// two minutes, or ctx.Err().
func (h *Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	target, err := h.parse(addr)
	if err == nil {
		if target.Addr().IsUnspecified() {
			target = netip.AddrPortFrom(h.machine.ip, target.Port())
		}
		var c *conn
		if c, err = h.connect(ctx, target); err == nil {
			return c, nil
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(target), Err: err}
}

// DialContext is Dial with the signature of http.Transport.DialContext. It ignores the network
// name.
func (h *Host) DialContext(ctx context.Context, _, addr string) (net.Conn, error) {
	return h.Dial(ctx, addr)
}

func (h *Host) connect(ctx context.Context, target netip.AddrPort) (*conn, error) {
	h.net.mu.Lock()
	there := h.net.path(h.machine, h.net.machine(target.Addr()))
	h.net.mu.Unlock()
	wait := firstDialRetry
	for range dialTries {
		c, err := h.tryConnect(ctx, there, target.Port())
		if c != nil || err != nil {
			return c, err
		}
		h.net.mu.Lock()
		h.net.stats.DialsLost++
		h.net.mu.Unlock()
		if err := h.sleep(ctx, wait); err != nil {
			return nil, err
		}
		wait *= 2
	}
	return nil, os.NewSyscallError("connect", syscall.ETIMEDOUT)
}

// tryConnect sends one connection request and waits for the answer. It returns nil, nil if there
// was none.
func (h *Host) tryConnect(ctx context.Context, there *path, port uint16) (*conn, error) {
	if ok, err := h.sendOne(ctx, there); !ok {
		return nil, err
	}
	h.net.mu.Lock()
	known, open := there.to.known, there.to.host != nil
	var l *listener
	if open {
		l = there.to.host.listeners[port]
	}
	h.net.mu.Unlock()
	if !known || l != nil && len(l.queue) == cap(l.queue) {
		return nil, nil
	}
	if ok, err := h.sendOne(ctx, there.back); !ok {
		return nil, err
	}
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if l == nil {
		h.net.stats.DialsRefused++
		return nil, os.NewSyscallError("connect", syscall.ECONNREFUSED)
	}
	if h.crashed() {
		return nil, h.errCrashed()
	}
	return h.establish(there, l, port), nil
}

// sendOne waits as long as one packet takes on a path. It returns false without an error if the
// packet was lost.
func (h *Host) sendOne(ctx context.Context, p *path) (bool, error) {
	h.net.mu.Lock()
	delay, ok := p.delay(), !p.closed && !p.lost()
	h.net.mu.Unlock()
	if !ok {
		return false, nil
	}
	if err := h.sleep(ctx, delay); err != nil {
		return false, err
	}
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return !p.closed, nil
}

// sleep waits for d. It returns early, with an error, if ctx ends or the host crashes.
func (h *Host) sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-h.gone:
			return h.errCrashed()
		default:
			return nil
		}
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-h.gone:
		return h.errCrashed()
	case <-time.After(d):
		return nil
	}
}

// establish creates both ends of a connection. The first segment on the stream hands the far end to
// its listener.
func (h *Host) establish(there *path, l *listener, port uint16) *conn {
	local := net.TCPAddrFromAddrPort(netip.AddrPortFrom(h.machine.ip, h.freePort()))
	remote := net.TCPAddrFromAddrPort(netip.AddrPortFrom(there.to.ip, port))
	near := &conn{host: h, local: local, remote: remote}
	far := &conn{host: l.host, local: remote, remote: local, listener: l}
	near.out, far.out = newHalf(there, near, far), newHalf(there.back, far, near)
	near.in, far.in = far.out, near.out
	s := &stream{ends: [2]*conn{near, far}, pair: there.pair, index: len(there.pair.streams)}
	near.stream, far.stream = s, s
	there.pair.streams = append(there.pair.streams, s)
	near.out.transmit(opening, 0)
	return near
}

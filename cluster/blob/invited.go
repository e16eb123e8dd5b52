package blob

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/netutil"

	"pytasks/cluster/rpc"
	"pytasks/cluster/secret"
)

const (
	// dialTimeout is short, because a firewall between two nodes usually says nothing. The origin is always there.
	dialTimeout, handshakeTimeout = 500 * time.Millisecond, 5 * time.Second
	// After maxSources dials in a row have timed out, a node joins no line for restDirect.
	restDirect = 5 * time.Minute
	// maxDirect limits the connections that a node accepts at a time.
	maxDirect       = 256
	directKeepalive = time.Second
)

var errContact = errors.New("the contact of the other node is not valid")

// Direct connects invited nodes in a line, which lack the cluster's secret and cannot call each other.
//
// For each transfer, a node gives the origin a contact: its address and a new secret, the token. The origin passes that
// only to callers that may read the same content. Both sides of a connection prove that they have the token.
type Direct struct {
	// Listen opens a port on the address from which this node reaches the cluster. It is called for the first line.
	// nil means that this is no invited node.
	Listen func() (net.Listener, error)
	// Dial connects to a host:port.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	start    sync.Once
	addr     netip.AddrPort // not valid if there is no port
	stop     func()
	offers   sync.Map     // of offer, by the id of its token, which a caller sends as the server name
	timeouts atomic.Int32 // of dials in a row
}

// offer is what a node serves to the callers with one token.
type offer struct {
	config *tls.Config
	handle rpc.Handler
}

func identityOf(token secret.Secret) *secret.Identity {
	return secret.NewIdentity(secret.NewRing(token), "invited", time.Now)
}

// DirectOf returns the Direct of a node's connection to the cluster, or nil if it has none.
func DirectOf(cluster any) *Direct {
	if c, ok := cluster.(interface{ Direct() *Direct }); ok {
		return c.Direct()
	}
	return nil
}

func (d *Direct) isInvited() bool { return d != nil && d.Listen != nil }

func (d *Direct) listen() {
	listener, err := d.Listen()
	if err != nil {
		return // the node reads from origins
	}
	d.addr, _ = netip.ParseAddrPort(listener.Addr().String())
	listener = netutil.LimitListener(listener, maxDirect)
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	d.stop = func() { cancel(); listener.Close(); work.Wait() }
	work.Go(func() {
		defer listener.Close() // after an error, others are refused at once, and go on
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			work.Go(func() {
				defer conn.Close()
				defer context.AfterFunc(ctx, func() { conn.Close() })()
				d.serve(ctx, conn)
			})
		}
	})
}

// serve answers the calls of a node that has the token of an offer.
func (d *Direct) serve(ctx context.Context, raw net.Conn) {
	var o offer
	findOffer := func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		value, ok := d.offers.Load(hello.ServerName)
		if !ok {
			return nil, errContact
		}
		o = value.(offer)
		return o.config, nil
	}
	conn := tls.Server(rpc.BelowTLS(raw), &tls.Config{GetConfigForClient: findOffer})
	if conn.SetDeadline(time.Now().Add(handshakeTimeout)); conn.Handshake() == nil {
		_, _ = rpc.Serve(ctx, conn, bufio.NewReader(conn), directKeepalive, o.handle) // it sets its own deadlines
	}
}

// offer returns a contact with which others can make requests that begin with content, or "". It works until keepLine
// after withdraw.
func (d *Direct) offer(content []byte, serve Handler) (contact string, withdraw func()) {
	if d.start.Do(d.listen); !d.addr.IsValid() || d.timeouts.Load() >= maxSources {
		return "", func() {}
	}
	handle := func(ctx context.Context, _, request []byte) ([]byte, error) {
		if !bytes.HasPrefix(request, content) {
			return nil, errNotHere
		}
		return serve(ctx, "", marked(request, "", markFollow))
	}
	token := secret.New()
	d.offers.Store(token.ID(), offer{identityOf(token).Server(), handle})
	withdraw = func() { time.AfterFunc(keepLine, func() { d.offers.Delete(token.ID()) }) }
	return d.addr.String() + " " + token.Text(), withdraw
}

// caller returns a function that calls the node of a contact. Its first call connects. The connection ends with ctx.
func (d *Direct) caller(ctx context.Context, contact string, work *sync.WaitGroup) ask {
	connect := sync.OnceValues(func() (*rpc.Client, error) {
		conn, err := d.connect(ctx, contact)
		if err != nil {
			return nil, err
		}
		client := rpc.NewClient(conn, bufio.NewReaderSize(conn, 64<<10), "in the line", directKeepalive)
		work.Go(func() {
			defer context.AfterFunc(ctx, func() { client.Close(ctx.Err()) })()
			_ = client.Run() // the calls get the error
		})
		return client, nil
	})
	return func(ctx context.Context, request []byte) ([]byte, error) {
		client, err := connect()
		if err != nil {
			return nil, err
		}
		return client.Call(ctx, "read", request)
	}
}

// connect returns a connection to the node of a contact. Its first use makes the handshake.
func (d *Direct) connect(ctx context.Context, contact string) (net.Conn, error) {
	host, text, _ := strings.Cut(contact, " ")
	token, tokenErr := secret.Parse(text)
	// Another machine has chosen the address. It must not lead to this machine's loopback or link-local services.
	addr, err := netip.ParseAddrPort(host)
	if ip := addr.Addr(); err != nil || tokenErr != nil || !ip.IsGlobalUnicast() && ip != d.addr.Addr() {
		return nil, errContact
	}
	dialing, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := d.Dial(dialing, addr.String())
	if err != nil {
		if os.IsTimeout(err) && d.timeouts.Add(1) == maxSources {
			time.AfterFunc(restDirect, func() { d.timeouts.Store(0) })
		}
		return nil, err
	}
	d.timeouts.Store(0)
	config := identityOf(token).Client()
	config.ServerName = token.ID()
	return tls.Client(rpc.BelowTLS(raw), config), nil
}

// Close closes the port and its connections. It is safe to call twice.
func (d *Direct) Close() error {
	if d.start.Do(func() {}); d.stop != nil {
		d.stop()
	}
	return nil
}

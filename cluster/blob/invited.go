package blob

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/netutil"

	"pytasks/cluster/rpc"
)

const (
	// dialTimeout is short, because a firewall between two nodes usually says nothing. The origin is always there.
	dialTimeout, handshakeTimeout = 500 * time.Millisecond, 5 * time.Second
	// After maxSources dials in a row have timed out, a node joins no line for restDirect.
	restDirect = 5 * time.Minute
	// maxDirect limits the connections that a node accepts at a time.
	maxDirect       = 256
	directKeepalive = time.Second
	tokenLen        = 26 // of rand.Text
)

var errContact = errors.New("the contact of the other node is not valid")

// Direct connects invited nodes in a line, which have no certificates and cannot call each other.
//
// For each transfer, a node gives the origin a contact: its address, its public key and a new token. The origin passes
// that only to callers that may read the same content. So the key proves who answers, and the token who may ask.
type Direct struct {
	// Listen opens a port on the address from which this node reaches the cluster. It is called for the first line.
	// nil means that this is no invited node.
	Listen func() (net.Listener, error)
	// Dial connects to a host:port.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	start    sync.Once
	addr     netip.AddrPort // not valid if there is no port
	key      ed25519.PublicKey
	stop     func()
	offers   sync.Map     // of rpc.Handler, by token
	timeouts atomic.Int32 // of dials in a row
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
	key, private, _ := ed25519.GenerateKey(nil) // cannot fail
	cert, err := x509.CreateCertificate(rand.Reader, new(x509.Certificate), new(x509.Certificate), key, private)
	if err != nil {
		return
	}
	listener, err := d.Listen()
	if err != nil {
		return // the node reads from origins
	}
	d.key = key
	d.addr, _ = netip.ParseAddrPort(listener.Addr().String())
	listener = netutil.LimitListener(listener, maxDirect)
	config := &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true,
		Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: private}},
	}
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	d.stop = func() { cancel(); listener.Close(); work.Wait() }
	work.Go(func() {
		defer listener.Close() // after an error, others are refused at once, and go on
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			work.Go(func() {
				defer conn.Close()
				defer context.AfterFunc(ctx, func() { conn.Close() })()
				d.serve(ctx, tls.Server(rpc.BelowTLS(conn), config))
			})
		}
	})
}

// serve reads a token, and answers calls for its offer.
func (d *Direct) serve(ctx context.Context, conn net.Conn) {
	conn.SetDeadline(time.Now().Add(handshakeTimeout))
	var token [tokenLen]byte
	if _, err := io.ReadFull(conn, token[:]); err != nil {
		return
	}
	if handle, ok := d.offers.Load(string(token[:])); ok && conn.SetDeadline(time.Time{}) == nil {
		_, _ = rpc.Serve(ctx, conn, bufio.NewReader(conn), directKeepalive, handle.(rpc.Handler))
	}
}

// offer returns a contact with which others can make requests that begin with content, or "". It works until keepLine
// after withdraw.
func (d *Direct) offer(content []byte, serve Handler) (contact string, withdraw func()) {
	if d.start.Do(d.listen); !d.addr.IsValid() || d.timeouts.Load() >= maxSources {
		return "", func() {}
	}
	token := rand.Text()[:tokenLen]
	d.offers.Store(token, rpc.Handler(func(ctx context.Context, _, request []byte) ([]byte, error) {
		if !bytes.HasPrefix(request, content) {
			return nil, notHereError{}
		}
		return serve(ctx, "", marked(request, "", markFollow))
	}))
	withdraw = func() { time.AfterFunc(keepLine, func() { d.offers.Delete(token) }) }
	return fmt.Sprintf("%s %x %s", d.addr, []byte(d.key), token), withdraw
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

func (d *Direct) connect(ctx context.Context, contact string) (net.Conn, error) {
	var host, token string
	var key []byte
	_, _ = fmt.Sscanf(contact, "%s %x %s", &host, &key, &token)
	// Another machine has chosen the address. It must not lead to this machine's loopback or link-local services.
	addr, err := netip.ParseAddrPort(host)
	if ip := addr.Addr(); err != nil || !ip.IsGlobalUnicast() && ip != d.addr.Addr() {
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
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	conn := tls.Client(rpc.BelowTLS(raw), &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // VerifyConnection checks the key
		VerifyConnection: func(s tls.ConnectionState) error {
			if !ed25519.PublicKey(key).Equal(s.PeerCertificates[0].PublicKey) {
				return errContact
			}
			return nil
		},
	})
	conn.SetDeadline(time.Now().Add(handshakeTimeout))
	if _, err := io.WriteString(conn, token); err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	return conn, conn.SetDeadline(time.Time{})
}

// Close closes the port and its connections. It is safe to call twice.
func (d *Direct) Close() error {
	if d.start.Do(func() {}); d.stop != nil {
		d.stop()
	}
	return nil
}

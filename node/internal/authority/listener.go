package authority

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync/atomic"
)

// tlsHandshake is the first byte that a TLS client sends. No HTTP request begins with it.
const tlsHandshake = 0x16

// NewListener returns a listener for an http.Server that speaks both TLS and plain HTTP. Call ShowTLS for that
// server. Handshakes fail while certificate does.
func NewListener(l net.Listener, certificate func() (*tls.Certificate, error)) net.Listener {
	return &listener{l, &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate() },
		// A resumed session has no certificate, so it would outlast a replaced authority.
		SessionTicketsDisabled: true,
	}}
}

type listener struct {
	net.Listener
	config *tls.Config
}

func (l *listener) Accept() (net.Conn, error) {
	plain, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{Conn: plain, config: l.config}, nil
}

// conn is a connection whose first byte decides the protocol. The server must read before it writes.
type conn struct {
	net.Conn
	config    *tls.Config              // nil once the first byte has arrived; used by Read only
	encrypted atomic.Pointer[tls.Conn] // nil in clear text
	state     atomic.Pointer[tls.ConnectionState]
}

func (c *conn) current() net.Conn {
	if encrypted := c.encrypted.Load(); encrypted != nil {
		return encrypted
	}
	return c.Conn
}

func (c *conn) Read(p []byte) (int, error) {
	config := c.config
	n, err := c.current().Read(p)
	if config == nil || n == 0 {
		return n, err
	}
	if c.config = nil; p[0] != tlsHandshake {
		return n, err
	}
	encrypted := tls.Server(&replayed{c.Conn, io.MultiReader(bytes.NewReader(bytes.Clone(p[:n])), c.Conn)}, config)
	c.encrypted.Store(encrypted)
	if err := encrypted.Handshake(); err != nil { // within the server's timeout for headers
		return 0, err
	}
	c.state.Store(new(encrypted.ConnectionState()))
	return encrypted.Read(p)
}

func (c *conn) Write(p []byte) (int, error) { return c.current().Write(p) }

// ReadFrom lets the kernel send a file without a copy, unless it must be encrypted.
func (c *conn) ReadFrom(r io.Reader) (int64, error) { return io.Copy(c.current(), r) }

func (c *conn) Close() error {
	if c.state.Load() == nil { // tls.Conn.Close would wait for the handshake
		return c.Conn.Close()
	}
	return c.current().Close()
}

// replayed is a connection from which some bytes were read too early.
type replayed struct {
	net.Conn
	from io.Reader
}

func (c *replayed) Read(p []byte) (int, error) { return c.from.Read(p) }

type connKey struct{}

// ShowTLS makes a server set Request.TLS for the encrypted connections of NewListener.
func ShowTLS(s *http.Server) {
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) }
	next := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c, ok := r.Context().Value(connKey{}).(*conn); ok {
			r.TLS = c.state.Load()
		}
		next.ServeHTTP(w, r)
	})
}

package cluster

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
	"pytasks/cluster/secret"
)

// visitorProtocol is the TLS protocol for which a caller without the secret asks. Such a connection can
// only redeem or attach.
const visitorProtocol = "pytasks-visitor/1"

// secureAccepted starts TLS on an accepted connection. Without an identity, it returns the connection unchanged.
func (t *carrier) secureAccepted(conn net.Conn) (net.Conn, caller, error) {
	if t.Cfg.Identity == nil {
		return conn, caller{}, nil
	}
	secure := tls.Server(rpc.BelowTLS(conn), t.serverTLS())
	if err := secure.Handshake(); err != nil { // the connection has a deadline
		return nil, caller{}, err
	}
	state := secure.ConnectionState()
	id, _ := secret.PeerID(state)
	return secure, caller{id: id, visitor: state.NegotiatedProtocol == visitorProtocol}, nil
}

// secureDialled starts TLS on a connection to the expected node; "" accepts any node. After an
// error it returns the original connection.
func (t *carrier) secureDialled(conn net.Conn, expect string) (net.Conn, error) {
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
func (t *carrier) serverTLS() *tls.Config {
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

// visitorTLS returns the configuration with which a visitor opens connections.
func visitorTLS(authority [32]byte) *tls.Config {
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

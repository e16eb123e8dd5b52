package cluster

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/memberlist"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
	"pytasks/cluster/secret"
)

const (
	// maxHandshakes is how many connections may be in their handshake at once. It limits what
	// connections from outside the cluster can cost.
	maxHandshakes = 256
)

// caller is what is certain about the other end of an accepted connection.
type caller struct {
	id      string // from its certificate or its route; "" means that there is none
	visitor bool   // it has not shown that it has the secret; see visitors.go
	relayed bool   // the connection is to or from an attached node
	invited bool   // it is relayed, and comes from an invited node
}

// secureAccepted starts TLS on an accepted connection. Without an identity, it returns the connection unchanged.
func (c *Cluster) secureAccepted(conn net.Conn) (net.Conn, caller, error) {
	if c.cfg.Identity == nil {
		return conn, caller{}, nil
	}
	secure := tls.Server(rpc.BelowTLS(conn), c.serverTLS())
	if err := secure.Handshake(); err != nil { // the connection has a deadline
		return nil, caller{}, err
	}
	state := secure.ConnectionState()
	id, _ := secret.PeerID(state)
	return secure, caller{id: id, visitor: state.NegotiatedProtocol == visitorProtocol}, nil
}

// secureDialled starts TLS on a connection to the expected node; "" accepts any node. After an
// error it returns the original connection.
func (c *Cluster) secureDialled(conn net.Conn, expect string) (net.Conn, error) {
	if c.cfg.Identity == nil {
		return conn, nil
	}
	secure := tls.Client(rpc.BelowTLS(conn), c.cfg.Identity.Client())
	if err := secure.Handshake(); err != nil { // the connection has a deadline
		if otherCluster(err) {
			c.warnings.AuthFailed("dials", conn.RemoteAddr().String()+": "+err.Error())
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

// encryptGossip encrypts gossip with the key of the current secret and accepts the keys of all
// others. It follows changes of the ring.
func (c *Cluster) encryptGossip(conf *memberlist.Config) error {
	if c.cfg.Secrets == nil {
		return nil
	}
	keyring, err := memberlist.NewKeyring(nil, c.cfg.Secrets.Current().GossipKey())
	if err != nil {
		return fmt.Errorf("encrypt gossip: %w", err)
	}
	conf.Keyring, conf.GossipVerifyIncoming, conf.GossipVerifyOutgoing = keyring, true, true
	c.cfg.Secrets.Watch(func(all []secret.Secret) { followKeys(keyring, all) })
	return nil
}

// followKeys updates the keyring to the keys of the given secrets. It adds a key before using it,
// and switches to the new primary key before removing old ones.
func followKeys(keyring *memberlist.Keyring, all []secret.Secret) {
	for _, s := range all {
		_ = keyring.AddKey(s.GossipKey()) // the length is always valid
	}
	_ = keyring.UseKey(all[0].GossipKey())
	if len(keyring.GetKeys()) == len(all) {
		return
	}
	// memberlist reads the slice of keys while RemoveKey shifts it, so only the last key may be
	// removed. UseKey moves a key to the front. After this loop, the unwanted keys are at the end.
	for _, s := range slices.Backward(all) {
		_ = keyring.UseKey(s.GossipKey())
	}
	for _, key := range slices.Backward(keyring.GetKeys()[len(all):]) {
		_ = keyring.RemoveKey(key)
	}
}

// secretMismatch reports whether a log line of memberlist is about a node with another secret or
// none.
func secretMismatch(line string) bool {
	return slices.ContainsFunc([]string{"decrypt", "Decrypt", "not encrypted", "is encrypted and"},
		func(part string) bool { return strings.Contains(line, part) })
}

// reportJoinFailure logs why another node did not accept this one. A node with another secret
// closes the connection without giving a reason.
func (c *Cluster) reportJoinFailure(err error) {
	text := err.Error()
	hungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) ||
		strings.HasSuffix(strings.TrimSpace(text), "EOF") || strings.Contains(text, "connection reset")
	if hungUp || secretMismatch(text) {
		c.warnings.AuthFailed("join", text)
	}
	c.log.Debug("join failed", "err", err)
}

// reportGossip logs a warning if a log line of memberlist says that another node has a different secret,
// or none. It returns whether it did.
func (c *Cluster) reportGossip(line string) bool {
	if !secretMismatch(line) {
		return false
	}
	c.warnings.AuthFailed("gossip", line)
	return true
}

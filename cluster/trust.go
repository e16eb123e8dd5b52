package cluster

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/wire"
	"pytasks/cluster/rpc"
	"pytasks/cluster/secret"
)

const (
	// maxHandshakes is how many connections may be in their handshake at once. It limits what
	// connections from outside the cluster can cost.
	maxHandshakes = 256
	// warnEvery is how often the same warning is logged.
	warnEvery = time.Minute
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
			c.warnings.authFailed("dials", conn.RemoteAddr().String()+": "+err.Error())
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
		c.warnings.authFailed("join", text)
	}
	c.log.Debug("join failed", "err", err)
}

// warnings limits how often warnings about other nodes are logged, and counts nodes that fail to
// authenticate.
type warnings struct {
	log *slog.Logger

	mu           sync.Mutex
	last         map[string]time.Time // when each subject was last logged; guarded by mu
	suppressed   map[string]int       // failures since then that were not logged; guarded by mu
	authFailures *prometheus.CounterVec
}

func newWarnings(log *slog.Logger) *warnings {
	authFailures := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pytasks_cluster_strangers_total",
		Help: "Failures because one side has another secret or none: gossip and calls from others; dials and joins " +
			"by this node.",
	}, []string{"what"})
	for _, what := range []string{"gossip", "calls", "dials", "join"} {
		authFailures.WithLabelValues(what) // so that the series exists from the start
	}
	return &warnings{
		log: log, last: map[string]time.Time{}, suppressed: map[string]int{}, authFailures: authFailures,
	}
}

// reportGossip logs a warning if a log line of memberlist says that another node has a different secret,
// or none. It returns whether it did.
func (w *warnings) reportGossip(line string) bool {
	if !secretMismatch(line) {
		return false
	}
	w.authFailed("gossip", line)
	return true
}

// due reports whether it is time to log a warning about a subject again. If so, it resets the time.
func (w *warnings) due(what string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	due := now.Sub(w.last[what]) >= warnEvery
	if due {
		w.last[what] = now
	}
	return due
}

// authFailed counts and logs a failed authentication. what is "gossip" or "calls" if another node
// tried to reach this one, "dials" if a node that this one dialled is not in its cluster, and
// "join" if another node did not let this one join.
func (w *warnings) authFailed(what, text string) {
	w.authFailures.WithLabelValues(what).Inc()
	due := w.due(what)
	w.mu.Lock()
	skipped := w.suppressed[what]
	if due {
		w.suppressed[what] = 0
	} else {
		w.suppressed[what]++
	}
	w.mu.Unlock()
	if !due {
		w.log.Debug("authentication between nodes failed", "what", what, "err", text)
		return
	}
	message := "a node with another secret, or with none, tried to connect to this node"
	switch what {
	case "dials":
		message = "the node at a member's address has another secret, or none"
	case "join":
		message = "a node closed the connection when this one tried to join: check that --join uses its gossip port, " +
			"not its HTTP or cluster port, and that both nodes have the same --secret-file; without one, both must run as the " +
			"same user on the same machine"
	}
	w.log.Warn(message, "what", what, "err", text, "left_out", skipped)
}

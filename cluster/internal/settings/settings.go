// Package settings defines the configuration that all parts of a node read. Package cluster exports its
// types. Nothing changes a Config after SetDefaults.
package settings

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/disk"
	"pytasks/cluster/internal/wire"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/secret"
)

// Handler answers a call from the node with the id from. It may keep body. ctx ends when the caller
// gives up or its connection breaks.
type Handler func(ctx context.Context, from string, body []byte) ([]byte, error)

// Config configures Open. A field is required unless its comment says what its zero value means.
type Config struct {
	// Dir holds the cluster's files: raft/ (log and snapshots), cluster.json and peers.json. The
	// directory must exist, and the caller must hold a lock that keeps other processes out of it.
	Dir string
	// ID is the node's permanent id (a UUID), at most 64 bytes. The caller stores it with the data.
	ID string
	// Boot is the boot number: it must be higher each time this data directory is started.
	Boot uint64
	// Name is the node's display name, unique among live nodes, at most 64 bytes.
	Name string
	// GossipAddr is the host:port to bind for gossip, on TCP and UDP. Port 0 picks a free port; see
	// Addrs.
	GossipAddr string
	// Addr is the host:port to bind for raft and calls. Port 0 picks a free port; see Addrs.
	Addr string
	// Advertise is the host that other nodes use to reach this one. "" means the host in Addr or,
	// if Addr names none, the address that gossip detects. Gossip that is bound to one address uses that.
	Advertise string
	// Join lists gossip addresses (host:port) of other nodes. It may contain this node's own
	// address. The node keeps trying until it has joined.
	Join []string
	// BootstrapExpect is the number of nodes that bootstrap the cluster together. 0 means 1 if Join
	// is empty; otherwise the node waits to be added to an existing cluster.
	BootstrapExpect int
	// MaxVoters is the maximum number of voters, which must be odd. 0 means 5.
	MaxVoters int
	// Holders is how many nodes hold the log, with or without a vote. The others are light nodes; see
	// Levels.Light. 0 means two more than MaxVoters, and at least 7.
	Holders int
	// Temporary means that this node is always a light node, and that the others forget it when it is gone.
	Temporary bool
	// Invitation makes this an invited node: it is temporary, has no secret, opens no port, and is always
	// attached. GossipAddr, Addr and Join are not used. nil means an ordinary node.
	Invitation *Invitation
	// NeedsLog means that this node holds the log even if enough others do.
	NeedsLog bool
	// Remembers reports whether the state machine has a record of a node. A light node that is down is a
	// member for that long. nil means no.
	Remembers func(id string) bool
	// Info is gossiped with the node and appears in Member.Info. At most 200 bytes.
	Info []byte
	// Secrets encrypts gossip. It also encrypts calls between nodes, unless Identity is set.
	// Changes to the ring take effect at once. nil means no encryption.
	Secrets *secret.Ring
	// OnMismatch is called when all attempts to join other nodes failed, and at least one of them
	// because the secrets differ. used is the secret that this node tried. nil means do nothing.
	OnMismatch func(used secret.Secret)
	// Identity holds the certificates for the cluster port. nil means certificates derived from
	// Secrets.
	Identity Identity

	// FSM is the replicated state machine. It may be a raft.BatchingFSM.
	FSM raft.FSM
	// Applied returns the last index that the state machine has applied and will still have after a
	// restart.
	Applied func() uint64
	// StateSize returns the size of the state in bytes. A snapshot is taken once the log has grown
	// by a quarter of that; see SnapshotBytes. nil means 0.
	StateSize func() int64
	// FetchBlobs fetches the blobs that this node lacks: large values that the state refers to, but that are not
	// in the log. The leader makes other nodes call it before it changes the voters. nil means that there are no
	// blobs.
	FetchBlobs func(ctx context.Context) error
	// Levels limits the log entries that this node can apply. The zero value means level 1.
	Levels Levels
	// Handlers holds the methods that other nodes may call, by name. The prefix "cluster." is
	// reserved.
	Handlers map[string]Handler
	// InvitedHandlers holds the only methods that invited nodes may call, besides OwnInvitedMethods.
	InvitedHandlers map[string]Handler
	// Visitors lets in callers without the secret. It needs Secrets. nil means that there are none.
	Visitors Visitors
	// OnLinkDown is called when an established connection with a node breaks, no matter which side
	// opened it. It runs on its own goroutine. nil means no calls.
	OnLinkDown func(id string)
	// Fatal is called once, on its own goroutine, when the process must stop: the disk failed or
	// hangs, the log is corrupt, or this node was removed. nil means the error is only logged.
	Fatal func(error)

	Logger   *slog.Logger          // nil means no logs
	Registry prometheus.Registerer // nil means no metrics

	// Network opens connections. The zero value uses TCP.
	Network Network
	// OpenLog opens raft's log in a directory. nil means bbolt, in raft.db.
	OpenLog func(dir string) (raftstore.LogFile, error)
	// MachineLoad measures how busy the machine is, so that a lack of CPU is not taken for a disk that
	// hangs: see disk.ReadLoad. nil means that the machine is never overloaded.
	MachineLoad func() disk.Load
	// Fault is called at points where tests inject faults. nil means no calls.
	Fault Fault
	// Timing holds the timeouts and intervals. The zero value suits a local network.
	Timing Timing
	// TrailingLogs is the maximum number of entries that stay in the log after a snapshot. Fewer
	// stay if they take more bytes than trigger a snapshot. 0 means 10,240; only tests use less.
	TrailingLogs uint64
	// SnapshotBytes is the minimum number of appended bytes that triggers a snapshot; a large state
	// raises it (see StateSize). 0 means 64 MiB.
	SnapshotBytes int64
	// SnapshotEntries is the number of appended entries that triggers a snapshot; a large state
	// raises it as it raises SnapshotBytes. 0 means 200,000.
	SnapshotEntries int64
}

// Fault is a hook for tests. The code calls it at named points where a crash would do the most harm,
// and a test makes it crash, wait or return an error there. It is nil in production.
type Fault func(point string) error

// At calls f, unless it is nil.
func (f Fault) At(point string) error {
	if f == nil {
		return nil
	}
	return f(point)
}

// Identity provides the TLS configurations for both sides of a connection. secret.PeerID reads a
// node's id from its certificate. A certificate without an id is valid for every node.
type Identity interface {
	Server() *tls.Config
	Client() *tls.Config
}

// Network replaces the functions that open connections, for example in a simulation.
type Network struct {
	Listen func(addr string) (net.Listener, error)                           // nil means TCP
	Dial   func(ctx context.Context, addr string) (net.Conn, error)          // nil means TCP
	Gossip func(bind string, log *slog.Logger) (memberlist.Transport, error) // nil means TCP and UDP
}

// Timing holds every timeout and interval of the package. The comments name the defaults.
type Timing struct {
	Heartbeat time.Duration // raft's heartbeat timeout; 750 ms
	Election  time.Duration // raft's election timeout; the same as Heartbeat
	Lease     time.Duration // how long a leader without a majority stays the leader; 500 ms
	// Commit is how often an idle leader reports commits to its followers, at the cost of one call
	// per member; 100 ms. A follower applies a commit after one to two times this.
	Commit    time.Duration
	Reconcile time.Duration // how often the leader checks the voters; 1 s
	Dead      time.Duration // when a failed voter is replaced; 30 s
	Forget    time.Duration // when a failed non-voter is removed; 72 h
	Rejoin    time.Duration // how often a node contacts known members that are not alive; 10 s
	// AnnounceLog is how often a node tells the others how long its log is; 5 s. See package raftlog.
	AnnounceLog time.Duration
	// Keepalive is how often an idle connection is pinged; 1 s. A connection without traffic for
	// five times that long counts as broken.
	Keepalive     time.Duration
	GossipProbe   time.Duration // memberlist's probe interval; 1 s
	StoreHang     time.Duration // when a call to the log store counts as hung, which is fatal; 10 s
	SnapshotCheck time.Duration // how often to check whether a snapshot is due; 1 s
}

// SetDefaults fills in the fields that have a default.
func SetDefaults(cfg *Config) {
	t := &cfg.Timing
	t.Heartbeat = cmp.Or(t.Heartbeat, 750*time.Millisecond)
	t.Election = cmp.Or(t.Election, t.Heartbeat)
	t.Lease = cmp.Or(t.Lease, min(500*time.Millisecond, t.Heartbeat))
	t.Commit = cmp.Or(t.Commit, 100*time.Millisecond)
	t.Reconcile = cmp.Or(t.Reconcile, time.Second)
	t.Dead = cmp.Or(t.Dead, 30*time.Second)
	t.Forget = cmp.Or(t.Forget, 72*time.Hour)
	t.Rejoin = cmp.Or(t.Rejoin, 10*time.Second)
	t.AnnounceLog = cmp.Or(t.AnnounceLog, 5*time.Second)
	t.Keepalive = cmp.Or(t.Keepalive, time.Second)
	t.StoreHang = cmp.Or(t.StoreHang, 10*time.Second)
	t.SnapshotCheck = cmp.Or(t.SnapshotCheck, time.Second)
	cfg.MaxVoters = cmp.Or(cfg.MaxVoters, 5)
	cfg.Holders = cmp.Or(cfg.Holders, max(7, cfg.MaxVoters+2))
	if cfg.Remembers == nil {
		cfg.Remembers = func(string) bool { return false }
	}
	cfg.TrailingLogs = cmp.Or(cfg.TrailingLogs, 10240)
	cfg.SnapshotBytes = cmp.Or(cfg.SnapshotBytes, 64<<20)
	cfg.SnapshotEntries = cmp.Or(cfg.SnapshotEntries, 200_000)
	if cfg.FetchBlobs == nil {
		cfg.FetchBlobs = func(context.Context) error { return nil }
	}
	if cfg.StateSize == nil {
		cfg.StateSize = func() int64 { return 0 }
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.Logger = cfg.Logger.With("component", "cluster")
	cfg.Network = WithDefaults(cfg.Network)
	if cfg.OnMismatch == nil {
		cfg.OnMismatch = func(secret.Secret) {}
	}
	if cfg.Secrets != nil && cfg.Identity == nil {
		cfg.Identity = secret.NewIdentity(cfg.Secrets, cfg.ID, time.Now)
	}
	if cfg.Invitation != nil {
		cfg.Temporary, cfg.Join = true, nil
	}
}

// WithDefaults returns n with TCP in place of the functions that it lacks.
func WithDefaults(n Network) Network {
	if n.Listen == nil {
		n.Listen = func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }
	}
	if n.Dial == nil {
		n.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			var d net.Dialer
			return d.DialContext(ctx, "tcp", addr)
		}
	}
	return n
}

// Validate returns the first problem, with a hint on how to fix it.
func Validate(cfg *Config) error {
	switch {
	case cfg.Dir == "":
		return fmt.Errorf("the cluster directory is not set: use an existing directory")
	case cfg.ID == "" || len(cfg.ID) > wire.MaxName:
		return fmt.Errorf("node id %q: use 1 to %d bytes", cfg.ID, wire.MaxName)
	case cfg.Name == "" || len(cfg.Name) > wire.MaxName:
		return fmt.Errorf("node name %q: use 1 to %d bytes", cfg.Name, wire.MaxName)
	case len(cfg.Info) > wire.MaxInfo:
		return fmt.Errorf("node info has %d bytes; the maximum is %d", len(cfg.Info), wire.MaxInfo)
	case cfg.MaxVoters < 1 || cfg.MaxVoters%2 == 0:
		return fmt.Errorf("max voters %d: use an odd number, such as 3 or 5", cfg.MaxVoters)
	case cfg.BootstrapExpect < 0 || cfg.BootstrapExpect > wire.MaxExpect:
		return fmt.Errorf("bootstrap expect %d: use 0 to %d", cfg.BootstrapExpect, wire.MaxExpect)
	case cfg.BootstrapExpect > 1 && len(cfg.Join) == 0:
		return fmt.Errorf("bootstrap expect %d without a join address: nodes that bootstrap a cluster need "+
			"each other's gossip addresses", cfg.BootstrapExpect)
	case cfg.Holders < cfg.MaxVoters:
		return fmt.Errorf("%d nodes cannot hold the log for %d voters", cfg.Holders, cfg.MaxVoters)
	case cfg.Temporary && (len(cfg.Join) == 0 && cfg.Invitation == nil || cfg.BootstrapExpect > 0 || cfg.Levels.Light == 0):
		return fmt.Errorf("a temporary node can only join an existing cluster that allows light nodes")
	case cfg.FSM == nil || cfg.Applied == nil:
		return fmt.Errorf("the cluster needs FSM and Applied")
	}
	if cfg.Identity != nil && cfg.Secrets == nil {
		return fmt.Errorf("identity without secrets: gossip needs a secret, so set both or neither")
	}
	addrs := append([]string{cfg.GossipAddr, cfg.Addr}, cfg.Join...)
	if cfg.Invitation != nil {
		addrs = cfg.Invitation.Addrs
	}
	for _, addr := range addrs {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			return fmt.Errorf("address %q: use the form host:port", addr)
		}
	}
	for method := range cfg.Handlers {
		if len(method) == 0 || len(method) > 255 {
			return fmt.Errorf("method %q: use 1 to 255 bytes", method)
		}
		if strings.HasPrefix(method, "cluster.") {
			return fmt.Errorf("method %q: names with the prefix cluster. are reserved", method)
		}
	}
	return nil
}

// Levels describes which log entries this node can apply. During an upgrade the members run
// different builds, and a node would stop at an entry that its build does not know. So the log has
// a level. The leader raises it with a log entry once every member can apply the next level. The
// level never falls.
type Levels struct {
	// Max is the highest level whose entries FSM can apply, up to 255. 0 means 1.
	Max uint32
	// Light is the level from which members may be light nodes. 0 means never.
	Light uint32
	// Attach is the level from which temporary nodes may attach. 0 means never.
	Attach uint32
	// Since is when a build that can apply Max first ran on this data directory. Zero means that no
	// older build ever ran on it, so there is none to go back to.
	Since time.Time
	// Current returns the level of the log, up to the last entry that FSM has applied. nil means
	// always 1.
	Current func() uint32
	// RaiseEntry returns the log entry that raises the level. nil means that this node never raises
	// it.
	RaiseEntry func(level uint32) []byte
	// Delay is how long every member must have run a build that can apply the next level before the
	// leader raises the level. Until then all members can go back to the previous build.
	Delay time.Duration
}

// Visitors decides about callers without the cluster's secret. The codes of its errors reach the caller.
type Visitors interface {
	// Certificate returns this node's certificate, followed by that of the cluster's authority.
	Certificate() (*tls.Certificate, error)
	// Redeem answers a call of the function Redeem, which anybody may make. The request has at most 4 KiB, and
	// the answer may have 64 KiB.
	Redeem(ctx context.Context, request []byte) ([]byte, error)
	// Authenticate checks the credential of an invited node. After ErrRemoved the node stops, and after any
	// other error it tries again.
	Authenticate(ctx context.Context, id string, credential []byte) error
	// IsAdmitted reports whether an invited node still has a credential. It is called for each of its calls.
	IsAdmitted(id string) bool
}

// Invitation is what an invited node has instead of the cluster's secret.
type Invitation struct {
	Addrs      []string // of cluster ports
	Authority  [32]byte // SHA-256 of the authority's SubjectPublicKeyInfo
	Credential []byte   // for Visitors.Authenticate
}

// ListenError explains why a node could not listen on addr, and what to do. flag is the option that
// sets the address.
func ListenError(flag, addr string, err error) error {
	text := err.Error() // memberlist does not wrap errors
	switch host, _, _ := net.SplitHostPort(addr); {
	case strings.Contains(text, syscall.EADDRINUSE.Error()):
		return fmt.Errorf("%s is already in use by another process; choose another %s", addr, flag)
	case strings.Contains(text, syscall.EADDRNOTAVAIL.Error()):
		return fmt.Errorf("%s is not an address of this machine; pass one of its own with %s", host, flag)
	}
	return fmt.Errorf("%s %s: %w", flag, addr, err)
}

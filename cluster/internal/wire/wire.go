// Package wire defines what nodes send to each other: metadata, hellos, names of methods and error
// codes. Nodes of different releases run together, so no format here may change.
package wire

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/google/uuid"

	"pytasks/cluster/rpc"
)

// These are the methods that every node serves itself.
const (
	MethodGrant     = "cluster.grant"    // asks the node for permission to bootstrap the cluster
	MethodYield     = "cluster.yield"    // returns that permission, so that the node can give it to another one
	MethodAdopt     = "cluster.adopt"    // the cluster was bootstrapped; body: its id
	MethodRead      = "cluster.read"     // returns the leader's read index
	MethodApplied   = "cluster.place"    // returns the index that the node has applied
	MethodLastIndex = "cluster.last"     // returns the last index in the node's log
	MethodLogEnd    = "cluster.end"      // returns the term and the index of the last entry in the node's log
	MethodBlobs     = "cluster.blobs"    // makes the node fetch every blob; answers when it has them
	MethodVote      = "cluster.vote"     // asks whether the caller is still waiting for its vote: 1 or 0
	MethodRemove    = "cluster.remove"   // removes a member; body: its id
	MethodPing      = "cluster.ping"     // asks whether a node answers gossip; body: name@address
	MethodRoster    = "cluster.roster"   // returns who leads and who holds the log; body: a rosterRequest
	MethodRelieved  = "cluster.relieved" // tells a node that it no longer gets the log
	MethodReach     = "cluster.reach"    // asks the node to connect to the caller; body: the address
	MethodAttached  = "cluster.attached" // tells a node who is attached to the caller; body: an announcement
	MethodStop      = "cluster.bye"      // tells a node to stop; body: its boot if it was removed, an error code if not admitted
)

// The first byte of a connection tells what it carries.
const (
	ProtoRaft   byte = 'R'
	ProtoCall   byte = 'C'
	ProtoTunnel byte = 'T'
	ProtoAttach byte = 'A' // see package attach
	ProtoRoute  byte = 'V' // see Route
	ProtoRedeem byte = 'I' // see Redeem

	maxHello     = 1024
	HelloTimeout = 5 * time.Second
)

// Hello is the first message of a connection, in both directions. If the answering side refuses the
// connection, it fills in Refused and Reason. As in Meta, later builds may add fields at the end.
type Hello struct {
	Levels
	Cluster uuid.UUID // uuid.Nil means not in a cluster yet
	ID      string    // of the sender
	Boot    uint64
	Expect  string // id of the node that the caller wants; "" means any
	Refused string // an error code; "" means accepted
	Reason  string
	Known   uint64 // what the sender knows: the receiver's log was committed up to this index
}

// WriteHello sends h after the protocol byte. proto 0 sends no protocol byte.
func WriteHello(conn io.Writer, proto byte, h Hello) error {
	b := make([]byte, 0, 256)
	if proto != 0 {
		b = append(b, proto)
	}
	start := len(b)
	b = append(b, 0, 0, h.Current)
	b = append(b, h.Cluster[:]...)
	b = binary.BigEndian.AppendUint64(b, h.Boot)
	for _, s := range []string{h.ID, h.Expect, h.Refused, h.Reason} {
		s = s[:min(len(s), 200)]
		b = append(b, byte(len(s)))
		b = append(b, s...)
	}
	b = append(b, h.Max)
	b = binary.BigEndian.AppendUint64(b, h.Known)
	binary.BigEndian.PutUint16(b[start:], uint16(len(b)-start-2))
	_, err := conn.Write(b)
	return err
}

// ReadHello reads a hello without its protocol byte.
func ReadHello(r *bufio.Reader) (h Hello, err error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return h, err
	}
	n := int(binary.BigEndian.Uint16(size[:]))
	if n < 1+16+8 || n > maxHello {
		return h, fmt.Errorf("hello of %d bytes", n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return h, err
	}
	h.Levels = Levels{Current: b[0], Max: 1}
	copy(h.Cluster[:], b[1:17])
	h.Boot = binary.BigEndian.Uint64(b[17:25])
	b = b[25:]
	for _, field := range []*string{&h.ID, &h.Expect, &h.Refused, &h.Reason} {
		first, rest, err := cutField(b)
		if err != nil {
			return h, err
		}
		*field, b = string(first), rest
	}
	if len(b) > 0 {
		h.Max = b[0]
	}
	if len(b) >= 1+8 {
		h.Known = binary.BigEndian.Uint64(b[1:])
	}
	return h, nil
}

// cutField splits off a field that starts with its length in one byte.
func cutField(b []byte) (field, rest []byte, err error) {
	if len(b) == 0 || len(b) < 1+int(b[0]) {
		return nil, nil, errors.New("a field is cut short")
	}
	n := 1 + int(b[0])
	return b[1:n:n], b[n:], nil
}

// NodeEntry describes a node to those that cannot learn about it from gossip.
type NodeEntry struct {
	ID     string `json:"id"`
	Meta   []byte `json:"meta"`
	Gossip string `json:"gossip,omitempty"` // address
	Down   bool   `json:"down,omitempty"`
	// Turn counts an attached node's connections within a boot. Of two gateways, the later one has it.
	Turn uint64 `json:"turn,omitempty"`
}

// Version orders what one node has done, across its boots.
type Version struct {
	Boot uint64 `json:"boot"`
	Turn uint64 `json:"turn"`
}

// Before reports whether v is older than w.
func (v Version) Before(w Version) bool {
	return v.Boot < w.Boot || v.Boot == w.Boot && v.Turn < w.Turn
}

// Route is the first message of a relayed connection. The first byte and the hello of an ordinary one follow.
type Route struct {
	From    string `json:"from,omitempty"`
	To      string `json:"to,omitempty"`      // "" opens the stream for metadata between a node and its gateway
	Invited bool   `json:"invited,omitempty"` // From is an invited node
}

// Index decodes the result of a call that answers with an index.
func Index(answer []byte, err error) (uint64, error) {
	if err != nil {
		return 0, err
	}
	if len(answer) != 8 {
		return 0, fmt.Errorf("answer of %d bytes", len(answer))
	}
	return binary.BigEndian.Uint64(answer), nil
}

// Addr is a host:port as a net.Addr.
type Addr string

// Network returns "tcp".
func (Addr) Network() string { return "tcp" }

// String returns host:port.
func (a Addr) String() string { return string(a) }

// Package cluster exports these errors, and says what each of them means.
var (
	ErrNotLeader      = rpc.NewError("not_leader", "this node is not the leader")
	ErrNoLeader       = rpc.NewError("no_leader", "the cluster has no leader at the moment")
	ErrUnknown        = rpc.ErrUnknown
	ErrRefused        = rpc.NewError("refused", "connection refused")
	ErrUnreachable    = rpc.ErrUnreachable
	ErrReplaced       = rpc.NewError("replaced", "another node answers at this address")
	ErrStopped        = rpc.NewError("stopped", "the process of the old node has stopped")
	ErrNameTaken      = rpc.NewError("name_taken", "already used by a live node")
	ErrForeignCluster = rpc.NewError("foreign_cluster", "the node belongs to another cluster")
	ErrOutdated       = rpc.NewError("outdated", "the release is too old for this cluster")
	ErrTooLarge       = rpc.ErrTooLarge
	ErrNoMethod       = rpc.NewError("no_method", "the node has no such method")
	ErrUnknownMember  = rpc.NewError("unknown_member", "no member has this id")
	ErrUnsafe         = rpc.NewError("unsafe", "this would leave the cluster without a reachable majority")
	ErrCopying        = rpc.NewError("copying",
		"the other nodes are still copying large arguments, results and packs; try again in a minute, and if that "+
			"does not help, check their disk space")
	ErrNoSuccessor    = rpc.NewError("no_successor", "no other voting node is up and has enough of the log to lead")
	ErrRemoved        = rpc.NewError("removed", "this node was removed from the cluster")
	ErrForbidden      = rpc.NewError("forbidden", "an invited node may not do this")
	ErrWrongAuthority = rpc.NewError("wrong_authority", "the node there is not in the cluster that made the invitation")
	ErrClosed         = rpc.NewError("closed", "the cluster is closed")
	ErrInternal       = rpc.ErrInternal
)

// Unknown marks err as ambiguous.
func Unknown(doing string, err error) error {
	return fmt.Errorf("%s: %w: %w", doing, ErrUnknown, err)
}

// ErrNoGateway means that an attached node has no connection to a gateway.
var ErrNoGateway = errors.New("this node has no connection to the cluster at the moment")

const (
	MaxInfo   = 200 // bytes in Config.Info
	MaxName   = 64  // bytes of a node's name or id
	MaxAddr   = 100 // bytes of an advertised address
	MaxExpect = 100 // nodes that a bootstrap may wait for
	maxMeta   = 428 // bytes; memberlist panics above 512

	FlagLeaving   byte = 1 // the node is shutting down on purpose
	FlagLight     byte = 2 // it does not hold the log
	FlagTemporary byte = 4 // see Config.Temporary
	FlagNeedsLog  byte = 8 // see Config.NeedsLog

	FlagUnreachable byte = 16 // other nodes cannot connect to it
	FlagInvited     byte = 32 // see Config.Invitation
)

// Meta is what gossip carries about a node besides its id and gossip address. Later builds may add
// fields at the end: a node ignores fields that it does not know and reads missing ones as zero.
type Meta struct {
	Levels
	Upgraded  int64     // Levels.Since in Unix seconds; 0 means the zero time
	Cluster   uuid.UUID // zero means none yet
	Boot      uint64
	Load      byte
	Expect    byte // Config.BootstrapExpect until the node belongs to a cluster, then 0
	Flags     byte
	Name      string
	Addr      string // cluster port
	Info      []byte
	Committed uint64 // its log is committed up to this index
}

// Encode returns at most maxMeta bytes for any configuration that passes settings.Validate.
func (m *Meta) Encode() []byte {
	b := make([]byte, 0, maxMeta)
	b = append(b, m.Current)
	b = append(b, m.Cluster[:]...)
	b = binary.BigEndian.AppendUint64(b, m.Boot)
	b = append(b, m.Load, m.Expect, m.Flags)
	for _, s := range []string{m.Name, m.Addr, string(m.Info)} {
		b = append(b, byte(len(s)))
		b = append(b, s...)
	}
	b = append(b, m.Max)
	b = binary.BigEndian.AppendUint64(b, uint64(m.Upgraded))
	return binary.BigEndian.AppendUint64(b, m.Committed)
}

// DecodeMeta reads what Encode has written, in this release or another one.
func DecodeMeta(b []byte) (m Meta, err error) {
	const fixed = 1 + 16 + 8 + 3
	if len(b) < fixed {
		return m, fmt.Errorf("node meta is cut short")
	}
	m.Levels = Levels{Current: b[0], Max: 1}
	copy(m.Cluster[:], b[1:17])
	m.Boot = binary.BigEndian.Uint64(b[17:25])
	m.Load, m.Expect, m.Flags = b[25], b[26], b[27]
	var name, addr []byte
	b = b[fixed:]
	for _, field := range []*[]byte{&name, &addr, &m.Info} {
		if *field, b, err = cutField(b); err != nil {
			return m, fmt.Errorf("node meta is cut short")
		}
	}
	m.Name, m.Addr, m.Info = string(name), string(addr), append([]byte(nil), m.Info...)
	if len(b) >= 1+8 {
		m.Max, m.Upgraded = b[0], int64(binary.BigEndian.Uint64(b[1:]))
	}
	if len(b) >= 1+8+8 {
		m.Committed = binary.BigEndian.Uint64(b[9:])
	}
	return m, nil
}

// Levels is what a node tells every other node about levels, by gossip and at the start of each
// connection. current is the first byte of both messages. Builds that do not know levels read that
// byte as the version of the format, which must be 1. So they talk to members of a cluster at level
// 1 and refuse all others.
type Levels struct {
	Current byte // level of the log; any node that reads this must be able to apply it
	Max     byte // the highest level that the node can apply; 1 may mean that it does not know levels
}

// CheckSupports returns ErrOutdated if this node's build is too old for the other node's cluster.
func (l Levels) CheckSupports(other Levels) error {
	if other.Current <= l.Max {
		return nil
	}
	return fmt.Errorf("%w: the cluster is at level %d, and this release supports level %d at most; start this node "+
		"with the release that the others run, or a later one", ErrOutdated, other.Current, l.Max)
}

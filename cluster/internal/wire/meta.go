package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/google/uuid"
)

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

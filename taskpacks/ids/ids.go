// Package ids has the ids of tasks, events and packs, and the cluster levels. The state machine makes them, and the
// API and its clients refer to them, so this package imports neither.
package ids

import (
	"cmp"
	"encoding/binary"
	"strconv"

	"github.com/google/uuid"
)

// Key is the internal id of a task, a UUIDv7. Later keys sort after earlier ones, so new tasks are
// close together in the store.
type Key [16]byte

func (k Key) String() string { return uuid.UUID(k).String() }

// Bytes returns a copy of the key.
func (k Key) Bytes() []byte { return k[:] }

// Compare returns a negative number if k is before other, 0 if they are equal, and else a positive one.
func (k Key) Compare(other Key) int {
	if a, b := binary.BigEndian.Uint64(k[:8]), binary.BigEndian.Uint64(other[:8]); a != b {
		return cmp.Compare(a, b)
	}
	return cmp.Compare(binary.BigEndian.Uint64(k[8:]), binary.BigEndian.Uint64(other[8:]))
}

// CreatedMs returns when the key was created, in ms since 1970, by the clock of the node that
// created it.
func (k Key) CreatedMs() int64 { return int64(binary.BigEndian.Uint64(k[:8]) >> 16) }

// At returns k with i as its last four bytes: the i-th key, from 0, of the range that k belongs to.
// See fsm.NewKeyRange.
func (k Key) At(i uint32) Key {
	binary.BigEndian.PutUint32(k[12:], i)
	return k
}

// EventID is the position of an event in the log. It is the same on all nodes.
type EventID struct {
	Index    uint64 // of the log entry
	Position uint32 // among the events of the entry, from 1
}

// String returns the id as the API shows it: 812-3.
func (id EventID) String() string {
	return strconv.FormatUint(id.Index, 10) + "-" + strconv.FormatUint(uint64(id.Position), 10)
}

// Compare returns a negative number if id is before other, 0 if they are equal, and else a positive one.
func (id EventID) Compare(other EventID) int {
	return cmp.Or(cmp.Compare(id.Index, other.Index), cmp.Compare(id.Position, other.Position))
}

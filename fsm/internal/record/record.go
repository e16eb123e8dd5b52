// Package record has the commands, outcomes and records of fsm.proto, and the methods that depend on nothing
// but their own fields. It keeps no state.
//
// Package fsm has an alias for each name of fsm.proto, and for each declaration with the mark fsm:export. So
// exported methods of these types are public API. A helper that only the packages of fsm need is a function.
package record

import (
	"reflect"
	"strings"

	"pytasks/taskpacks/ids"
)

// The cluster level decides which commands and fields the log may contain: those that every member
// can apply. It is part of the state. LevelRaise raises it, and nothing lowers it. See "Adding a
// command" in fsm/doc.go.
//
//fsm:export
const (
	// Level1 covers commands 1 to 19, which every release knows, and LevelRaise.
	Level1 uint32 = 1
	// Level2 is the level of release 2257499.
	Level2 uint32 = 2
	// Level3 is the level of release 0.3.0.
	Level3 uint32 = ids.Level3
	// Level4 is the level of release 0.4.0.
	Level4 uint32 = ids.Level4
	// Level5 is the level of release 0.5.0.
	Level5 uint32 = ids.Level5
	// Level6 adds everything that is new since then.
	Level6 uint32 = 6

	// MaxLevel is the highest level that this build can apply. Start the next level right after a
	// release, not before: a release must not claim a level whose commands it does not know.
	MaxLevel = Level6
)

// MaxNameLen limits custom ids and Idempotency-Keys, in bytes. The API allows less. bbolt refuses
// keys above 32 KiB, and that would stop all nodes.
const MaxNameLen = 1024

// DigestLen is the length of a SHA-256 digest in bytes, for blobs and archives of packs.
const DigestLen = 32

// MaxUserName limits the names of users, in bytes.
const MaxUserName = 64

// Truncate cuts s to at most n bytes, and then adds "...".
func Truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && s[n]&0xC0 == 0x80 { // do not split a character
		n--
	}
	return s[:n] + "..."
}

// CloneStrings returns a copy of list that shares no memory with it.
func CloneStrings(list []string) []string {
	var out []string
	for _, s := range list {
		out = append(out, strings.Clone(s))
	}
	return out
}

// KeyText returns the text of a task key, "" if the key is invalid.
func KeyText(key []byte) string {
	if len(key) != len(Key{}) {
		return ""
	}
	return Key(key).String()
}

// Message is a protobuf message.
type Message interface {
	MarshalVT() ([]byte, error)
	UnmarshalVT(data []byte) error
	SizeVT() int
}

// Pointer is a pointer to the message M.
type Pointer[M any] interface {
	*M
	Message
}

// Copy returns a copy of r to change. Both share their slices and messages, so a change must replace these,
// never write into them. The records that change with each task have faster functions, such as CopyTask.
func Copy[M any, P Pointer[M]](r P) P {
	c := P(new(M))
	from, to := reflect.ValueOf(r).Elem(), reflect.ValueOf(c).Elem()
	for i := range to.NumField() {
		if field := to.Field(i); field.CanSet() { // the others are protobuf's own state
			field.Set(from.Field(i))
		}
	}
	return c
}

// Detach returns a copy of m that shares no memory with it, nil for nil. The texts of a command point into its
// log entry, so a record that kept one would keep the whole entry in memory.
func Detach[M any, P Pointer[M]](m P) P {
	if m == nil {
		return nil
	}
	detached := P(new(M))
	data, _ := m.MarshalVT() // neither call can fail for a message that is in memory
	_ = detached.UnmarshalVT(data)
	return detached
}

// Share returns how much a user may have of a limit that is reached. users counts this user and all others
// who have some of it. Shares come on top of the limit, so that one user can fill it without blocking
// anybody. Apply uses Share, so changing it needs a higher cluster level.
//
//fsm:export
func Share(limit int64, users int) int64 { return max(1, limit/int64(2*max(1, users))) }

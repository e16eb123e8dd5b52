package tables

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/store"
)

// The records of BucketAuth have these keys, or keys that begin with these prefixes.
const (
	signingKeysKey   = "keys"
	rotationKey      = "rotation"
	authorityKey     = "authority"
	webhookPrefix    = "webhook/"
	invitationPrefix = "invitation/"
	credentialPrefix = "credential/"
	// VariablePrefix is also part of the names in Memtable.Variables, because excerpts have these names.
	VariablePrefix = "env/"
)

// Resident is a table whose records are all in memory, so reading it cannot fail.
type Resident[R comparableMessage] struct {
	ByName map[string]R // only the methods of Resident may change it

	dirty bool // see TakeDirty
	table *Table[string, R]
	bytes *int // Memtable.Bytes
}

type comparableMessage interface {
	comparable
	record.Message
}

// addResident adds a table of the message M. The key of a record is prefix and its name.
func addResident[M any, P record.Pointer[M]](m *Memtable, bucket []byte, prefix string) *Resident[P] {
	key := func(name string) []byte { return []byte(prefix + name) }
	return &Resident[P]{ByName: map[string]P{}, table: addTable(m, bucket, key, messageCodec[M, P]()), bytes: &m.Bytes}
}

// Put replaces a record, which must share no memory with the log entry. nil deletes it.
func (t *Resident[R]) Put(name string, r R) {
	name, t.dirty = strings.Clone(name), true
	t.table.Put(name, r)
	if r == *new(R) {
		delete(t.ByName, name)
		return
	}
	t.ByName[name] = r
	*t.bytes += r.SizeVT()
}

// PutQuietly replaces a record that exists. The change counts neither for TakeDirty nor for the memtable's bytes.
func (t *Resident[R]) PutQuietly(name string, r R) {
	t.table.Put(name, r)
	t.ByName[name] = r
}

// TakeDirty reports whether a record has changed since the last call.
func (t *Resident[R]) TakeDirty() (dirty bool) {
	dirty, t.dirty = t.dirty, false
	return dirty
}

// Sorted returns the records, sorted by name.
func (t *Resident[R]) Sorted() []R {
	records := slices.Grow([]R(nil), len(t.ByName))
	for _, name := range slices.Sorted(maps.Keys(t.ByName)) {
		records = append(records, t.ByName[name])
	}
	return records
}

// AnyResident is a Resident with any type of records.
type AnyResident interface {
	Each(f func(name string, r record.Message)) // in a random order
	Set(name string, r record.Message)          // adds a record, only in memory
}

func (t *Resident[R]) Each(f func(name string, r record.Message)) {
	for name, r := range t.ByName {
		f(name, r)
	}
}

func (t *Resident[R]) Set(name string, r record.Message) { t.ByName[name] = r.(R) }

func (t *Resident[R]) load(name, val []byte) (err error) {
	t.ByName[string(name)], err = t.table.Parse(val)
	return err
}

// LoadResidents reads the records of all Resident tables from the store.
func (m *Memtable) LoadResidents(tx store.Tx) error {
	return errors.Join(
		tx.Bucket(BucketPacks).Each(m.Packs.load), tx.Bucket(BucketUsers).Each(m.Users.load),
		tx.Bucket(BucketSchedules).Each(m.Schedules.load), tx.Bucket(bucketLimits).Each(m.Limits.load),
		tx.Bucket(BucketAuth).Each(m.loadAuth), tx.Bucket(bucketLedgers).Each(m.Ledgers.load),
	)
}

func (m *Memtable) loadAuth(key, val []byte) error {
	switch text := string(key); {
	case text == signingKeysKey:
		return m.SigningKeys.load(nil, val)
	case text == rotationKey:
		return m.Rotation.load(nil, val)
	case text == authorityKey:
		return m.Authority.load(nil, val)
	case strings.HasPrefix(text, invitationPrefix):
		return m.Invitations.load(key[len(invitationPrefix):], val)
	case strings.HasPrefix(text, credentialPrefix):
		return m.Credentials.load(key[len(credentialPrefix):], val)
	case strings.HasPrefix(text, VariablePrefix):
		return m.Variables.load(key, val)
	case strings.HasPrefix(text, webhookPrefix):
		return m.Webhooks.load(key[len(webhookPrefix):], val)
	}
	return store.Damaged("the bucket %s has a record %q", BucketAuth, key)
}

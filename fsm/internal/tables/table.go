package tables

import (
	"bytes"
	"fmt"
	"slices"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/store"
)

// overlay is a part of the memtable: changes that hide the records of a bucket. Apply adds to the active
// changes, while the flusher writes those from before the last swap. The state's mu is held for all
// methods but write.
type overlay interface {
	Size() int               // returns the number of active changes
	swap()                   // hands the active changes to the flusher
	write(tx store.Tx) error // writes the changes that the flusher has
	written()                // drops them, because the store has them
}

// Table is a bucket whose records are changed by key. The zero value of V means that there is no record.
type Table[K comparable, V any] struct {
	bucket []byte
	key    func(K) []byte
	codec[V]
	Active, flushing map[K]V
}

// codec converts between records and their values in the store.
type codec[V any] struct {
	encode func(V) ([]byte, error)     // returns nil for the zero value
	decode func(val []byte) (V, error) // nil if records are only read with a cursor; must not keep val
}

// Put replaces a record. The zero value deletes it.
func (t *Table[K, V]) Put(k K, v V) { t.Active[k] = v }

// Changed returns a record if it has a change that may not be in the store yet.
func (t *Table[K, V]) Changed(k K) (v V, ok bool) {
	if v, ok = t.Active[k]; !ok {
		v, ok = t.flushing[k]
	}
	return v, ok
}

// Changes yields every record for which Changed is true.
func (t *Table[K, V]) Changes(yield func(K, V) bool) {
	for k, v := range t.Active {
		if !yield(k, v) {
			return
		}
	}
	for k, v := range t.flushing {
		if _, hidden := t.Active[k]; !hidden && !yield(k, v) {
			return
		}
	}
}

// Read returns the latest record with a key. It reads the store only if it has to.
func (t *Table[K, V]) Read(tx store.Tx, k K) (none V, err error) {
	if v, ok := t.Changed(k); ok {
		return v, nil
	}
	if val, ok := tx.Bucket(t.bucket).Get(t.key(k)); ok {
		return t.Parse(val)
	}
	return none, nil
}

// Parse decodes a value of the bucket.
func (t *Table[K, V]) Parse(val []byte) (none V, err error) {
	v, err := t.decode(val)
	if err != nil {
		return none, store.Damaged("decode a record of the bucket %s: %w", t.bucket, err)
	}
	return v, nil
}

// Load returns all records in the store. keyOf is the inverse of t.key.
func (t *Table[K, V]) Load(tx store.Tx, keyOf func([]byte) K) (map[K]V, error) {
	records := map[K]V{}
	return records, tx.Bucket(t.bucket).Each(func(key, val []byte) (err error) {
		records[keyOf(key)], err = t.Parse(val)
		return err
	})
}

func (t *Table[K, V]) Size() int { return len(t.Active) }

func (t *Table[K, V]) swap() { t.flushing, t.Active = t.Active, map[K]V{} }

func (t *Table[K, V]) written() { t.flushing = nil }

func (t *Table[K, V]) write(tx store.Tx) error {
	changes := make([]KeyValue, 0, len(t.flushing))
	for k, v := range t.flushing {
		val, err := t.encode(v)
		if err != nil {
			return err
		}
		changes = append(changes, KeyValue{t.key(k), val})
	}
	slices.SortFunc(changes, func(a, b KeyValue) int { return bytes.Compare(a.Key, b.Key) }) // see store.Writer.Put

	w := tx.Writer(t.bucket)
	for _, c := range changes {
		var err error
		if c.Val == nil {
			err = w.Delete(c.Key)
		} else {
			err = w.Put(c.Key, c.Val)
		}
		if err != nil {
			return err
		}
	}
	return w.Done()
}

// messageCodec returns the codec of the protobuf message M.
func messageCodec[M any, P record.Pointer[M]]() codec[P] {
	return codec[P]{P.MarshalVT, func(val []byte) (P, error) {
		m := P(new(M))
		return m, m.UnmarshalVT(val)
	}}
}

var (
	bytesCodec = codec[[]byte]{
		encode: func(val []byte) ([]byte, error) { return val, nil },
		decode: func(val []byte) ([]byte, error) { return bytes.Clone(val), nil },
	}
	numberCodec = codec[int64]{
		encode: func(n int64) ([]byte, error) {
			if n == 0 {
				return nil, nil
			}
			return U64(uint64(n)), nil
		},
	}
	taskKeyCodec = codec[*record.Key]{
		encode: func(k *record.Key) ([]byte, error) {
			if k == nil {
				return nil, nil
			}
			return k[:], nil
		},
		decode: func(val []byte) (*record.Key, error) {
			if len(val) != len(record.Key{}) {
				return nil, fmt.Errorf("it refers to the invalid key %x", val)
			}
			k := record.Key(val)
			return &k, nil
		},
	}
)

// Journal is a bucket whose records never change. Most are added at its end, and purges delete them.
type Journal struct {
	bucket           []byte
	bytes            *int // Memtable.Bytes
	Active, Flushing JournalChanges
}

type JournalChanges struct {
	Deleted [][]byte // keys of records to delete before the others are written
	Added   []KeyValue
}

// KeyValue is a record for the store.
type KeyValue struct{ Key, Val []byte }

func (j *Journal) Add(key, val []byte) {
	j.Active.Added = append(j.Active.Added, KeyValue{key, val})
	*j.bytes += len(val)
}

// Delete deletes a record that is in the store. It keeps key.
func (j *Journal) Delete(key []byte) { j.Active.Deleted = append(j.Active.Deleted, key) }

// Oldest moves cur to the first record from prefix on that a purge has not deleted yet. The store does
// not show what an earlier Purge of the same log entry has deleted.
func (j *Journal) Oldest(cur store.Cursor, prefix []byte) (key, val []byte) {
	for _, deleted := range slices.Backward(j.Active.Deleted) {
		if bytes.HasPrefix(deleted, prefix) {
			cur.Seek(deleted)
			return cur.Next()
		}
	}
	return cur.Seek(prefix)
}

func (j *Journal) Size() int { return len(j.Active.Deleted) + len(j.Active.Added) }

func (j *Journal) swap() { j.Flushing, j.Active = j.Active, JournalChanges{} }

func (j *Journal) written() { j.Flushing = JournalChanges{} }

func (j *Journal) write(tx store.Tx) error {
	w := tx.Writer(j.bucket)
	w.FillPages()
	for _, key := range j.Flushing.Deleted {
		if err := w.Delete(key); err != nil {
			return err
		}
	}
	for _, r := range j.Flushing.Added {
		if err := w.Put(r.Key, r.Val); err != nil {
			return err
		}
	}
	return w.Done()
}

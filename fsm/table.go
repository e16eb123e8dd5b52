package fsm

import (
	"bytes"
	"fmt"
	"slices"

	"pytasks/fsm/store"
)

// overlay is a part of the memtable: changes that hide the records of a bucket. Apply adds to the active
// changes, while the flusher writes those from before the last swap. The state's mu is held for all
// methods but write.
type overlay interface {
	size() int               // returns the number of active changes
	swap()                   // hands the active changes to the flusher
	write(tx store.Tx) error // writes the changes that the flusher has
	written()                // drops them, because the store has them
}

// table is a bucket whose records are changed by key. The zero value of V means that there is no record.
type table[K comparable, V any] struct {
	bucket []byte
	key    func(K) []byte
	codec[V]
	active, flushing map[K]V
}

// codec converts between records and their values in the store.
type codec[V any] struct {
	encode func(V) ([]byte, error)     // returns nil for the zero value
	decode func(val []byte) (V, error) // nil if records are only read with a cursor; must not keep val
}

// put replaces a record. The zero value deletes it.
func (t *table[K, V]) put(k K, v V) { t.active[k] = v }

// changed returns a record if it has a change that may not be in the store yet.
func (t *table[K, V]) changed(k K) (v V, ok bool) {
	if v, ok = t.active[k]; !ok {
		v, ok = t.flushing[k]
	}
	return v, ok
}

// changes yields every record for which changed is true.
func (t *table[K, V]) changes(yield func(K, V) bool) {
	for k, v := range t.active {
		if !yield(k, v) {
			return
		}
	}
	for k, v := range t.flushing {
		if _, hidden := t.active[k]; !hidden && !yield(k, v) {
			return
		}
	}
}

// get returns the latest record with a key. It reads the store of s only if it has to.
func (t *table[K, V]) get(s *State, k K) (v V, err error) {
	if v, ok := t.changed(k); ok {
		return v, nil
	}
	err = s.view(func(tx store.Tx) (err error) {
		v, err = t.read(tx, k)
		return err
	})
	return v, err
}

// read is get for a caller that has a transaction.
func (t *table[K, V]) read(tx store.Tx, k K) (none V, err error) {
	if v, ok := t.changed(k); ok {
		return v, nil
	}
	if val, ok := tx.Bucket(t.bucket).Get(t.key(k)); ok {
		return t.parse(val)
	}
	return none, nil
}

// parse decodes a value of the bucket.
func (t *table[K, V]) parse(val []byte) (none V, err error) {
	v, err := t.decode(val)
	if err != nil {
		return none, store.Damaged("decode a record of the bucket %s: %w", t.bucket, err)
	}
	return v, nil
}

// load returns all records in the store. keyOf is the inverse of t.key.
func (t *table[K, V]) load(tx store.Tx, keyOf func([]byte) K) (map[K]V, error) {
	records := map[K]V{}
	return records, tx.Bucket(t.bucket).Each(func(key, val []byte) (err error) {
		records[keyOf(key)], err = t.parse(val)
		return err
	})
}

func (t *table[K, V]) size() int { return len(t.active) }

func (t *table[K, V]) swap() { t.flushing, t.active = t.active, map[K]V{} }

func (t *table[K, V]) written() { t.flushing = nil }

func (t *table[K, V]) write(tx store.Tx) error {
	w := tx.Writer(t.bucket)
	for k, record := range t.flushing {
		val, err := t.encode(record)
		switch {
		case err != nil:
		case val == nil:
			err = w.Delete(t.key(k))
		default:
			err = w.Put(t.key(k), val)
		}
		if err != nil {
			return err
		}
	}
	return w.Done()
}

// vtMessage is a protobuf message.
type vtMessage interface {
	MarshalVT() ([]byte, error)
	UnmarshalVT(data []byte) error
}

// messageCodec returns the codec of the protobuf message M.
func messageCodec[M any, P interface {
	*M
	vtMessage
}]() codec[P] {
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
			return u64(uint64(n)), nil
		},
	}
	taskKeyCodec = codec[*Key]{
		encode: func(k *Key) ([]byte, error) {
			if k == nil {
				return nil, nil
			}
			return k[:], nil
		},
		decode: func(val []byte) (*Key, error) {
			if len(val) != len(Key{}) {
				return nil, fmt.Errorf("it refers to the invalid key %x", val)
			}
			k := Key(val)
			return &k, nil
		},
	}
)

// journal is a bucket whose records never change. Most are added at its end, and purges delete them.
type journal struct {
	bucket           []byte
	active, flushing journalChanges
}

type journalChanges struct {
	deleted [][]byte // keys of records to delete before the others are written
	added   []keyValue
}

// keyValue is a record for the store.
type keyValue struct{ key, val []byte }

func (j *journal) add(key, val []byte) { j.active.added = append(j.active.added, keyValue{key, val}) }

// delete deletes a record that is in the store. It keeps key.
func (j *journal) delete(key []byte) { j.active.deleted = append(j.active.deleted, key) }

// oldest moves cur to the first record from prefix on that a purge has not deleted yet. The store does
// not show what an earlier Purge of the same log entry has deleted.
func (j *journal) oldest(cur store.Cursor, prefix []byte) (key, val []byte) {
	for _, deleted := range slices.Backward(j.active.deleted) {
		if bytes.HasPrefix(deleted, prefix) {
			cur.Seek(deleted)
			return cur.Next()
		}
	}
	return cur.Seek(prefix)
}

func (j *journal) size() int { return len(j.active.deleted) + len(j.active.added) }

func (j *journal) swap() { j.flushing, j.active = j.active, journalChanges{} }

func (j *journal) written() { j.flushing = journalChanges{} }

func (j *journal) write(tx store.Tx) error {
	w := tx.Writer(j.bucket)
	w.FillPages()
	for _, key := range j.flushing.deleted {
		if err := w.Delete(key); err != nil {
			return err
		}
	}
	for _, r := range j.flushing.added {
		if err := w.Put(r.key, r.val); err != nil {
			return err
		}
	}
	return w.Done()
}

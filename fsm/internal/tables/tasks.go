package tables

import (
	"errors"
	"slices"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/store"
)

// TaskTable has the changes of tasks. Their status decides in which buckets they are.
type TaskTable struct {
	Table[record.Key, TaskChange] // only its maps are used
	// purged has the finished tasks to delete before the others are written. One that a user deletes may
	// still be in BucketLive.
	purged, flushingPurged []record.Key
}

// TaskChange is the latest record of a task. Task is nil if the task was purged.
type TaskChange struct {
	*record.Task
	InStore bool // BucketLive has a record of the task
}

func newTaskTable() *TaskTable {
	return &TaskTable{Table: Table[record.Key, TaskChange]{Active: map[record.Key]TaskChange{}}}
}

// Delete deletes the record of a finished task.
func (t *TaskTable) Delete(k record.Key) {
	t.Put(k, TaskChange{})
	t.purged = append(t.purged, k)
}

func (t *TaskTable) Size() int { return len(t.Active) + len(t.purged) }

func (t *TaskTable) swap() {
	t.flushing, t.Active = t.Active, make(map[record.Key]TaskChange, len(t.Active))
	t.flushingPurged, t.purged = t.purged, nil
}

func (t *TaskTable) written() { t.flushing, t.flushingPurged = nil, nil }

func (t *TaskTable) write(tx store.Tx) error {
	live, done, failed := tx.Writer(BucketLive), tx.Writer(BucketDone), tx.Writer(BucketFailed)
	done.FillPages()
	for _, k := range t.flushingPurged {
		if err := errors.Join(live.Delete(k[:]), done.Delete(k[:]), failed.Delete(k[:])); err != nil {
			return err
		}
	}
	type keyed struct {
		key record.Key
		TaskChange
	}
	keys := make([]keyed, 0, len(t.flushing))
	for k, c := range t.flushing {
		keys = append(keys, keyed{k, c})
	}
	slices.SortFunc(keys, func(a, b keyed) int { return a.key.Compare(b.key) })
	var arena []byte
	for i := range keys {
		k, c := keys[i].key[:], keys[i].TaskChange
		if c.Task == nil {
			continue // purged, deleted above
		}
		val, err := appendRecord(&arena, c.Task, len(keys)-i)
		if err != nil {
			return err
		}
		if c.Status.Final() {
			if c.InStore {
				err = live.Delete(k)
			}
			if c.Status != record.Status_SUCCESS {
				err = errors.Join(err, failed.Put(k, nil))
			}
			err = errors.Join(err, done.Put(k, val))
		} else {
			err = live.Put(k, val)
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(live.Done(), done.Done(), failed.Done())
}

// recordArena is the largest buffer that appendRecord allocates for several records, in bytes.
const recordArena = 64 << 10

// appendRecord encodes t into *buf and returns the record, with room for its checksum. left is the
// number of records still to be encoded, including this one. If *buf is full, appendRecord
// allocates a new one that is about large enough for them, because most writes have only a few
// records.
func appendRecord(buf *[]byte, t *record.Task, left int) ([]byte, error) {
	size := t.SizeVT()
	if need := size + store.ChecksumSize; cap(*buf)-len(*buf) < need {
		*buf = make([]byte, 0, max(need, min(left*need, recordArena)))
	}
	n := len(*buf)
	*buf = (*buf)[:n+size+store.ChecksumSize]
	val := (*buf)[n : n+size : n+size+store.ChecksumSize]
	_, err := t.MarshalToSizedBufferVT(val)
	return val, err
}

func DecodeTask(val []byte) (*record.Task, error) {
	t := new(record.Task)
	if err := t.UnmarshalVT(val); err != nil {
		return nil, store.Damaged("decode task record: %w", err)
	}
	return t, nil
}

// expiryJournal has the changes of BucketKeyExpiry. It lists only the deleted records: write adds one for
// each changed Idempotency-Key.
type expiryJournal struct {
	Journal
	keys *Table[string, *record.IdempotencyRecord]
}

func (j *expiryJournal) write(tx store.Tx) error {
	w := tx.Writer(BucketKeyExpiry)
	for _, key := range j.Flushing.Deleted {
		if err := w.Delete(key); err != nil {
			return err
		}
	}
	for key, r := range j.keys.flushing {
		if r == nil {
			continue
		}
		if err := w.Put(ExpiryKey(r.ExpiresMs, key), nil); err != nil {
			return err
		}
	}
	return w.Done()
}

func ExpiryKey(ms int64, key string) []byte { return append(U64(uint64(ms)), key...) }

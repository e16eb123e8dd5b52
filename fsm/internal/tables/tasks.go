package tables

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/store"
)

// maxEncoded is the size in bytes up to which a TaskTable keeps the record of a finished task in its encoded form.
// A larger one would be copied by each read.
const maxEncoded = 2 << 10

// TaskTable has the changes of tasks. Their status decides in which buckets they are.
//
// Under load, most of them are finished tasks that nobody reads before they are written. The table encodes these at
// once, while they are in the CPU's cache. They then take a fifth of the memory, and the collector skips them.
type TaskTable struct {
	active, flushing taskChanges
	spare            taskChanges // empty, with the memory of earlier changes
}

// taskChanges are the changes between two swaps.
type taskChanges struct {
	list    []taskChange // one for each task
	places  map[record.Key]Place
	highest record.Key // of the keys in places
	encoded []byte     // records, each followed by room for its checksum
	// purged has the finished tasks to delete before the others are written. One that a user deletes may
	// still be in BucketLive.
	purged []record.Key
}

// Place is the position of a change in a TaskTable. It only saves time: any value may be passed to Put.
type Place uint32

// taskChange is the latest record of a task. It has none if the task was purged.
type taskChange struct {
	key        record.Key
	task       *record.Task // nil if it is encoded
	start, end uint32       // in encoded; equal unless it is there
	status     record.Status
	inStore    bool // BucketLive has a record of the task
}

// Put replaces the record of an unfinished task. last is what Put has returned for the task before.
func (t *TaskTable) Put(task *record.Task, last Place) Place {
	return t.active.put(taskChange{key: record.Key(task.Key), task: task, status: task.Status}, last)
}

// PutFinished is Put for a finished task, whose SizeVT is size. inStore says that BucketLive may have a record of it.
func (t *TaskTable) PutFinished(task *record.Task, size int, inStore bool, last Place) (err error) {
	a, c := &t.active, taskChange{key: record.Key(task.Key), task: task, status: task.Status, inStore: inStore}
	if size <= maxEncoded {
		start, room := len(a.encoded), size+store.ChecksumSize
		a.encoded = slices.Grow(a.encoded, room)[:start+room]
		c.task, c.start, c.end = nil, uint32(start), uint32(start+size)
		_, err = task.MarshalToSizedBufferVT(a.encoded[c.start:c.end])
	}
	a.put(c, last)
	return err
}

// Delete deletes the record of a finished task.
func (t *TaskTable) Delete(k record.Key) {
	t.active.put(taskChange{key: k}, 0)
	t.active.purged = append(t.active.purged, k)
}

func (a *taskChanges) put(c taskChange, at Place) Place {
	ok := int(at) < len(a.list) && a.list[at].key == c.key
	if !ok {
		at, ok = a.find(c.key)
	}
	if ok {
		a.list[at] = c
		return at
	}
	if a.places == nil {
		a.places = map[record.Key]Place{}
	}
	at = Place(len(a.list))
	a.list, a.places[c.key] = append(a.list, c), at
	if c.key.Compare(a.highest) > 0 {
		a.highest = c.key
	}
	return at
}

func (a *taskChanges) find(k record.Key) (at Place, ok bool) {
	if k.Compare(a.highest) <= 0 { // most new tasks have a higher key
		at, ok = a.places[k]
	}
	return at, ok
}

// Changed returns the record of a task if it has a change that may not be in the store yet. The record is nil if the
// task was purged.
func (t *TaskTable) Changed(k record.Key) (task *record.Task, ok bool, err error) {
	a := &t.active
	at, ok := a.find(k)
	if !ok {
		a = &t.flushing
		if at, ok = a.find(k); !ok {
			return nil, false, nil
		}
	}
	c := &a.list[at]
	if c.start == c.end {
		return c.task, true, nil
	}
	task, err = DecodeTask(a.encoded[c.start:c.end])
	return task, true, err
}

// Active yields the key of each task that has changed since the last swap, and whether the task is unfinished.
func (t *TaskTable) Active(yield func(k record.Key, isUnfinished bool) bool) {
	for i := range t.active.list {
		if c := &t.active.list[i]; !yield(c.key, c.task != nil && !c.status.Final()) {
			return
		}
	}
}

func (t *TaskTable) Size() int { return len(t.active.list) + len(t.active.purged) }

func (t *TaskTable) swap() { t.flushing, t.active, t.spare = t.active, t.spare, taskChanges{} }

// written keeps the memory for later changes, unless the node has become idle.
func (t *TaskTable) written() {
	old := t.flushing
	if t.flushing = (taskChanges{}); t.Size() == 0 {
		t.active = taskChanges{}
		return
	}
	if len(old.list) >= cap(old.list)/4 { // otherwise the load has fallen
		clear(old.list)
		clear(old.places)
		t.spare = taskChanges{list: old.list[:0], places: old.places, encoded: old.encoded[:0]}
	}
}

func (t *TaskTable) write(tx store.Tx) error {
	live, done, failed := tx.Writer(BucketLive), tx.Writer(BucketDone), tx.Writer(BucketFailed)
	done.FillPages()
	a := &t.flushing
	for _, k := range a.purged {
		if err := errors.Join(live.Delete(k[:]), done.Delete(k[:]), failed.Delete(k[:])); err != nil {
			return err
		}
	}
	var arena []byte
	for i, at := range a.sorted() {
		c := &a.list[at.place]
		var val []byte
		var err error
		switch {
		case c.start < c.end:
			val = a.encoded[c.start : c.end : c.end+store.ChecksumSize]
		case c.task == nil:
			continue // purged, deleted above
		default:
			if val, err = appendRecord(&arena, c.task, len(a.list)-i); err != nil {
				return err
			}
		}
		if k := c.key[:]; c.status.Final() {
			if c.inStore {
				err = live.Delete(k)
			}
			if c.status != record.Status_SUCCESS {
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

// sortedChange stands for a change while they are sorted, because readers use the list meanwhile.
type sortedChange struct {
	prefix uint64 // of the key
	place  Place
}

// sorted returns the changes in the order of their keys.
func (a *taskChanges) sorted() []sortedChange {
	out := make([]sortedChange, len(a.list))
	for i := range a.list {
		out[i] = sortedChange{binary.BigEndian.Uint64(a.list[i].key[:]), Place(i)}
	}
	slices.SortFunc(out, func(x, y sortedChange) int {
		if x.prefix != y.prefix {
			return cmp.Compare(x.prefix, y.prefix)
		}
		return a.list[x.place].key.Compare(a.list[y.place].key)
	})
	return out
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
	added := make([][]byte, 0, len(j.keys.flushing))
	for key, r := range j.keys.flushing {
		if r != nil {
			added = append(added, ExpiryKey(r.ExpiresMs, key))
		}
	}
	slices.SortFunc(added, bytes.Compare) // see store.Writer.Put
	for _, key := range added {
		if err := w.Put(key, nil); err != nil {
			return err
		}
	}
	return w.Done()
}

func ExpiryKey(ms int64, key string) []byte { return append(U64(uint64(ms)), key...) }

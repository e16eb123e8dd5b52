package fsm

import (
	"bytes"
	"errors"
	"slices"

	"pytasks/fsm/store"
)

// taskTable has the changes of tasks. Their status decides in which buckets they are.
type taskTable struct {
	table[Key, taskChange] // only its maps are used
	// purged has the finished tasks to delete before the others are written. One that a user deletes may
	// still be in bucketLive.
	purged, flushingPurged []Key
}

// taskChange is the latest record of a task. Task is nil if the task was purged.
type taskChange struct {
	*Task
	inStore bool // bucketLive has a record of the task
}

func newTaskTable() *taskTable {
	return &taskTable{table: table[Key, taskChange]{active: map[Key]taskChange{}}}
}

// delete deletes the record of a finished task.
func (t *taskTable) delete(k Key) {
	t.put(k, taskChange{})
	t.purged = append(t.purged, k)
}

func (t *taskTable) size() int { return len(t.active) + len(t.purged) }

func (t *taskTable) swap() {
	t.flushing, t.active = t.active, make(map[Key]taskChange, len(t.active))
	t.flushingPurged, t.purged = t.purged, nil
}

func (t *taskTable) written() { t.flushing, t.flushingPurged = nil, nil }

func (t *taskTable) write(tx store.Tx) error {
	live, done, failed := tx.Writer(bucketLive), tx.Writer(bucketDone), tx.Writer(bucketFailed)
	done.FillPages()
	for _, k := range t.flushingPurged {
		if err := errors.Join(live.Delete(k[:]), done.Delete(k[:]), failed.Delete(k[:])); err != nil {
			return err
		}
	}
	type keyed struct {
		key Key
		taskChange
	}
	keys := make([]keyed, 0, len(t.flushing))
	for k, c := range t.flushing {
		keys = append(keys, keyed{k, c})
	}
	slices.SortFunc(keys, func(a, b keyed) int { return a.key.Compare(b.key) })
	var arena []byte
	for i := range keys {
		k, c := keys[i].key[:], keys[i].taskChange
		if c.Task == nil {
			continue // purged, deleted above
		}
		val, err := appendRecord(&arena, c.Task, len(keys)-i)
		if err != nil {
			return err
		}
		if c.Status.Final() {
			if c.inStore {
				err = live.Delete(k)
			}
			if c.Status != Status_SUCCESS {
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
func appendRecord(buf *[]byte, t *Task, left int) ([]byte, error) {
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

func decodeTask(val []byte) (*Task, error) {
	t := new(Task)
	if err := t.UnmarshalVT(val); err != nil {
		return nil, store.Damaged("decode task record: %w", err)
	}
	return t, nil
}

// task returns the record of a task, nil if there is none. mu is held.
func (s *State) task(k Key) (*Task, error) {
	l := s.index.tasks[k]
	if l != nil && l.record != nil {
		return l.record, nil
	}
	if c, ok := s.mem.tasks.changed(k); ok {
		return c.Task, nil
	}
	if bytes.Compare(k[:], s.newestKey[:]) > 0 {
		return nil, nil // most new tasks: no key in the store is as high
	}
	return s.readTask(k, l)
}

// readTask reads a task's record from the store. It returns nil if there is none. l is the task's
// entry in the index, nil if the task is finished or unknown. mu is held.
func (s *State) readTask(k Key, l *unfinishedTask) (*Task, error) {
	bucket := bucketDone
	if l != nil {
		bucket = bucketLive
	}
	var t *Task
	err := s.view(func(tx store.Tx) (err error) {
		val, ok := tx.Bucket(bucket).Get(k[:])
		if !ok && l == nil {
			return nil
		}
		if t, err = decodeTask(val); err != nil {
			return err
		}
		if l != nil && (t.Status != l.status || t.Attempt != l.attempt || t.Order != l.Order) {
			return store.Damaged("the record of task %s is missing or outdated", k)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return t, nil
}

// taskByID returns the record of the task with an id, nil if there is none. It finds a task with a custom
// id only by that id, not by its key. mu is held.
func (s *State) taskByID(id string) (*Task, error) {
	k, ok, err := s.keyOfID(id)
	if !ok {
		return nil, err
	}
	t, err := s.task(k)
	if t == nil || t.ID() != id {
		return nil, err
	}
	return t, nil
}

// keyOfID returns the key of the task with an id. mu is held.
func (s *State) keyOfID(id string) (k Key, ok bool, err error) {
	named, err := s.mem.names.get(s, id)
	switch {
	case err != nil:
		return Key{}, false, err
	case named != nil:
		return *named, true, nil
	}
	k, ok = ParseKey(id)
	return k, ok, nil
}

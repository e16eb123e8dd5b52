package fsm

import (
	"bytes"
	"encoding/base64"
	"slices"
	"time"

	"pytasks/fsm/store"
)

const (
	// maxScan limits the records that one List reads. If a filter matches only few of many tasks,
	// pages are short, and Next continues the search.
	maxScan = 50_000
	// maxCountScan is the same for Count. Reading that many takes about 0.1 s.
	maxCountScan = 200_000
)

// Page is one page of a list.
type Page struct {
	Tasks []*Task
	Next  string // Cursor of the next page; "" after the last page
}

// List returns tasks, newest first. A page may have fewer than Limit tasks, even none, and still
// have a Next.
func (s *State) List(f Filter) (Page, error) {
	if s.IsExcerpt() {
		return Page{}, ErrNoLog
	}
	if f.Limit <= 0 {
		f.Limit = 50
	}
	var page Page
	size := int64(0)
	next, err := s.visit(f, maxScan, func(_ *Task, record []byte) (more bool, err error) {
		t, err := decodeTask(record)
		if err != nil {
			return false, err
		}
		page.Tasks = append(page.Tasks, t)
		t.Log = nil
		if f.Bytes == 0 {
			start := t.Args[:min(len(t.Args), f.Preview)]
			if t.Args, t.Result = nil, nil; len(start) > 0 {
				t.Args = start
			}
		}
		size += t.storedBytes()
		return len(page.Tasks) < f.Limit && (f.Bytes == 0 || size < f.Bytes), nil
	})
	if err != nil {
		return Page{}, err
	}
	page.Next = cursorBelow(next)
	return page, nil
}

// cursorBelow returns the Filter.Cursor that continues below a key, "" for nil.
func cursorBelow(key []byte) string { return base64.RawURLEncoding.EncodeToString(key) }

// CursorAt returns the Filter.Cursor that skips tasks created after a time.
func CursorAt(t time.Time) string {
	key := NewKey(t)
	clear(key[8:]) // the random part
	return cursorBelow(key[:])
}

// StatusCounts are numbers of tasks.
type StatusCounts struct {
	Tasks [Status_REVOKED + 1]int // by status
	More  bool                    // there may be more tasks, because counting all would take too long
}

// Count counts the tasks that match a filter. It ignores Limit, Cursor and Bytes.
func (s *State) Count(f Filter) (StatusCounts, error) {
	f.Limit, f.Cursor, f.Bytes = 0, "", 0
	var counts StatusCounts
	if f.onlyStatuses() {
		for status, n := range s.Counts().Tasks {
			if len(f.Statuses) == 0 || slices.Contains(f.Statuses, Status(status)) {
				counts.Tasks[status] = n
			}
		}
		return counts, nil
	}
	next, err := s.visit(f, maxCountScan, func(t *Task, _ []byte) (more bool, err error) {
		counts.Tasks[t.Status]++
		return true, nil
	})
	counts.More = next != nil
	return counts, err
}

// visit calls found for each task that the filter selects, newest first, until found returns false. It
// reads at most limit records. If there may be more tasks, next is the key of the last record that it
// has read. found must not keep its arguments, because they point into the store.
func (s *State) visit(
	f Filter, limit int, found func(t *Task, record []byte) (more bool, err error),
) (next []byte, err error) {
	var before []byte
	if f.Cursor != "" {
		b, err := base64.RawURLEncoding.DecodeString(f.Cursor)
		if err != nil || len(b) != len(Key{}) {
			return nil, ErrBadCursor
		}
		before = b
	}
	if err := s.prepare(&f); err != nil {
		return nil, err
	}
	if err := s.flush(); err != nil {
		return nil, err
	}
	err = s.viewUnlocked(func(tx store.Tx) (err error) {
		next, err = f.scan(tx, before, limit, found)
		next = bytes.Clone(next)
		return err
	})
	return next, err
}

// walks returns walks that together visit every task that may match and has a key below before. Each of
// them begins with its newest task.
func (f *Filter) walks(tx store.Tx, before []byte) []*walk {
	var walks []*walk
	first, end := f.keys()
	before = lowest(before, end)
	if names := walkNames(tx, f.Prefix, before); names != nil {
		walks = append(walks, names)
		lowestKey, highestKey, ok := keysWith(f.Prefix)
		if !ok {
			return walks
		}
		first = highest(first, lowestKey)
		before = lowest(before, append(highestKey[:], 0))
	}
	for _, name := range f.buckets() {
		if f.Workflow == "" {
			walks = append(walks, newWalk(tx.Bucket(name).Cursor(), first, before))
		}
		for _, r := range f.ranges {
			w := newWalk(tx.Bucket(name).Cursor(), highest(first, r.first), lowest(before, append(r.last[:], 0)))
			w.succeeded = r.succeeded
			walks = append(walks, w)
		}
	}
	return walks
}

func highest(a, b Key) Key {
	if bytes.Compare(a[:], b[:]) < 0 {
		return b
	}
	return a
}

// lowest returns the lower one of two keys. nil is higher than any key.
func lowest(a, b []byte) []byte {
	if a == nil || b != nil && bytes.Compare(b, a) < 0 {
		return b
	}
	return a
}

// scan is visit within a transaction. It begins below the key before.
func (f *Filter) scan(
	tx store.Tx, before []byte, limit int, found func(t *Task, record []byte) (more bool, err error),
) (next []byte, err error) {
	walks := f.walks(tx, before)
	live, done, names := tx.Bucket(bucketLive), tx.Bucket(bucketDone), tx.Bucket(bucketNames)
	t := new(Task)
	for range limit {
		w := newest(walks)
		if w == nil {
			return nil, nil
		}
		if bytes.Equal(w.key, before) { // two walks visited the same task: one by its id, one by its key
			w.next()
			continue
		}
		record := w.val
		if len(record) == 0 {
			var ok bool
			if record, ok = done.Get(w.key); !ok {
				record, _ = live.Get(w.key)
			}
		}
		succeeded := w.succeeded
		before = w.key
		w.next()
		t.Reset()
		if err := t.UnmarshalVTUnsafe(record); err != nil {
			return nil, store.Damaged("decode task record: %w", err)
		}
		if !f.matches(t) || succeeded && t.Status != Status_SUCCESS {
			continue
		}
		if f.Retried != nil {
			if _, retried := names.Get([]byte(RetryID(t.ID()))); retried != *f.Retried {
				continue
			}
		}
		if more, err := found(t, record); err != nil {
			return nil, err
		} else if !more {
			break
		}
	}
	if newest(walks) == nil {
		return nil, nil
	}
	return before, nil
}

// walk visits tasks, newest first. Some walks return only keys, no records.
type walk struct {
	key, val  []byte // nil at the end
	succeeded bool   // skip tasks that have not succeeded
	step      func() (key, val []byte)
}

func (w *walk) next() { w.key, w.val = w.step() }

// newWalk returns a walk through a bucket, from its last key down to first. If before is set, the walk
// begins below that key.
func newWalk(cur store.Cursor, first Key, before []byte) *walk {
	start := cur.Last
	if before != nil {
		if k, _ := cur.Seek(before); k != nil {
			start = cur.Prev
		}
	}
	w := &walk{step: func() (key, val []byte) {
		key, val = start()
		start = cur.Prev
		if bytes.Compare(key, first[:]) < 0 {
			return nil, nil
		}
		return key, val
	}}
	w.next()
	return w
}

// walkNames returns a walk to the tasks whose custom ids begin with prefix. Other tasks have their key
// as id, so the walks through the buckets visit them. It returns nil if all tasks must be visited,
// because there is no prefix, or too many ids begin with it.
func walkNames(tx store.Tx, prefix string, before []byte) *walk {
	if prefix == "" {
		return nil
	}
	var keys [][]byte
	names, seen := tx.Bucket(bucketNames).Cursor(), 0
	name, key := names.Seek([]byte(prefix))
	for ; bytes.HasPrefix(name, []byte(prefix)); name, key = names.Next() {
		if seen++; seen > maxScan {
			return nil
		}
		if before == nil || bytes.Compare(key, before) < 0 {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	w := &walk{step: func() (key, val []byte) {
		if len(keys) > 0 {
			key, keys = keys[len(keys)-1], keys[:len(keys)-1]
		}
		return key, nil
	}}
	w.next()
	return w
}

// newest returns the walk whose current key is the highest, nil if all walks have ended.
func newest(walks []*walk) *walk {
	var best *walk
	for _, w := range walks {
		if w.key != nil && (best == nil || bytes.Compare(w.key, best.key) > 0) {
			best = w
		}
	}
	return best
}

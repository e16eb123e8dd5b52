package fsm

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"pytasks/fsm/store"
)

// AuditRecord is the record of one command that a user sent.
type AuditRecord struct {
	Index  uint64 // index of the log entry; Audit.Position is the command's position in it
	TimeMs int64  // time of the entry, in ms since 1970
	*Audit
}

// EachAudit calls f for every audit record whose index is above after, in the order of the log, up
// to the entry that was applied last when EachAudit was called. It stops at the first error of f and
// returns it. f may be slow: EachAudit holds no lock while f runs. Records that are purged in the
// meantime may be missing. Several records may have the same index.
func (s *State) EachAudit(after uint64, f func(AuditRecord) error) error {
	return s.eachAudit(after, []auditClass{auditAdmin, auditTasks}, f)
}

// EachChange is like EachAudit, but leaves out requests for tasks and workflows, and uploaded files.
// It does not read their records, so it is fast even if there are a million of them between two
// changes.
func (s *State) EachChange(after uint64, f func(AuditRecord) error) error {
	return s.eachAudit(after, []auditClass{auditAdmin}, f)
}

func (s *State) eachAudit(after uint64, classes []auditClass, f func(AuditRecord) error) error {
	if err := s.flush(); err != nil {
		return err
	}
	for last := s.Applied(); after < last; {
		var page []AuditRecord
		err := s.viewUnlocked(func(tx store.Tx) (err error) {
			page, err = readAudits(tx, after, last, classes)
			return err
		})
		if err != nil || len(page) == 0 {
			return err
		}
		for _, r := range page {
			if err := f(r); err != nil {
				return err
			}
		}
		after = page[len(page)-1].Index
	}
	return nil
}

// readAudits returns the next records of the classes in the order of the log, from entries above after
// and up to last. It never splits the records of one entry.
func readAudits(tx store.Tx, after, last uint64, classes []auditClass) (page []AuditRecord, err error) {
	cursors := make([]auditCursor, len(classes))
	for i, class := range classes {
		c := &cursors[i]
		c.cur, c.class = tx.Bucket(bucketAudit).Cursor(), class
		c.set(c.cur.Seek(auditKey(class, after+1)))
	}
	for size := 0; size < auditPage; {
		index := uint64(math.MaxUint64)
		for _, c := range cursors {
			index = min(index, c.index)
		}
		if index > last {
			break
		}
		first := len(page)
		for i := range cursors {
			c := &cursors[i]
			if c.index != index {
				continue
			}
			size += len(c.val)
			if page, err = appendAudits(page, index, c.val); err != nil {
				return nil, err
			}
			c.set(c.cur.Next())
		}
		slices.SortFunc(page[first:], func(a, b AuditRecord) int { return cmp.Compare(a.Position, b.Position) })
	}
	return page, nil
}

// auditCursor reads the records of one class.
type auditCursor struct {
	cur   store.Cursor
	class auditClass
	index uint64 // of the current record's log entry; math.MaxUint64 after the last record
	val   []byte
}

// set stores the record that the bucket's cursor has moved to.
func (c *auditCursor) set(key, val []byte) {
	if c.index, c.val = math.MaxUint64, val; key != nil && auditClass(key[0]) == c.class {
		c.index = binary.BigEndian.Uint64(key[1:])
	}
}

func appendAudits(page []AuditRecord, index uint64, val []byte) ([]AuditRecord, error) {
	entry := new(AuditBatch)
	if err := entry.UnmarshalVT(val); err != nil {
		return nil, store.Damaged("decode the audit records of log entry %d: %w", index, err)
	}
	for _, a := range entry.Audits {
		page = append(page, AuditRecord{index, entry.TimeMs, a})
	}
	return page, nil
}

// AuditUsage returns the time of the oldest audit record, in ms since 1970, and the size of the larger
// class in bytes. The time is 0 if the store has no record yet: the latest ones may still be in memory.
func (s *State) AuditUsage() (oldestMs, bytes int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	_ = s.view(func(tx store.Tx) error {
		for class := range s.auditBytes {
			k, v := tx.Bucket(bucketAudit).Cursor().Seek([]byte{byte(class)})
			if k == nil || int(k[0]) != class {
				continue
			}
			if ms, err := auditTime(v); err == nil && (oldestMs == 0 || ms < oldestMs) {
				oldestMs = ms
			}
		}
		return nil
	})
	return oldestMs, max(s.auditBytes[auditAdmin], s.auditBytes[auditTasks])
}

package fsm

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
	"pytasks/taskpacks/ids"
)

// Each new status of a task or a workflow is an event, and so is each new attempt. Every node applies
// the same log, so every node has the same events, at the same positions. An event says only what has
// changed. Everything else, such as the type and the result, is in the record of the task.
//
// The events up to a log entry are deleted together with the tasks that finished in that entry. So the
// task of an event still has a record, unless a user has deleted the task.

// EventID is the position of an event in the log.
type EventID = ids.EventID

// ParseEventID parses the text of an id.
func ParseEventID(text string) (id EventID, ok bool) {
	index, position, _ := strings.Cut(text, "-")
	i, err := strconv.ParseUint(index, 10, 64)
	p, errPosition := strconv.ParseUint(position, 10, 32)
	return EventID{Index: i, Position: uint32(p)}, err == nil && errPosition == nil
}

// Event is one change of a task or a workflow.
type Event struct {
	ID         EventID
	TimeMs     int64 // by the members' clocks, in ms since 1970
	Key        Key   // of the task or the workflow
	IsWorkflow bool
	Status     Status // the new one
	Attempt    uint32 // of the task; 0 before its first attempt
}

// isWorkflowBit marks the events of workflows. The status takes the bits below it.
const isWorkflowBit = 8

// eventState is what the state keeps in memory about its events.
type eventState struct {
	gone  EventID // readers no longer get the events up to this one; see forgetEvents
	bytes int64   // size of the records in tables.BucketEvents
	buf   []byte  // events of the current log entry; the next entry reuses its memory
}

// addEvent adds an event to those of the current log entry. bits is isWorkflowBit or 0.
func (a *applier) addEvent(key []byte, status Status, attempt uint32, bits uint64) {
	if a.Level() < Level2 {
		return
	}
	buf := a.events.buf
	if len(buf) == 0 {
		buf = protowire.AppendVarint(buf, uint64(a.clock()))
	}
	a.events.buf = protowire.AppendVarint(append(buf, key...), uint64(attempt)<<4|bits|uint64(status))
}

// storeEvents puts the events of the log entry into the memtable.
func (a *applier) storeEvents() {
	buf := a.events.buf
	if len(buf) == 0 {
		return
	}
	val := append(make([]byte, 0, len(buf)+store.ChecksumSize), buf...)
	a.mem.Events.Add(tables.U64(a.changes.Index), val)
	a.events.bytes += int64(len(val))
	a.events.buf = buf[:0]
}

// eachEvent calls f for every event in a value of tables.BucketEvents.
func eachEvent(index uint64, val []byte, f func(Event)) error {
	ms, n := protowire.ConsumeVarint(val)
	if n < 0 {
		return store.Damaged("the time of the events of log entry %d: %w", index, protowire.ParseError(n))
	}
	e := Event{ID: EventID{Index: index}, TimeMs: int64(ms)}
	for val = val[n:]; len(val) > 0; val = val[n:] {
		if len(val) <= len(e.Key) {
			return store.Damaged("the events of log entry %d are cut short", index)
		}
		var code uint64
		e.Key = Key(val)
		code, n = protowire.ConsumeVarint(val[len(e.Key):])
		if n < 0 {
			return store.Damaged("the events of log entry %d: %w", index, protowire.ParseError(n))
		}
		n += len(e.Key)
		e.ID.Position++
		e.Status, e.IsWorkflow, e.Attempt = Status(code&7), code&isWorkflowBit != 0, uint32(code>>4)
		f(e)
	}
	return nil
}

// eachEventRecord calls f for the events of each log entry from an index on, until f returns false. val is
// a value of tables.BucketEvents, which may not be in the store yet. mu is held.
func (s *State) eachEventRecord(from uint64, f func(index uint64, val []byte) (more bool, err error)) error {
	more := true
	if from <= s.storedIndex {
		err := s.view(func(tx store.Tx) (err error) {
			cur := tx.Bucket(tables.BucketEvents).Cursor()
			for k, val := cur.Seek(tables.U64(from)); k != nil && more; k, val = cur.Next() {
				if more, err = f(tables.ReadU64(k), val); err != nil {
					return err
				}
				from = tables.ReadU64(k) + 1 // a memtable that was just written still has the same records
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	for _, added := range [][]tables.KeyValue{s.mem.Events.Flushing.Added, s.mem.Events.Active.Added} {
		first, _ := slices.BinarySearchFunc(added, tables.U64(from), func(r tables.KeyValue, key []byte) int {
			return bytes.Compare(r.Key, key)
		})
		for _, r := range added[first:] {
			if !more {
				return nil
			}
			var err error
			if more, err = f(tables.ReadU64(r.Key), r.Val); err != nil {
				return err
			}
		}
	}
	return nil
}

// Events returns the events between the position after and the log entry before, in order and without
// either. If some of them were deleted, it returns ErrEventsGone.
func (s *State) Events(after EventID, before uint64) (events []Event, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if after.Compare(s.events.gone) < 0 {
		return nil, ErrEventsGone
	}
	err = s.eachEventRecord(after.Index, func(index uint64, val []byte) (more bool, err error) {
		if index >= before {
			return false, nil
		}
		return true, eachEvent(index, val, func(e Event) {
			if e.ID.Compare(after) > 0 {
				events = append(events, e)
			}
		})
	})
	return events, err
}

// NextEvents returns the first log entry from index on that has events. If there is none yet, it returns index.
// If events from index on were deleted, it returns ErrEventsGone.
func (s *State) NextEvents(index uint64) (next uint64, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if (EventID{Index: index}).Compare(s.events.gone) < 0 {
		return index, ErrEventsGone
	}
	next = index
	err = s.eachEventRecord(index, func(found uint64, _ []byte) (bool, error) {
		next = found
		return false, nil
	})
	return next, err
}

// EventsSince returns the position before the first event at or after a time, in ms since 1970. If that
// event was deleted, it returns the position before the oldest one that is left.
func (s *State) EventsSince(ms int64) (EventID, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	// Search for the log index that separates the older events from the others.
	low, high := s.events.gone.Index, s.applied+1
	for low < high {
		middle := low + (high-low)/2
		tooOld := high // the next entry with events, if it is older than ms
		err := s.eachEventRecord(middle, func(index uint64, val []byte) (bool, error) {
			if at, n := protowire.ConsumeVarint(val); n > 0 && int64(at) < ms {
				tooOld = index
			}
			return false, nil
		})
		if err != nil {
			return EventID{}, err
		}
		if tooOld < high {
			low = tooOld + 1
		} else {
			high = middle
		}
	}
	if after := (EventID{Index: low}); after.Compare(s.events.gone) > 0 {
		return after, nil
	}
	return s.events.gone, nil
}

// EventsGone returns the position before the oldest event that is kept.
func (s *State) EventsGone() EventID {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.events.gone
}

// HasEventsAfter reports whether a log entry after a position has events. It is true if that cannot be read.
func (s *State) HasEventsAfter(after EventID) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.firstEventsAfter(after) <= s.applied
}

// firstEventsAfter returns the first log entry with events that begins after a position, or the next entry
// to be applied if there is none. mu is held.
func (s *State) firstEventsAfter(after EventID) uint64 {
	from, first := after.Index, s.applied+1
	if after.Position > 0 {
		from++
	}
	err := s.eachEventRecord(from, func(index uint64, _ []byte) (bool, error) {
		first = index
		return false, nil
	})
	if err != nil { // whoever reads the events gets the error
		return from
	}
	return first
}

// EventsEnd returns a position after all events that this node has applied.
func (s *State) EventsEnd() EventID { return EventID{Index: s.Applied() + 1} }

// forgetEvents hides the events up to a log entry from readers. purgeEvents then deletes their records.
func (a *applier) forgetEvents(tx store.Tx, index uint64) error {
	val, ok := tx.Bucket(tables.BucketEvents).Get(tables.U64(index))
	if !ok || index <= a.events.gone.Index {
		return nil
	}
	return eachEvent(index, val, func(e Event) { a.events.gone = e.ID })
}

// purgeEvents deletes the records of the events that forgetEvents has hidden. If the rest takes too much
// space, it also deletes the oldest of those.
func (a *applier) purgeEvents(tx store.Tx, c *Purge) (deleted uint32, err error) {
	cur := tx.Bucket(tables.BucketEvents).Cursor()
	for k, val := a.mem.Events.Oldest(cur, nil); k != nil && deleted < c.Limit; k, val = cur.Next() {
		if index := tables.ReadU64(k); index > a.events.gone.Index {
			isUncounted := c.KeepFromIndex != 0 && index >= c.KeepFromIndex
			if c.MaxEventBytes == 0 || uint64(a.events.bytes) <= c.MaxEventBytes || isUncounted {
				break
			}
			if err := a.forgetEvents(tx, index); err != nil {
				return deleted, err
			}
		}
		a.events.bytes -= int64(len(val))
		a.mem.Events.Delete(bytes.Clone(k))
		deleted++
	}
	return deleted, nil
}

// loadEvents counts the size of the events.
func (c *contents) loadEvents(tx store.Tx) error {
	return tx.Bucket(tables.BucketEvents).Each(func(k, val []byte) error {
		if len(k) != 8 {
			return store.Damaged("the events have a record with the key %x", k)
		}
		c.events.bytes += int64(len(val))
		return nil
	})
}

// EventUsage returns the size of the stored events in bytes.
func (s *State) EventUsage() int64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.events.bytes
}

// UncountedEvents returns the first log entry whose events the leader has not yet counted for every
// webhook, for Purge.KeepFromIndex. A filter needs the records of the tasks, so after a purge nobody
// could tell how many events a webhook has lost. It returns 0 without webhooks, and below Level3.
func (s *State) UncountedEvents() (index uint64) {
	if s.Level() < Level3 {
		return 0
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, w := range s.webhooks.Webhooks() {
		first := s.firstEventsAfter(EventID{Index: w.Progress.GetIndex(), Position: w.Progress.GetPosition()})
		if index == 0 || first < index {
			index = first
		}
	}
	return index
}

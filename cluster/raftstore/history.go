package raftstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
)

// maxTerms is how many terms a History reaches back. Only terms that had a leader count.
const maxTerms = 1024

// History says which leader wrote which entries of a log, also for those that a snapshot has replaced. Two logs
// that have an entry of the same leader at the same index are equal up to there. A History is sorted, and its
// beginning may be unknown.
type History []TermRange

// TermRange is a range of entries that one leader wrote.
type TermRange struct {
	Term, First, Last uint64
	// Began is when the leader wrote its first entry, in Unix nanoseconds; 0 means unknown. It tells apart
	// two leaders with the same term, which nodes elect if their disks have forgotten the first one.
	Began int64
}

const historyPrefix = "history1"

// Encode returns the form for the disk and for other nodes.
func (h History) Encode() []byte {
	b, _ := binary.Append([]byte(historyPrefix), binary.BigEndian, h) // all fields have a fixed size
	return b
}

// DecodeHistory is the reverse of Encode. It returns nil for any other bytes.
func DecodeHistory(b []byte) History {
	b, ok := bytes.CutPrefix(b, []byte(historyPrefix))
	if !ok {
		return nil
	}
	h := make(History, min(len(b)/binary.Size(TermRange{}), maxTerms))
	if n, err := binary.Decode(b, binary.BigEndian, h); err != nil || n != len(b) {
		return nil
	}
	return h
}

// upTo returns a copy without the entries after an index.
func (h History) upTo(index uint64) History {
	h = slices.DeleteFunc(slices.Clone(h), func(r TermRange) bool { return r.First > index })
	if len(h) > 0 {
		h[len(h)-1].Last = min(h.last().Last, index)
	}
	return h
}

// last returns the newest range, or zero if there is none.
func (h History) last() TermRange {
	if len(h) == 0 {
		return TermRange{}
	}
	return h[len(h)-1]
}

// termAt returns the term of an entry, or 0 if it is unknown.
func (h History) termAt(index uint64) uint64 {
	for _, r := range slices.Backward(h) {
		if r.First <= index && index <= r.Last {
			return r.Term
		}
	}
	return 0
}

// with adds an entry, and drops those that it replaces. Like append, it may change h.
func (h History) with(entry *raft.Log) History {
	if entry.Index <= h.last().Last {
		h = h.upTo(entry.Index - 1)
	}
	switch term := h.last().Term; {
	case entry.Term > term:
		r := TermRange{Term: entry.Term, First: entry.Index, Last: entry.Index}
		if entry.Type == raft.LogNoop && !entry.AppendedAt.IsZero() { // each leader begins with one
			r.Began = entry.AppendedAt.UnixNano()
		}
		return append(h[max(0, len(h)+1-maxTerms):], r)
	case entry.Term == term && len(h) > 0:
		h[len(h)-1].Last = entry.Index
	}
	return h // an entry of an older term was never committed, and raft has left it behind a snapshot
}

// firstConflict returns the first entry of h that cannot be in the other log, or 0 if all of them may be.
func (h History) firstConflict(other History) uint64 {
	for _, own := range h {
		for _, r := range other {
			switch {
			case r.Term < own.Term && r.Last >= own.First,
				r.Term == own.Term && r.Began != own.Began && r.Began != 0 && own.Began != 0:
				return own.First
			case r.Term > own.Term && r.First <= own.Last:
				return max(own.First, r.First)
			}
		}
	}
	return 0
}

// Keys of stable values. Earlier releases do not update them, so they count only if they fit the log.
const (
	historyKey   = "pytasks.history"   // the History up to the newest snapshot
	committedKey = "pytasks.committed" // index and term of an entry that is committed
)

// ErrDiverged means that the other nodes have lost committed entries that this node has.
var ErrDiverged = errors.New("the other nodes have lost log entries that this node has")

func divergedError(first, last uint64) error {
	return fmt.Errorf("%w, at least %d to %d, probably because a disk went back to an older copy; this node stops to "+
		"keep them: to read them, run \"pytasks cluster recover\" on a copy of its data directory; to continue without "+
		"them, give it an empty one (see docs/operate/troubleshooting.md#lost-log-entries)", ErrDiverged, first, last)
}

// historyState is what a store knows about the origin of its entries.
type historyState struct {
	saving sync.Mutex    // held while a snapshot is recorded
	grown  chan struct{} // capacity 1; see Appended

	mu        sync.Mutex
	own       History
	leader    History // the last one that CheckLeader accepted; it describes the leader's snapshot
	snapshot  uint64  // index of the newest snapshot. Up to there, the log may have entries that never counted
	committed uint64  // the index under committedKey
}

// LoadHistory must be called before raft starts, and after Check.
func (s *Store) LoadHistory() error {
	list, err := s.snapshots.List()
	if err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	var own History
	var snapshot, committed uint64
	if len(list) > 0 {
		saved, _ := s.log.Get([]byte(historyKey)) // without it, the history begins at the snapshot
		snapshot = list[0].Index
		own = historyOfSnapshot(snapshot, list[0].Term, DecodeHistory(saved))
	}
	first, last, err := s.Span()
	if err != nil {
		return err
	}
	for index := max(first, snapshot+1); index <= last; {
		var entry raft.Log
		if err := s.log.GetLog(index, &entry); err != nil {
			return fmt.Errorf("read entry %d of the raft log: %w: %s", index, err, Advice)
		}
		own = own.with(&entry)
		entry.Index += uint64(sort.Search(int(last-index), func(i int) bool { // the last entry of this term
			var later raft.Log
			return s.log.GetLog(index+1+uint64(i), &later) != nil || later.Term != entry.Term
		}))
		own, index = own.with(&entry), entry.Index+1
	}
	if b, _ := s.log.Get([]byte(committedKey)); len(b) == 16 {
		if index := binary.BigEndian.Uint64(b); own.termAt(index) == binary.BigEndian.Uint64(b[8:]) {
			committed = index
		}
	}
	h := &s.log.history
	h.mu.Lock()
	defer h.mu.Unlock()
	h.own, h.snapshot, h.committed = own, snapshot, committed
	return nil
}

// historyOfSnapshot returns known up to the snapshot. If known does not lead there, it returns only the
// snapshot's last entry.
func historyOfSnapshot(index, term uint64, known History) History {
	if known.termAt(index) == term {
		return known.upTo(index)
	}
	return History{{Term: term, First: index, Last: index}}
}

// appended adds entries that were just stored.
func (h *historyState) appended(entries []*raft.Log) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, entry := range entries {
		if entry.Index > h.snapshot {
			h.own = h.own.with(entry)
		}
	}
	loops.Notify(h.grown)
}

// Appended returns a channel that receives a value after entries were stored. It is for one reader.
func (s *Store) Appended() <-chan struct{} { return s.log.history.grown }

// recordSnapshot saves the history of a snapshot of this node or of the leader, and then calls complete.
func (l *checkedLog) recordSnapshot(index, term uint64, complete func() error) error {
	h := &l.history
	h.saving.Lock()
	defer h.saving.Unlock()
	h.mu.Lock()
	isOld, isOwn, known := index <= h.snapshot, h.own.termAt(index) == term, h.leader
	if isOwn {
		known = h.own
	}
	known = historyOfSnapshot(index, term, known)
	h.mu.Unlock()
	if isOld {
		return complete()
	}
	if err := l.trySet(historyKey, known.Encode()); err != nil {
		return err
	}
	if err := complete(); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.snapshot = index; !isOwn {
		h.own = known
	}
	return nil
}

// trySet is Set for values whose loss need not stop the node.
func (l *checkedLog) trySet(key string, value []byte) error {
	if err := l.guard("write raft state", func() error { return l.file.Set([]byte(key), value) }); err != nil {
		return fmt.Errorf("write raft state: %w", err)
	}
	return nil
}

// History returns the history of this node's log, including entries that are not committed.
func (s *Store) History() History {
	h := &s.log.history
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.own)
}

// Committed returns the index up to which the files of this store show that the log is committed.
func (s *Store) Committed() uint64 {
	h := &s.log.history
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(h.snapshot, h.committed)
}

// SaveCommitted records that the log is committed up to an index. Raft forgets that when it stops, and the
// state machine does after a power failure.
func (s *Store) SaveCommitted(index uint64) error {
	term := s.History().termAt(index)
	if term == 0 || index <= s.Committed() {
		return nil
	}
	value := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, index), term)
	if err := s.log.trySet(committedKey, value); err != nil {
		return err
	}
	h := &s.log.history
	h.mu.Lock()
	defer h.mu.Unlock()
	h.committed = index
	return nil
}

// CheckLeader returns ErrDiverged if the log of the current leader lacks one of this node's entries up to
// the index committed.
func (s *Store) CheckLeader(leader History, committed uint64) error {
	own := s.History().upTo(committed)
	if first := own.firstConflict(leader); first != 0 {
		return divergedError(first, own.last().Last)
	}
	h := &s.log.history
	h.mu.Lock()
	defer h.mu.Unlock()
	h.leader = leader
	return nil
}

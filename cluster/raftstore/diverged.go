package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"

	"github.com/hashicorp/raft"
)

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
	select {
	case h.grown <- struct{}{}:
	default:
	}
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

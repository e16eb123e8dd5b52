package raftstore

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/hashicorp/raft"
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

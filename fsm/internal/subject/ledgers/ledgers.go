// Package ledgers keeps lists of lines that only grow. No purge touches them. The text of a ledger is stored in pages
// of one size, so that a position leads to its page, and deleting a large ledger changes few records.
package ledgers

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
//
//fsm:export
const (
	// MaxLedgers limits the ledgers of a user.
	MaxLedgers = 1000
	// MaxLedgerBytes limits the sum of their sizes.
	MaxLedgerBytes = 256 << 20
	// MaxLedgerEntry limits an entry, in bytes.
	MaxLedgerEntry = 256 << 10
	// LedgerWindow is how many bytes a read returns, and how many the sender of an entry may have left unread.
	LedgerWindow = 1 << 20
)

const pageSize, maxName = 16 << 10, 512

// Subject has the ledgers. Their texts are only in the store, so its methods take a transaction.
type Subject struct {
	table *tables.Resident[*record.Ledger]
	pages *tables.Table[string, []byte]
	bytes *int // tables.Memtable.Bytes
}

// New returns the subject for its tables.
func New(table *tables.Resident[*record.Ledger], pages *tables.Table[string, []byte], bytes *int) *Subject {
	return &Subject{table, pages, bytes}
}

func key(owner, name string) string { return owner + "\x00" + name }

// pageKey returns the key of the page with a position.
func pageKey(l *record.Ledger, at uint64) string {
	return key(l.Owner, l.Name) + "\x00" + string(tables.U64(at/pageSize))
}

// Append adds an entry. A command that is applied again finds its entry after c.After, and changes nothing.
func (s *Subject) Append(tx store.Tx, in subject.Input, c *record.LedgerAppend) (*record.Outcome, error) {
	owner := in.Actor.GetUser()
	old := s.table.ByName[key(owner, c.Name)]
	switch {
	case c.Name == "" || len(c.Name) > maxName || strings.Contains(c.Name, "\x00"),
		len(c.Entry) > MaxLedgerEntry || strings.Contains(c.Entry, "\n"):
		return &record.Outcome{Code: record.Code_INVALID}, nil
	case c.Id != 0 && c.Id != old.GetId() || c.After > old.GetSize():
		return &record.Outcome{Code: record.Code_NOT_FOUND}, nil
	case old.GetSize()-c.After > LedgerWindow:
		return &record.Outcome{Code: record.Code_CONFLICT, Message: "Read the newer entries first."}, nil
	}
	line := []byte("\n" + c.Entry + "\n")
	unread, err := s.text(tx, old, c.After, old.GetSize())
	if err != nil || bytes.HasPrefix(unread, line[1:]) || bytes.Contains(unread, line) {
		return &record.Outcome{}, err
	}
	next := &record.Ledger{Owner: strings.Clone(owner), Name: strings.Clone(c.Name), Id: in.Index}
	if old != nil {
		next.Id, next.Size = old.Id, old.Size
	}
	if count, size := s.usage(owner); old == nil && count >= MaxLedgers || size+uint64(len(line)-1) > MaxLedgerBytes {
		return &record.Outcome{Code: record.Code_QUEUE_FULL, TooLarge: true, Message: fmt.Sprintf(
			"A user can have %d ledgers with %d MiB in all. GET /ledgers lists yours; delete some.",
			MaxLedgers, MaxLedgerBytes>>20)}, nil
	}
	at := next.Size - next.Size%pageSize
	last, err := s.text(tx, old, at, next.Size)
	if err != nil {
		return nil, err
	}
	for page := range slices.Chunk(append(last, line[1:]...), pageSize) {
		s.pages.Put(pageKey(next, at), page)
		at += uint64(len(page))
	}
	next.Size = at
	*s.bytes += len(line)
	s.table.Put(key(owner, c.Name), next)
	return &record.Outcome{}, nil
}

func (s *Subject) usage(owner string) (count int, size uint64) {
	for _, l := range s.table.ByName {
		if l.Owner == owner {
			count, size = count+1, size+l.Size
		}
	}
	return count, size
}

// text returns a copy of the bytes between two positions.
func (s *Subject) text(tx store.Tx, l *record.Ledger, from, to uint64) (text []byte, err error) {
	for from < to {
		page, err := s.pages.Read(tx, pageKey(l, from))
		end := min(pageSize, from%pageSize+to-from)
		if err != nil {
			return nil, err
		} else if uint64(len(page)) < end {
			return nil, store.Damaged("the ledger %q lacks its text at %d", l.Name, from)
		}
		text = append(text, page[from%pageSize:end]...)
		from += end - from%pageSize
	}
	return text, nil
}

// Read is State.ReadLedger.
func (s *Subject) Read(tx store.Tx, owner, name string, after uint64) (*record.Ledger, []string, error) {
	l := s.table.ByName[key(owner, name)]
	if after > l.GetSize() {
		return l, nil, record.ErrBadCursor
	}
	text, err := s.text(tx, l, max(after, 1)-1, min(after+LedgerWindow, l.GetSize()))
	lines := strings.Split(string(text), "\n")
	switch {
	case err != nil || after == 0:
		return l, lines[:len(lines)-1], err
	case lines[0] != "":
		return l, nil, record.ErrBadCursor
	}
	return l, lines[1 : len(lines)-1], nil
}

// Remove deletes a ledger.
func (s *Subject) Remove(c *record.LedgerRemove) record.Code {
	l := s.table.ByName[key(c.Owner, c.Name)]
	if l == nil || l.Id != c.Id {
		return record.Code_NOT_FOUND
	}
	for at := uint64(0); at < l.Size; at += pageSize {
		s.pages.Put(pageKey(l, at), nil)
	}
	s.table.Put(key(c.Owner, c.Name), nil)
	return record.Code_OK
}

// AllLedgers returns the ledgers of all users, sorted by owner and name.
//
//fsm:export
func (s *Subject) AllLedgers() []*record.Ledger { return s.table.Sorted() }

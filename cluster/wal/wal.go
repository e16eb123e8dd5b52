// Package wal stores raft's log in files of some megabytes, called segments.
//
// An append is one write and one sync, and old entries are deleted by removing whole segments. Every
// entry has a checksum, which is verified when the log is opened and whenever the entry is read.
//
// # Crashes and damage
//
// If the process dies during an append, the disk may have any part of it. Raft has not acknowledged
// these entries, so Open drops the first incomplete one and all that follow. But an incomplete entry
// that is followed by a later append must once have been complete, because appends wait for each
// other. Then the disk has damaged it, and Open returns a DamageError.
//
// So damage to the very last append looks like a crash. The caller can detect it by comparing
// LastIndex with what its state machine has applied.
package wal

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"pytasks/cluster/disk"
)

// segmentSize is the size in bytes at which a segment is full.
const segmentSize = 16 << 20

// DamageError says what the disk has changed or lost.
type DamageError string

func (e DamageError) Error() string { return string(e) }

func damaged(format string, args ...any) error { return DamageError(fmt.Sprintf(format, args...)) }

// Log is an open log. It implements raft.LogStore.
type Log struct {
	dir  string
	full int64 // size in bytes at which a segment is full; segmentSize except in tests

	// writing is held by the one call that changes the log.
	writing sync.Mutex
	// failed is the error of a failed write. What the disk has is unknown then, so all later writes
	// fail, too. Guarded by writing.
	failed error

	// mu guards the fields below, and the entries of the segments. It is not held during appends, so
	// that they do not delay reads.
	mu       sync.RWMutex
	segments []*segment // in the order of their entries, none of them empty
	first    uint64     // older entries are deleted, even if they are in the first segment; 0 = the log is empty
}

// Open opens the log in a directory, and creates both if necessary. Another process must not have it
// open.
func Open(dir string) (*Log, error) { return open(dir, segmentSize) }

func open(dir string, full int64) (*Log, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := errors.Join(disk.SyncDir(filepath.Dir(dir)), disk.SyncDir(dir)); err != nil {
		return nil, err
	}
	files, err := os.ReadDir(dir) // sorted by name, and the names are indexes with leading zeros
	if err != nil {
		return nil, err
	}
	var paths []string
	for _, f := range files {
		switch path := filepath.Join(dir, f.Name()); {
		case strings.HasSuffix(path, unfinishedExtension):
			if err := os.Remove(path); err != nil {
				return nil, err
			}
		case strings.HasSuffix(path, extension):
			paths = append(paths, path)
		}
	}
	l := &Log{dir: dir, full: full}
	for _, path := range paths {
		s, err := openSegment(path, full/growths)
		if err != nil {
			return nil, errors.Join(err, l.Close())
		}
		if n := len(l.segments); n > 0 && l.segments[n-1].next() != s.first {
			return nil, errors.Join(damaged("entry %d is missing", l.segments[n-1].next()), s.file.Close(), l.Close())
		}
		l.segments = append(l.segments, s)
	}
	if n := len(l.segments); n > 0 {
		l.first = l.segments[0].first
		if err := l.segments[n-1].prepareEnd(); err != nil {
			return nil, errors.Join(err, l.Close())
		}
	}
	return l, nil
}

// Close waits for a running write and closes the files. Later calls fail.
func (l *Log) Close() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.failed = os.ErrClosed
	l.mu.Lock()
	defer l.mu.Unlock()
	var err error
	for _, s := range l.segments {
		err = errors.Join(err, s.file.Close())
	}
	return err
}

// FirstIndex returns the index of the first entry, or 0 if there is none.
func (l *Log) FirstIndex() (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.first, nil
}

// LastIndex returns the index of the last entry, or 0 if there is none.
func (l *Log) LastIndex() (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.last(), nil
}

func (l *Log) last() uint64 {
	if len(l.segments) == 0 {
		return 0
	}
	return l.segments[len(l.segments)-1].next() - 1
}

// GetLog reads an entry. It returns raft.ErrLogNotFound if there is no such entry.
func (l *Log) GetLog(index uint64, entry *raft.Log) error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if index < l.first {
		return raft.ErrLogNotFound
	}
	for _, s := range slices.Backward(l.segments) {
		if s.first <= index && index < s.next() {
			return s.read(index, entry)
		}
	}
	return raft.ErrLogNotFound
}

// StoreLog appends one entry.
func (l *Log) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs appends entries and returns when they are on disk. If there is a gap between the log and
// the entries, raft has a snapshot that reaches up to the entries, so StoreLogs deletes the log first.
// It does not keep the entries' Extensions.
func (l *Log) StoreLogs(entries []*raft.Log) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.failed != nil || len(entries) == 0 {
		return l.failed
	}
	first, last := entries[0].Index, l.last()
	for i, e := range entries {
		if e.Index != first+uint64(i) || e.Index <= last {
			return fmt.Errorf("entry %d is out of order", e.Index)
		}
	}
	if last > 0 && first > last+1 {
		l.failed = l.delete(l.first, last)
	}
	if l.failed == nil {
		l.failed = l.append(entries)
	}
	return l.failed
}

// append writes entries to the last segment, or to a new one if that is full.
func (l *Log) append(entries []*raft.Log) error {
	if n := len(l.segments); n > 0 && l.segments[n-1].size() < l.full {
		s := l.segments[n-1]
		ends, err := s.append(entries)
		if err != nil {
			return err
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		s.ends = append(s.ends, ends...)
		return nil
	}
	s, err := createSegment(l.dir, entries, l.full/growths)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.segments) == 0 {
		l.first = s.first
	}
	l.segments = append(l.segments, s)
	return nil
}

// DeleteRange deletes the entries from first to last, which must be the oldest or the newest ones.
// Old entries may be back after a restart, because only whole segments are removed.
func (l *Log) DeleteRange(first, last uint64) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	switch {
	case l.failed != nil || first > last || last < l.first || first > l.last():
		return l.failed
	case first > l.first && last < l.last():
		return fmt.Errorf("entries %d to %d are in the middle of the log", first, last)
	}
	l.failed = l.delete(first, last)
	return l.failed
}

// delete deletes the oldest or the newest entries. If the process dies before it is done, there is no
// gap.
func (l *Log) delete(first, last uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if last < l.last() {
		l.first = last + 1
		for l.segments[0].next() <= l.first {
			if err := l.segments[0].remove(); err != nil {
				return err
			}
			l.segments = l.segments[1:]
		}
		return nil
	}
	for n := len(l.segments) - 1; n >= 0; n-- {
		if s := l.segments[n]; s.first < first && l.first < first {
			return s.truncate(first)
		}
		if err := l.segments[n].remove(); err != nil {
			return err
		}
		l.segments = l.segments[:n]
	}
	l.first = 0
	return nil
}

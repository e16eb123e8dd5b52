package raftstore

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	bolterrors "go.etcd.io/bbolt/errors"

	"pytasks/cluster/disk"
)

// checkedLog adds two things to a LogFile. A call that fails or hangs stops the process, because raft
// never replaces a leader whose disk hangs. And it reports the size of each append.
type checkedLog struct {
	file LogFile
	path string // its directory
	cfg  Config

	history historyState
}

// guard runs a call to the store and stops the process if the call takes too long.
func (l *checkedLog) guard(what string, call func() error) error {
	watchdog := disk.Watchdog{Timeout: l.cfg.HangTimeout, Load: l.cfg.Load}
	defer watchdog.Watch(func(err error) { l.cfg.Fatal(fmt.Errorf("%s %w", what, err)) })()
	return call()
}

// FirstIndex returns the first index of the log, or 0 if it is empty.
func (l *checkedLog) FirstIndex() (index uint64, err error) {
	err = l.guard("read raft log", func() error { index, err = l.file.FirstIndex(); return err })
	return index, err
}

// LastIndex returns the last index of the log, or 0 if it is empty.
func (l *checkedLog) LastIndex() (index uint64, err error) {
	err = l.guard("read raft log", func() error { index, err = l.file.LastIndex(); return err })
	return index, err
}

// GetLog reads an entry.
func (l *checkedLog) GetLog(index uint64, entry *raft.Log) error {
	err := l.guard("read raft log", func() error { return l.file.GetLog(index, entry) })
	if err == nil || errors.Is(err, raft.ErrLogNotFound) || isClosed(err) {
		return err // raft compares with ==
	}
	err = damagedError(l.path, fmt.Errorf("entry %d: %w", index, err))
	l.cfg.Fatal(err)
	return err
}

// StoreLog appends one entry.
func (l *checkedLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs appends entries and returns when they are on disk. A failed write stops the process,
// because raft would elect this node again.
func (l *checkedLog) StoreLogs(entries []*raft.Log) error {
	start := time.Now()
	size := 0
	for _, entry := range entries {
		size += len(entry.Data)
	}
	err := l.cfg.Fault("raft.append.before")
	if err == nil {
		err = l.guard("append to raft log", func() error { return l.file.StoreLogs(entries) })
	}
	if err != nil {
		return l.failed("append to raft log", err)
	}
	l.history.appended(entries)
	_ = l.cfg.Fault("raft.append.after")
	l.cfg.OnAppend(len(entries), int64(size), time.Since(start))
	return nil
}

// DeleteRange deletes the entries from first to last. Raft deletes the oldest entries after a snapshot, and the
// newest ones if the leader has others in their place. If the state machine has already applied those, its state
// would differ from that of the other nodes. So this node stops instead. CheckLeader notices it earlier, unless the
// leader runs an earlier release.
func (l *checkedLog) DeleteRange(first, last uint64) error {
	if oldest, err := l.FirstIndex(); err == nil && first > oldest && first <= l.cfg.Applied() {
		err := divergedError(first, l.cfg.Applied())
		l.cfg.Fatal(err)
		return err
	}
	err := l.guard("delete from raft log", func() error { return l.file.DeleteRange(first, last) })
	if isClosed(err) {
		return err
	}
	if err != nil {
		return l.failed("delete from raft log", err)
	}
	_ = l.cfg.Fault("raft.delete.after")
	return nil
}

// Set stores a stable value.
func (l *checkedLog) Set(key, val []byte) error {
	if err := l.guard("write raft state", func() error { return l.file.Set(key, val) }); err != nil {
		return l.failed("write raft state", err)
	}
	return nil
}

// SetUint64 stores a stable number.
func (l *checkedLog) SetUint64(key []byte, val uint64) error {
	if err := l.guard("write raft state", func() error { return l.file.SetUint64(key, val) }); err != nil {
		return l.failed("write raft state", err)
	}
	_ = l.cfg.Fault("raft.stable.after")
	return nil
}

// failed stops the process because a write failed.
func (l *checkedLog) failed(what string, err error) error {
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		what += fmt.Sprintf(": no space is left in %s: free some and start the node again", l.path)
	}
	err = fmt.Errorf("%s: %w", what, err)
	l.cfg.Fatal(err)
	return err
}

// Get reads a stable value.
func (l *checkedLog) Get(key []byte) (val []byte, err error) {
	err = l.guard("read raft state", func() error { val, err = l.file.Get(key); return err })
	return val, err
}

// GetUint64 reads a stable number.
func (l *checkedLog) GetUint64(key []byte) (val uint64, err error) {
	err = l.guard("read raft state", func() error { val, err = l.file.GetUint64(key); return err })
	return val, err
}

// isClosed reports whether a call failed only because the log was closed.
func isClosed(err error) bool {
	return errors.Is(err, bolterrors.ErrDatabaseNotOpen) || errors.Is(err, os.ErrClosed)
}

const (
	// cachedLogs is how many of the newest log entries are kept in memory for followers.
	cachedLogs = 128
	// cachedSize is the size in bytes up to which an entry is cached. Larger ones are rare and read
	// from disk.
	cachedSize = 512 << 10
)

// logCache keeps the newest log entries in memory, because the leader reads each of them once per
// follower. Unlike raft's LogCache, it does not keep large entries.
type logCache struct {
	raft.LogStore

	mu    sync.RWMutex
	slots [cachedLogs]*raft.Log // by index modulo cachedLogs; guarded by mu
	last  uint64                // index of the entry that was stored last; guarded by mu
}

// GetLog reads one entry.
func (c *logCache) GetLog(index uint64, entry *raft.Log) error {
	c.mu.RLock()
	cached := c.slots[index%cachedLogs]
	c.mu.RUnlock()
	if cached != nil && cached.Index == index {
		*entry = *cached
		return nil
	}
	return c.LogStore.GetLog(index, entry)
}

// StoreLog appends one entry.
func (c *logCache) StoreLog(entry *raft.Log) error { return c.StoreLogs([]*raft.Log{entry}) }

// StoreLogs appends entries. It caches them only after they are stored, so that an entry whose write
// failed is never read.
func (c *logCache) StoreLogs(entries []*raft.Log) error {
	if err := c.LogStore.StoreLogs(entries); err != nil || len(entries) == 0 {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if first := entries[0].Index; first != c.last+1 { // after a gap, the store has deleted all older entries
		c.slots = [cachedLogs]*raft.Log{}
	}
	c.last = entries[len(entries)-1].Index
	for _, entry := range entries {
		var cached *raft.Log // a large entry leaves its slot empty
		if len(entry.Data) <= cachedSize {
			cached = entry
		}
		c.slots[entry.Index%cachedLogs] = cached
	}
	return nil
}

// DeleteRange deletes the entries from first to last.
func (c *logCache) DeleteRange(first, last uint64) error {
	c.mu.Lock()
	c.slots = [cachedLogs]*raft.Log{}
	c.mu.Unlock()
	return c.LogStore.DeleteRange(first, last)
}

package raftstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"pytasks/cluster/disk"
)

// Advice says what to do about damaged data. It ends every error about them.
const Advice = "give the node an empty data directory; it will fetch everything from the other nodes"

// ownerKey is the key of the stable value that holds the id of the log's node.
const ownerKey = "pytasks.node"

// LogFile stores raft's log and its stable values.
type LogFile interface {
	raft.LogStore
	raft.StableStore
	Close() error
}

// Config configures Open.
type Config struct {
	// Dir holds the log and the folder snapshots/. The directory must exist.
	Dir string
	// KeepOld leaves the log of an earlier release in its format, so that the node can go back to
	// that release.
	KeepOld bool
	// OpenLog opens the log in a directory. nil means files in that directory.
	OpenLog func(dir string) (LogFile, error)
	// HangTimeout is how long a call to the log may take before the disk counts as hung. 0 means 10 s.
	HangTimeout time.Duration
	// Load measures how busy the machine is. While it is overloaded, calls may take longer than
	// HangTimeout. nil means that it never is.
	Load func() disk.Load
	// Applied returns the last index that the state machine has applied. nil means 0.
	Applied func() uint64
	// Fatal is called when the process must stop: the disk failed or hangs, or an entry is damaged.
	// nil means no calls.
	Fatal func(error)
	// OnAppend is called after each append to the log. bytes is the size of the entries' data. nil
	// means no calls.
	OnAppend func(entries int, bytes int64, took time.Duration)
	// OnDamage is called when a snapshot is damaged and a new one should replace it. nil means no
	// calls.
	OnDamage func()
	// Fault is called at points where tests inject faults. nil means no calls.
	Fault func(point string) error

	Logger     *slog.Logger // nil means no logs
	RaftLogger hclog.Logger // for raft's own messages about snapshots; nil means no logs
}

func (cfg *Config) setDefaults() {
	if cfg.OpenLog == nil {
		keepOld := cfg.KeepOld
		cfg.OpenLog = func(dir string) (LogFile, error) { return openFiles(dir, keepOld) }
	}
	cfg.HangTimeout = cmp.Or(cfg.HangTimeout, 10*time.Second)
	if cfg.Applied == nil {
		cfg.Applied = func() uint64 { return 0 }
	}
	if cfg.Fatal == nil {
		cfg.Fatal = func(error) {}
	}
	if cfg.OnAppend == nil {
		cfg.OnAppend = func(int, int64, time.Duration) {}
	}
	if cfg.OnDamage == nil {
		cfg.OnDamage = func() {}
	}
	if cfg.Fault == nil {
		cfg.Fault = func(string) error { return nil }
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.RaftLogger = cmp.Or(cfg.RaftLogger, hclog.NewNullLogger())
}

// Store holds the log and the snapshots of one node.
type Store struct {
	Log       raft.LogStore // verifies checksums and caches the newest entries
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore // verifies checksums and leaves out damaged snapshots

	log       *checkedLog
	snapshots *snapshotStore
}

// Open opens the log and the snapshots. It fails if another process has them open.
func Open(cfg Config) (*Store, error) {
	cfg.setDefaults()
	file, err := cfg.OpenLog(cfg.Dir)
	if err != nil {
		return nil, err
	}
	log := &checkedLog{file: file, path: cfg.Dir, cfg: cfg}
	snapshots, err := openSnapshots(cfg)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	log.history.grown, snapshots.record = make(chan struct{}, 1), log.recordSnapshot
	return &Store{
		Log: &logCache{LogStore: log}, Stable: log, Snapshots: snapshots, log: log, snapshots: snapshots,
	}, nil
}

// Close closes the log.
func (s *Store) Close() error { return s.log.file.Close() }

// Span returns the first and the last index of the log, or 0 and 0 if it is empty.
func (s *Store) Span() (first, last uint64, err error) { return span(s.log) }

// NewestSnapshot returns the index of the newest snapshot, or 0 if there is none.
func (s *Store) NewestSnapshot() (uint64, error) {
	list, err := s.snapshots.List()
	if err != nil {
		return 0, fmt.Errorf("list snapshots: %w", err)
	}
	if len(list) == 0 {
		return 0, nil
	}
	return list[0].Index, nil
}

// Claim records the node with the given id as the owner of an empty log. It returns an error if the
// log belongs to another node, because this node did not cast the votes recorded there. It also
// returns an error if the log is empty although the node was in a cluster before. Such a node could
// vote twice in one term and would lack entries that it has acknowledged.
func (s *Store) Claim(id string, wasInCluster bool) error {
	owner, err := s.log.Get([]byte(ownerKey))
	if err != nil && err.Error() != "not found" { // raft has no sentinel for this
		return fmt.Errorf("read raft log %s: %w", s.log.path, err)
	}
	if first, _, _ := strings.Cut(string(owner), " "); first == id { // SetOwner may have added a remark
		return nil
	}
	if len(owner) > 0 {
		return fmt.Errorf("the raft log %s belongs to node %s, but this is node %s: the data of two nodes were mixed up; "+
			"restore each to its node, or %s", s.log.path, owner, id, Advice)
	}
	_, last, err := s.Span()
	if err != nil {
		return err
	}
	snapshot, err := s.NewestSnapshot()
	if err != nil {
		return err
	}
	if last == 0 && (wasInCluster || snapshot > 0) {
		return goneError(s.log.path)
	}
	return s.SetOwner(id)
}

// SetOwner records the owner of the log: the id of its node, which a space and a remark may follow.
// Releases that look for the log in raft.db only start if the owner is exactly their id. So there is
// always a remark if the log is elsewhere.
func (s *Store) SetOwner(owner string) error {
	if _, old := s.log.file.(oldLog); !old && !strings.Contains(owner, " ") {
		owner += " with a log that needs a newer release of pytasks"
	}
	return s.log.Set([]byte(ownerKey), []byte(owner))
}

// Check checks that log, snapshots and state belong together, and removes damaged snapshots that the
// node does not need. applied is the index that the state machine has applied. Check returns the
// index of the newest usable snapshot, or 0 if there is none. Call it before raft starts.
func (s *Store) Check(applied uint64) (snapshot uint64, err error) {
	first, last, err := s.Span()
	if err != nil {
		return 0, err
	}
	snapshot, damage, err := s.snapshots.findUsable(applied)
	if err != nil {
		return 0, err
	}
	if first > snapshot+1 {
		why := "and the snapshots before it are gone"
		if damage != nil {
			why = fmt.Sprintf("and what comes before it is damaged (%s)", strings.ReplaceAll(damage.Error(), "\n", "; "))
		}
		return 0, fmt.Errorf("the raft log %s begins at entry %d %s: %s", s.log.path, first, why, Advice)
	}
	if newest := max(last, snapshot); applied > newest {
		return 0, fmt.Errorf("the state has applied entry %d but the raft log %s ends at %d: the log was lost; %s",
			applied, s.log.path, newest, Advice)
	}
	s.snapshots.discardDamaged()
	return snapshot, nil
}

// RaftStarts must be called just before raft starts. From then on, a damaged snapshot also hides the
// older ones, because the log does not reach back to them.
func (s *Store) RaftStarts() { s.snapshots.started = true }

// LogSize returns how many bytes the log takes on disk.
func (s *Store) LogSize() int64 {
	return sizeOf(filepath.Join(s.log.path, logDir)) + sizeOf(filepath.Join(s.log.path, stableFile))
}

// SnapshotSize returns how many bytes the snapshots take on disk.
func (s *Store) SnapshotSize() int64 { return sizeOf(s.snapshots.dir) }

// sizeOf returns the size of a file, or of all files in a folder. It returns 0 if the path does not
// exist.
func sizeOf(path string) (bytes int64) {
	_ = filepath.WalkDir(path, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil // files that were just removed do not count
		}
		if info, err := e.Info(); err == nil {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}

// oldLog is a log of a release that kept it in raft.db. bbolt has no checksums for data, so each
// entry has one in its Extensions. Remove this type when no release at cluster level 1 is supported
// any more.
type oldLog struct{ *raftboltdb.BoltStore }

const (
	sumVersion = 1
	sumSize    = 1 + 4
)

// GetLog reads an entry and verifies its checksum.
func (l oldLog) GetLog(index uint64, entry *raft.Log) error {
	if err := l.BoltStore.GetLog(index, entry); err != nil {
		return err
	}
	sum := entry.Extensions
	entry.Extensions = nil
	switch {
	case entry.Index != index:
		return fmt.Errorf("it holds entry %d", entry.Index)
	case len(sum) != sumSize || sum[0] != sumVersion:
		return errors.New("it has no checksum")
	case binary.BigEndian.Uint32(sum[1:]) != checksum(entry):
		return errors.New("its checksum is wrong")
	}
	return nil
}

// StoreLog appends one entry.
func (l oldLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs appends entries with their checksums.
func (l oldLog) StoreLogs(entries []*raft.Log) error {
	summed := make([]*raft.Log, len(entries))
	for i, entry := range entries {
		e := *entry // a copy, because raft and the cache keep using the original
		e.Extensions = binary.BigEndian.AppendUint32([]byte{sumVersion}, checksum(entry))
		summed[i] = &e
	}
	return l.BoltStore.StoreLogs(summed)
}

// checksum returns the CRC-32C of type, term, index and data.
func checksum(entry *raft.Log) uint32 {
	var head [17]byte
	head[0] = byte(entry.Type)
	binary.BigEndian.PutUint64(head[1:], entry.Term)
	binary.BigEndian.PutUint64(head[9:], entry.Index)
	table := crc32.MakeTable(crc32.Castagnoli)
	return crc32.Update(crc32.Update(0, table, head[:]), table, entry.Data)
}

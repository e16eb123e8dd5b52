package raftstore

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/hashicorp/raft"

	"pytasks/cluster/disk"
)

const (
	keepSnapshots = 2

	snapshotTmp  = ".tmp"
	snapshotMeta = "meta.json"
	snapshotSum  = "meta.sum" // CRC-32C of meta.json in hex; written after the snapshot is complete
	snapshotData = "state.bin"
)

// snapshotStore adds two things to raft's file snapshots. It removes what a failed snapshot leaves
// behind, which raft fails to do when the disk is full. And it detects damage earlier: meta.json,
// which holds the members, has no checksum in raft. Without this, a damaged snapshot that this node
// does not need itself would only be noticed when it is sent to a new node, again and again.
type snapshotStore struct {
	*raft.FileSnapshotStore
	dir      string
	log      *slog.Logger
	onDamage func()
	record   func(index, term uint64, complete func() error) error // see checkedLog.recordSnapshot

	damaged sync.Map // ids of snapshots whose data cannot be read
	started bool     // raft is running; set just before it starts
}

// openSnapshots opens the snapshots in cfg.Dir. All defaults of cfg must be set.
func openSnapshots(cfg Config) (*snapshotStore, error) {
	files, err := raft.NewFileSnapshotStoreWithLogger(cfg.Dir, keepSnapshots, cfg.RaftLogger)
	if err != nil {
		return nil, fmt.Errorf("open snapshots in %s: %w", cfg.Dir, err)
	}
	s := &snapshotStore{
		FileSnapshotStore: files, dir: filepath.Join(cfg.Dir, "snapshots"), log: cfg.Logger, onDamage: cfg.OnDamage,
		record: func(_, _ uint64, complete func() error) error { return complete() },
	}
	s.removeUnfinished("")
	return s, nil
}

// removeUnfinished removes unfinished snapshots whose names start with prefix.
func (s *snapshotStore) removeUnfinished(prefix string) {
	entries, _ := os.ReadDir(s.dir) // if the folder does not exist, there is nothing to remove
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) || !strings.HasSuffix(e.Name(), snapshotTmp) {
			continue
		}
		dir := filepath.Join(s.dir, e.Name())
		// Raft may still have the file open, and truncating it frees the space at once.
		_ = os.Truncate(filepath.Join(dir, snapshotData), 0)
		if err := os.RemoveAll(dir); err != nil {
			s.log.Warn("cannot remove an unfinished snapshot", "dir", dir, "err", err)
		}
	}
}

// Create starts a new snapshot. It refuses one that is older than the newest: the leader may have sent
// it long ago, and the entries that follow it are no longer in the log.
func (s *snapshotStore) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration,
	confIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	list, err := s.List()
	if err != nil {
		return nil, err
	}
	if len(list) > 0 && index < list[0].Index && term <= list[0].Term {
		return nil, fmt.Errorf("the snapshot ends at entry %d, but this node already has one up to entry %d",
			index, list[0].Index)
	}
	sink, err := s.FileSnapshotStore.Create(version, index, term, conf, confIndex, trans)
	if err != nil {
		s.removeUnfinished(fmt.Sprintf("%d-%d-", term, index))
		return nil, err
	}
	return &snapshotSink{sink, s, index, term}, nil
}

// snapshotSink is a snapshot that is being written.
type snapshotSink struct {
	raft.SnapshotSink
	store       *snapshotStore
	index, term uint64
}

// Close completes the snapshot.
func (s *snapshotSink) Close() error {
	if err := s.store.record(s.index, s.term, s.SnapshotSink.Close); err != nil {
		_ = s.Cancel()
		return err
	}
	dir := filepath.Join(s.store.dir, s.ID())
	raw, err := os.ReadFile(filepath.Join(dir, snapshotMeta))
	if err == nil {
		err = disk.WriteSynced(filepath.Join(dir, snapshotSum), metaSum(raw))
	}
	if err != nil {
		s.store.log.Warn("cannot write the checksum of a snapshot's meta.json", "id", s.ID(), "err", err)
	}
	return nil
}

// Cancel discards the snapshot.
func (s *snapshotSink) Cancel() error {
	err := s.SnapshotSink.Cancel()
	s.store.removeUnfinished(s.ID())
	return err
}

func metaSum(raw []byte) []byte {
	return fmt.Appendf(nil, "%08x", crc32.Checksum(raw, crc32.MakeTable(crc32.Castagnoli)))
}

// List returns the snapshots that are not known to be damaged, the newest first. While raft runs,
// it leaves out snapshots older than a damaged one: the log does not reach back to them, and a new
// node would receive them again and again.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	list, err := s.FileSnapshotStore.List()
	if err != nil {
		return nil, err
	}
	whole := list[:0]
	for _, m := range list {
		if _, damaged := s.damaged.Load(m.ID); damaged && s.started {
			break
		} else if !damaged && s.checkMeta(m.ID) == nil {
			whole = append(whole, m)
		}
	}
	return whole, nil
}

// checkMeta checks that the meta.json of a snapshot is unchanged.
func (s *snapshotStore) checkMeta(id string) error {
	path := filepath.Join(s.dir, id, snapshotMeta)
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var meta struct {
		ID          string
		Index, Term uint64
	}
	if err := json.Unmarshal(raw, &meta); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	if meta.ID != id || !strings.HasPrefix(id, fmt.Sprintf("%d-%d-", meta.Term, meta.Index)) {
		return fmt.Errorf("%s belongs to another snapshot", path)
	}
	sum, err := os.ReadFile(filepath.Join(s.dir, id, snapshotSum))
	if want := metaSum(raw); err == nil && len(sum) == len(want) && string(sum) != string(want) {
		return fmt.Errorf("%s does not match its checksum", path)
	}
	return nil // a crash may have prevented the checksum from being written
}

// Open verifies a snapshot and returns its data. If it is damaged, List leaves it out from now on,
// and a new snapshot is taken.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if err := s.checkMeta(id); err != nil {
		return nil, nil, s.reportDamage(id, err)
	}
	meta, data, err := s.FileSnapshotStore.Open(id)
	if err == nil {
		return meta, data, nil
	}
	if err.Error() == "CRC mismatch" || errors.Is(err, fs.ErrNotExist) { // raft has no sentinel for the first one
		err = s.reportDamage(id, fmt.Errorf("%s: %w", filepath.Join(s.dir, id, snapshotData), err))
	}
	return nil, nil, err
}

func (s *snapshotStore) reportDamage(id string, err error) error {
	s.damaged.Store(id, true)
	s.onDamage()
	if s.started {
		s.log.Error("a snapshot is damaged; a new one will be taken", "id", id, "err", err)
	}
	return fmt.Errorf("the snapshot is damaged: %w", err)
}

// findUsable returns the index of the newest snapshot from which this node can start, given the
// index that its own state has applied, or 0 if there is none. It verifies the data only if the
// node needs them. It also returns the damage that it found.
func (s *snapshotStore) findUsable(applied uint64) (index uint64, damage error, err error) {
	_, damage = s.damagedMetas()
	for {
		list, err := s.List()
		if err != nil {
			return 0, nil, fmt.Errorf("list snapshots: %w", err)
		}
		if len(list) == 0 {
			return 0, damage, nil
		}
		if applied >= list[0].Index {
			return list[0].Index, damage, nil
		}
		_, data, err := s.Open(list[0].ID)
		if err == nil {
			return list[0].Index, damage, data.Close()
		}
		if _, known := s.damaged.Load(list[0].ID); !known {
			return 0, nil, fmt.Errorf("open snapshot %s: %w", list[0].ID, err)
		}
		damage = errors.Join(damage, err)
	}
}

// damagedMetas returns the ids of snapshots with a damaged meta.json, and what is wrong with them.
func (s *snapshotStore) damagedMetas() (ids []string, damage error) {
	entries, damage := os.ReadDir(s.dir)
	for _, e := range entries {
		if !e.IsDir() || strings.HasSuffix(e.Name(), snapshotTmp) {
			continue
		}
		if err := s.checkMeta(e.Name()); err != nil {
			ids, damage = append(ids, e.Name()), errors.Join(damage, err)
		}
	}
	return ids, damage
}

// discardDamaged removes damaged snapshots. Call it before raft starts, and only after findUsable
// has shown that this node does not need them. Raft could mistake a damaged snapshot for the newest
// one and delete valid ones to make room for it.
func (s *snapshotStore) discardDamaged() {
	ids, _ := s.damagedMetas()
	s.damaged.Range(func(id, _ any) bool {
		ids = append(ids, id.(string))
		return true
	})
	for _, id := range ids {
		s.log.Error("discarding a damaged snapshot that is not needed; a new one will be taken", "id", id)
		if err := os.RemoveAll(filepath.Join(s.dir, id)); err != nil {
			s.log.Warn("cannot remove a damaged snapshot", "id", id, "err", err)
		}
		s.damaged.Delete(id)
		s.onDamage()
	}
}

package raftlog

import (
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/telemetry"
)

// Store is the log and the snapshots on this node's disk.
type Store struct {
	membership.Local
	*raftstore.Store
	due struct { // decides whether to take a snapshot
		bytes   atomic.Int64 // appended to the log since the last snapshot
		entries atomic.Int64 // the same
		needed  atomic.Bool  // the last snapshot failed, or one is damaged
	}
	appendSeconds prometheus.Histogram
	appendedBytes prometheus.Counter
}

// OpenStore opens raft's log and snapshots.
func OpenStore(local membership.Local) (s *Store, err error) {
	cfg := local.Cfg
	s = &Store{Local: local}
	s.appendSeconds = histogram("pytasks_raft_store_seconds", "Duration of an append to the log on disk.")
	s.appendedBytes = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "pytasks_raft_appended_bytes_total", Help: "Size of the entries that this node has appended to its log.",
	})
	s.Store, err = raftstore.Open(raftstore.Config{
		Dir: filepath.Join(cfg.Dir, membership.RaftDir), KeepOld: s.Self.LogLevel() <= 1, OpenLog: cfg.OpenLog,
		HangTimeout: cfg.Timing.StoreHang, Load: cfg.MachineLoad, Applied: cfg.Applied,
		Fatal: s.Self.Fatal, Fault: cfg.Fault, Logger: s.Logger, RaftLogger: telemetry.RaftLogger(s.Logger),
		OnAppend: func(entries int, bytes int64, took time.Duration) {
			s.due.bytes.Add(bytes)
			s.due.entries.Add(int64(entries))
			s.appendSeconds.Observe(took.Seconds())
			s.appendedBytes.Add(float64(bytes))
		},
		OnDamage: func() { s.due.needed.Store(true) },
	})
	return s, err
}

func histogram(name, help string) prometheus.Histogram {
	buckets := prometheus.ExponentialBuckets(0.0001, 2.5, 14) // 0.1 ms to 15 s
	return prometheus.NewHistogram(prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets})
}

// CheckOwner checks that the log belongs to this node and was not lost.
func (s *Store) CheckOwner() error {
	return s.Claim(s.Cfg.ID, s.Self.ClusterID() != uuid.Nil || s.Cfg.Applied() > 0)
}

// hasRaftData reports whether raft has data from an earlier start. To bootstrap a cluster, raft first
// saves its term, and then the members. If the node was killed in between, hasRaftData deletes the term,
// because raft would refuse to bootstrap the cluster again. That is safe: a node without a cluster id
// has not voted.
func (s *Store) hasRaftData() (bool, error) {
	exists, err := raft.HasExistingState(s.Log, s.Stable, s.Snapshots)
	if err != nil || !exists || s.Self.ClusterID() != uuid.Nil || s.Cfg.Applied() > 0 {
		return exists, err
	}
	_, last, err := s.Span()
	if err != nil || last > 0 {
		return true, err
	}
	if snapshot, err := s.NewestSnapshot(); err != nil || snapshot > 0 {
		return true, err
	}
	return false, s.Stable.SetUint64([]byte("CurrentTerm"), 0)
}

// CheckData checks that the identity, log, snapshots and state belong together. It also decides
// whether raft restores its newest snapshot, or whether the state machine's own store is recent
// enough.
func (s *Store) CheckData(conf *raft.Config) error {
	if s.Self.ClusterID() == uuid.Nil {
		_, last, err := s.Span()
		if err != nil {
			return err
		}
		snapshot, err := s.NewestSnapshot()
		if err != nil {
			return err
		}
		if last > 1 || snapshot > 0 {
			return fmt.Errorf("%s is missing in %s, but raft data exist: restore it, or give the node an empty data "+
				"directory", membership.IdentityFile, s.Cfg.Dir)
		}
		// The node stopped after it bootstrapped its cluster and before it saved an id. No other
		// node has seen that cluster yet.
		if err := s.Self.Adopt(uuid.New()); err != nil {
			return err
		}
	}
	applied := s.Cfg.Applied()
	snapshot, err := s.Check(applied)
	if err != nil {
		return err
	}
	conf.NoSnapshotRestoreOnStart = applied >= snapshot
	return nil
}

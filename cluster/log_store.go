package cluster

import (
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/telemetry"
)

// snapshotDue holds what decides whether to take a snapshot.
type snapshotDue struct {
	bytes   atomic.Int64 // appended to the log since the last snapshot
	entries atomic.Int64 // the same
	needed  atomic.Bool  // the last snapshot failed, or one is damaged
}

// openStore opens raft's log and snapshots.
func (c *Cluster) openStore() (*raftstore.Store, error) {
	return raftstore.Open(raftstore.Config{
		Dir: filepath.Join(c.cfg.Dir, membership.RaftDir), KeepOld: c.logLevel() <= 1, OpenLog: c.cfg.OpenLog,
		HangTimeout: c.cfg.Timing.StoreHang, Load: c.cfg.MachineLoad, Applied: c.cfg.Applied,
		Fatal: c.fatal, Fault: c.cfg.Fault, Logger: c.log, RaftLogger: telemetry.RaftLogger(c.log),
		OnAppend: func(entries int, bytes int64, took time.Duration) {
			c.snapshotDue.bytes.Add(bytes)
			c.snapshotDue.entries.Add(int64(entries))
			c.metrics.stored(bytes, took)
		},
		OnDamage: func() { c.snapshotDue.needed.Store(true) },
	})
}

// claimStore checks that the log belongs to this node and was not lost.
func (c *Cluster) claimStore() error {
	return c.store.Claim(c.cfg.ID, c.clusterID() != uuid.Nil || c.cfg.Applied() > 0)
}

// hasRaftData reports whether raft has data from an earlier start. To bootstrap a cluster, raft first
// saves its term, and then the members. If the node was killed in between, hasRaftData deletes the term,
// because raft would refuse to bootstrap the cluster again. That is safe: a node without a cluster id
// has not voted.
func (c *Cluster) hasRaftData() (bool, error) {
	s := c.store
	exists, err := raft.HasExistingState(s.Log, s.Stable, s.Snapshots)
	if err != nil || !exists || c.clusterID() != uuid.Nil || c.cfg.Applied() > 0 {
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

// checkData checks that the identity, log, snapshots and state belong together. It also decides
// whether raft restores its newest snapshot, or whether the state machine's own store is recent
// enough.
func (c *Cluster) checkData(conf *raft.Config) error {
	if c.clusterID() == uuid.Nil {
		_, last, err := c.store.Span()
		if err != nil {
			return err
		}
		snapshot, err := c.store.NewestSnapshot()
		if err != nil {
			return err
		}
		if last > 1 || snapshot > 0 {
			return fmt.Errorf("%s is missing in %s, but raft data exist: restore it, or give the node an empty data "+
				"directory", membership.IdentityFile, c.cfg.Dir)
		}
		// The node stopped after it bootstrapped its cluster and before it saved an id. No other
		// node has seen that cluster yet.
		if err := c.adopt(uuid.New()); err != nil {
			return err
		}
	}
	applied := c.cfg.Applied()
	snapshot, err := c.store.Check(applied)
	if err != nil {
		return err
	}
	conf.NoSnapshotRestoreOnStart = applied >= snapshot
	return nil
}

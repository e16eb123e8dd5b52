package cluster

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/telemetry"
)

// openRaft starts raft with its existing data, as a new cluster of one node, or empty until another
// node adds it.
func (c *Cluster) openRaft() (err error) {
	defer func() {
		if p := recover(); p != nil { // raft panics if it cannot read an entry
			err = fmt.Errorf("open raft in %s: %v", c.cfg.Dir, p)
			if text := fmt.Sprint(p); !strings.Contains(text, raftstore.Advice) {
				err = fmt.Errorf("%w: %s", err, raftstore.Advice)
			}
		}
	}()
	c.transport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: resolver{c},
		Logger:                telemetry.RaftLogger(c.log),
		Stream:                stream{c},
		MaxPool:               3,
		Timeout:               raftTimeout,
	})
	c.transport.TimeoutScale = snapshotScale

	t := c.cfg.Timing
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.cfg.ID)
	conf.HeartbeatTimeout, conf.ElectionTimeout = c.raftTimeouts()
	conf.LeaderLeaseTimeout = t.Lease
	conf.CommitTimeout = t.Commit
	conf.MaxAppendEntries = 64
	conf.TrailingLogs = c.cfg.TrailingLogs
	conf.SnapshotThreshold = math.MaxUint64 // never: runSnapshots takes the snapshots, based on bytes
	conf.SnapshotInterval = time.Hour
	conf.NoLegacyTelemetry = true
	conf.Logger = telemetry.RaftLogger(c.log)

	s := c.store
	if err := c.claimStore(); err != nil {
		return err
	}
	exists, err := c.hasRaftData()
	if err != nil {
		return fmt.Errorf("check for raft data: %w", err)
	}
	switch {
	case exists:
		if err := c.checkData(conf); err != nil {
			return err
		}
	case len(c.cfg.Join) == 0 && c.cfg.BootstrapExpect <= 1 && !c.IsLight():
		if err := c.bootstrapAlone(*conf, c.transport); err != nil {
			return err
		}
	}
	if err := s.LoadHistory(); err != nil {
		return err
	}
	s.RaftStarts()
	transport := raftTransport{NetworkTransport: c.transport, c: c, requests: make(chan raft.RPC), history: s.History}
	if c.raft, err = raft.NewRaft(conf, c.cfg.FSM, s.Log, s.Stable, s.Snapshots, transport); err != nil {
		return fmt.Errorf("open raft in %s: %w", c.cfg.Dir, err)
	}
	c.wg.Go(transport.receive)
	c.wg.Go(func() { c.saveCommitted(c.life) })
	c.addServersToPeers()
	return nil
}

// bootstrapAlone bootstraps a cluster of only this node, before raft starts.
func (c *Cluster) bootstrapAlone(conf raft.Config, trans raft.Transport) error {
	self := raft.Server{ID: raft.ServerID(c.cfg.ID), Address: raft.ServerAddress(c.addr)}
	servers := raft.Configuration{Servers: []raft.Server{self}}
	s := c.store
	if err := raft.BootstrapCluster(&conf, s.Log, s.Stable, s.Snapshots, trans, servers); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	return c.adopt(uuid.New())
}

// followLevel watches the level of the log. When it rises, followLevel announces it to the other
// nodes and records it for older builds that may be started here later.
func (c *Cluster) followLevel(ctx context.Context) {
	ticker := time.NewTicker(levelEvery)
	defer ticker.Stop()
	for announced := byte(1); ; {
		if now := c.levels().Current; now != announced {
			announced = now
			if err := c.store.SetOwner(logOwner(c.cfg.ID, now)); err != nil {
				c.log.Warn("cannot record the cluster level in the raft log", "err", err)
			}
			if !c.IsLight() { // the others learn the level from the nodes that hold the log
				loops.Notify(c.gossip.metaChanged)
			}
		}
		if min(uint32(announced), c.logLevel()) >= c.cfg.Levels.Max {
			return // this build cannot go higher
		}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// logOwner returns what raft.db records as its owner. Releases that do not know levels would apply
// a log above level 1 incorrectly. They start only if the owner is exactly their id, and otherwise
// show the owner in their error.
func logOwner(id string, level byte) string {
	if level <= 1 {
		return id
	}
	return fmt.Sprintf("%s at cluster level %d, which needs a newer release of pytasks", id, level)
}

// finishProposals refuses new proposals and waits for those in flight, as long as a leader without a
// majority needs to step down. Without this wait, raft would never answer proposals that its
// shutdown catches between commit and apply.
func (c *Cluster) finishProposals() {
	select {
	case <-c.gate.close():
	case <-time.After(2 * c.cfg.Timing.Lease):
	}
}

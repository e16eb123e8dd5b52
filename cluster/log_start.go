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
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/telemetry"
)

// levelEvery is how often a node checks whether the level of its log has risen.
const levelEvery = 200 * time.Millisecond

// newLog returns a log on store, which the caller closes after Stop. Until Start, only Committed works.
func newLog(store *logStore, net logNet) *raftLog {
	l := &raftLog{Local: store.Local, Store: store, net: net, wakeRecovery: make(chan uint64, 1)}
	l.reads.life, l.reads.ask = l.Life, l.askReadIndex
	l.proposeSeconds = histogram("pytasks_raft_propose_seconds", "Time from a proposal until the leader has applied it.")
	return l
}

// Start starts raft with its existing data, as a new cluster of one node, or empty until another
// node adds it.
func (l *raftLog) Start() (err error) {
	defer func() {
		if p := recover(); p != nil { // raft panics if it cannot read an entry
			err = fmt.Errorf("open raft in %s: %v", l.Cfg.Dir, p)
			if text := fmt.Sprint(p); !strings.Contains(text, raftstore.Advice) {
				err = fmt.Errorf("%w: %s", err, raftstore.Advice)
			}
		}
	}()
	conns := stream{l.net.RaftConns(), l}
	l.transport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: conns,
		Logger:                telemetry.RaftLogger(l.Logger),
		Stream:                conns,
		MaxPool:               3,
		Timeout:               raftTimeout,
	})
	l.transport.TimeoutScale = snapshotScale

	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(l.Cfg.ID)
	conf.HeartbeatTimeout, conf.ElectionTimeout = l.raftTimeouts()
	conf.LeaderLeaseTimeout = l.Cfg.Timing.Lease
	conf.CommitTimeout = l.Cfg.Timing.Commit
	conf.MaxAppendEntries = 64
	conf.TrailingLogs = l.Cfg.TrailingLogs
	conf.SnapshotThreshold = math.MaxUint64 // never: runSnapshots takes the snapshots, based on bytes
	conf.SnapshotInterval = time.Hour
	conf.NoLegacyTelemetry = true
	conf.Logger = telemetry.RaftLogger(l.Logger)

	s := l.Store
	if err := l.Store.CheckOwner(); err != nil {
		return err
	}
	exists, err := l.Store.hasRaftData()
	if err != nil {
		return fmt.Errorf("check for raft data: %w", err)
	}
	switch {
	case exists:
		if err := l.Store.CheckData(conf); err != nil {
			return err
		}
	case len(l.Cfg.Join) == 0 && l.Cfg.BootstrapExpect <= 1 && !l.Self.IsLight():
		if err := l.bootstrapAlone(*conf, l.transport); err != nil {
			return err
		}
	}
	if err := s.LoadHistory(); err != nil {
		return err
	}
	s.RaftStarts()
	transport := raftTransport{NetworkTransport: l.transport, l: l, requests: make(chan raft.RPC), history: s.History}
	if l.Raft, err = raft.NewRaft(conf, l.Cfg.FSM, s.Log, s.Stable, s.Snapshots, transport); err != nil {
		return fmt.Errorf("open raft in %s: %w", l.Cfg.Dir, err)
	}
	l.Life.Go(transport.receive)
	l.Peers.AddServers(l.Servers())
	l.Life.Start(l.watchRaft, l.saveCommitted, l.runSnapshots, l.followLevel, l.recoverLostEntries)
	return nil
}

// bootstrapAlone bootstraps a cluster of only this node, before raft starts.
func (l *raftLog) bootstrapAlone(conf raft.Config, trans raft.Transport) error {
	self := raft.Server{ID: raft.ServerID(l.Cfg.ID), Address: raft.ServerAddress(l.Self.Addr)}
	servers := raft.Configuration{Servers: []raft.Server{self}}
	s := l.Store
	if err := raft.BootstrapCluster(&conf, s.Log, s.Stable, s.Snapshots, trans, servers); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	return l.Self.Adopt(uuid.New())
}

// Bootstrap creates a cluster of the given voters while raft runs.
func (l *raftLog) Bootstrap(voters membership.Servers) error {
	return l.Raft.BootstrapCluster(raft.Configuration{Servers: voters}).Error()
}

// followLevel watches the level of the log. When it rises, followLevel announces it to the other
// nodes and records it for older builds that may be started here later.
func (l *raftLog) followLevel(ctx context.Context) {
	ticker := time.NewTicker(levelEvery)
	defer ticker.Stop()
	for announced := byte(1); ; {
		if now := l.Self.Levels().Current; now != announced {
			announced = now
			if err := l.Store.SetOwner(logOwner(l.Cfg.ID, now)); err != nil {
				l.Logger.Warn("cannot record the cluster level in the raft log", "err", err)
			}
			if !l.Self.IsLight() { // the others learn the level from the nodes that hold the log
				loops.Notify(l.Self.MetaChanged)
			}
		}
		if min(uint32(announced), l.Self.LogLevel()) >= l.Cfg.Levels.Max {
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

// Drain refuses new proposals and waits for those in flight, as long as a leader without a
// majority needs to step down. Without this wait, raft would never answer proposals that its
// shutdown catches between commit and apply. Then it ends raft's requests.
func (l *raftLog) Drain() {
	select {
	case <-l.gate.close():
	case <-time.After(2 * l.Cfg.Timing.Lease):
	}
	if l.transport != nil {
		l.transport.Close()
	}
}

// Stop shuts raft down. Call it after Drain, when Life has ended. It calls closeConns before it waits for
// raft, whose calls may otherwise take their whole timeout.
func (l *raftLog) Stop(closeConns func()) error {
	if l.Raft == nil {
		closeConns()
		return nil
	}
	stopped := l.Raft.Shutdown()
	closeConns()
	l.transport.CloseStreams()
	return stopped.Error()
}

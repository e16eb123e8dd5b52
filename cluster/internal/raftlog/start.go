package raftlog

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"pytasks/cluster/internal/loops"
	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/telemetry"
)

// levelEvery is how often a node checks whether the level of its log has risen.
const levelEvery = 200 * time.Millisecond

// New returns a log on store, which the caller closes after Stop. Until Start, only Committed works.
func New(store *Store, net Transport) *Log {
	l := &Log{Local: store.Local, Store: store, net: net, wakeRecovery: make(chan uint64, 1)}
	l.reads.life, l.reads.ask = l.Life, l.askReadIndex
	l.proposeSeconds = histogram("pytasks_raft_propose_seconds",
		"Time from a proposal until the leader has applied it.")
	return l
}

// Start starts raft with its existing data, as a new cluster of one node, or empty until another
// node adds it.
func (l *Log) Start() (err error) {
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
	if err := s.CheckOwner(); err != nil {
		return err
	}
	exists, err := s.hasRaftData()
	if err != nil {
		return fmt.Errorf("check for raft data: %w", err)
	}
	switch {
	case exists:
		if err := s.CheckData(conf); err != nil {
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
func (l *Log) bootstrapAlone(conf raft.Config, trans raft.Transport) error {
	self := raft.Server{ID: raft.ServerID(l.Cfg.ID), Address: raft.ServerAddress(l.Self.Addr)}
	servers := raft.Configuration{Servers: []raft.Server{self}}
	s := l.Store
	if err := raft.BootstrapCluster(&conf, s.Log, s.Stable, s.Snapshots, trans, servers); err != nil {
		return fmt.Errorf("bootstrap: %w", err)
	}
	return l.Self.Adopt(uuid.New())
}

// Bootstrap creates a cluster of the given voters while raft runs.
func (l *Log) Bootstrap(voters membership.Servers) error {
	return l.Raft.BootstrapCluster(raft.Configuration{Servers: voters}).Error()
}

// followLevel watches the level of the log. When it rises, followLevel announces it to the other
// nodes and records it for older builds that may be started here later.
func (l *Log) followLevel(ctx context.Context) {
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
		if !loops.Sleep(ctx, levelEvery) {
			return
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
func (l *Log) Drain() {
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
func (l *Log) Stop(closeConns func()) error {
	if l.Raft == nil {
		closeConns()
		return nil
	}
	stopped := l.Raft.Shutdown()
	closeConns()
	l.transport.CloseStreams()
	return stopped.Error()
}

const (
	// A failed snapshot is retried after this many ticks, then after twice as many, and so on. On a
	// full disk, each attempt writes until the disk is full.
	snapshotPause    = 1
	maxSnapshotPause = 64
)

// runSnapshots takes a snapshot whenever the log has grown enough since the last one. Raft's own
// trigger only counts entries. With large entries that allows gigabytes of log, and with small ones
// it writes the whole state every few seconds.
func (l *Log) runSnapshots(ctx context.Context) {
	unsized := int64(0) // entries from earlier boots, whose sizes are unknown
	if first, last, err := l.Store.Span(); err == nil && last > 0 {
		newest, _ := l.Store.NewestSnapshot()
		unsized = int64(last - min(last, max(newest, first)))
		l.Store.due.entries.Add(unsized)
	}
	tick := time.Tick(l.Cfg.Timing.SnapshotCheck)
	wait, pause := 0, snapshotPause // in ticks
	for loops.Wait(ctx, tick) {
		l.Self.WhileLight(ctx)
		bytes, entries := l.Store.due.bytes.Load(), l.Store.due.entries.Load()
		maxBytes, maxEntries := snapshotAfter(l.Cfg)
		due := bytes >= maxBytes || entries >= maxEntries || l.Store.due.needed.Load()
		wait--
		if wait > 0 || !due {
			continue
		}
		start := time.Now()
		l.Store.due.needed.Store(false)
		err := l.reloadRaft(func(conf *raft.ReloadableConfig) {
			conf.TrailingLogs = trailingLogs(l.Cfg.TrailingLogs, maxBytes, bytes, entries-unsized)
		})
		if err == nil {
			err = l.Raft.Snapshot().Error()
		}
		if err != nil {
			l.Store.due.needed.Store(true)
			wait, pause = pause, min(2*pause, maxSnapshotPause)
			if pause > 4*snapshotPause { // raft often refuses for a moment; this error persists
				l.Logger.Warn("cannot take a snapshot, so the log keeps growing; will retry", "err", err)
			}
			continue
		}
		wait, pause, unsized = 0, snapshotPause, 0
		l.Store.due.bytes.Add(-bytes)
		l.Store.due.entries.Add(-entries)
		l.Logger.Info("snapshot taken", "bytes_logged", bytes, "entries_logged", entries, "took", time.Since(start))
	}
}

// snapshotAfter returns how much the log may grow until the next snapshot. A snapshot copies the whole state, so
// both limits rise with its size. That keeps the cost for each entry the same.
func snapshotAfter(cfg *settings.Config) (bytes, entries int64) {
	bytes = max(cfg.SnapshotBytes, cfg.StateSize()/4)
	return bytes, cfg.SnapshotEntries * (bytes / cfg.SnapshotBytes)
}

// trailingLogs returns how many entries stay in the log after a snapshot, for followers that are
// behind. That is at most the given number, and fewer if the entries are large, so that they take
// about maxBytes. It estimates their size from the average since the last snapshot.
func trailingLogs(most uint64, maxBytes, bytes, entries int64) uint64 {
	if bytes == 0 {
		return most
	}
	fit := float64(maxBytes) / float64(bytes) * float64(entries)
	return uint64(max(1, min(fit, float64(most))))
}

// Metrics returns the metrics of the log. Read them only after Start.
func (l *Log) Metrics() (all []prometheus.Collector) {
	gauge := func(name, help string, value func() float64) {
		all = append(all, prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	index := func(name, help string, value func(*raft.Raft) uint64) {
		gauge(name, help, func() float64 { return float64(value(l.Raft)) })
	}
	gauge("pytasks_raft_leader", "1 if this node is the leader and ready to lead.",
		func() float64 { return boolToFloat(l.IsLeader()) })
	gauge("pytasks_raft_leader_known", "1 if this node knows the leader.", func() float64 {
		_, known := l.Leader()
		return boolToFloat(known)
	})
	index("pytasks_raft_state", "0 follower, 1 candidate, 2 leader, 3 shut down.",
		func(r *raft.Raft) uint64 { return uint64(r.State()) })
	index("pytasks_raft_term", "Raft's term.", (*raft.Raft).CurrentTerm)
	index("pytasks_raft_commit_index", "Index of the last committed entry.", (*raft.Raft).CommitIndex)
	index("pytasks_raft_last_index", "Index of the last entry in the log.", (*raft.Raft).LastIndex)
	gauge("pytasks_raft_applied_index", "Index that the state machine has applied.",
		func() float64 { return float64(l.Cfg.Applied()) })
	gauge("pytasks_raft_lag_entries", "Entries that this node knows to be committed but has not applied yet.",
		func() float64 { return max(0, float64(l.Raft.CommitIndex())-float64(l.Cfg.Applied())) })
	gauge("pytasks_raft_last_contact_seconds",
		"Time since this node heard from the leader, or since it started; 0 on the leader.", l.sinceLastContact)
	gauge("pytasks_raft_log_bytes", "Size of the log on this node's disk.",
		func() float64 { return float64(l.Store.LogSize()) })
	gauge("pytasks_raft_snapshot_bytes", "Size of the snapshots on this node's disk.",
		func() float64 { return float64(l.Store.SnapshotSize()) })
	electionsWon := prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "pytasks_raft_elections_won_total", Help: "Times that this node became the leader.",
	}, func() float64 { return float64(l.leadership.won.Load()) })
	return append(all, electionsWon, l.proposeSeconds, l.Store.appendSeconds, l.Store.appendedBytes)
}

func (l *Log) sinceLastContact() float64 {
	if _, known := l.Leader(); l.Raft.State() == raft.Leader || known && l.Self.IsLight() {
		return 0
	}
	last := l.Raft.LastContact()
	if last.IsZero() {
		last = l.Self.Opened
	}
	return time.Since(last).Seconds()
}

func boolToFloat(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

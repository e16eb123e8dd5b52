package cluster

import (
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// Metrics returns the metrics of the log. Read them only after Start.
func (l *raftLog) Metrics() (all []prometheus.Collector) {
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

func (l *raftLog) sinceLastContact() float64 {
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

package cluster

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/internal/settings"
)

const (
	// A failed snapshot is retried after this many ticks, then after twice as many, and so on. On a
	// full disk, each attempt writes until the disk is full.
	snapshotPause    = 1
	maxSnapshotPause = 64
)

// runSnapshots takes a snapshot whenever the log has grown enough since the last one. Raft's own
// trigger only counts entries. With large entries that allows gigabytes of log, and with small ones
// it writes the whole state every few seconds.
func (l *raftLog) runSnapshots(ctx context.Context) {
	unsized := int64(0) // entries from earlier boots, whose sizes are unknown
	if first, last, err := l.Store.Span(); err == nil && last > 0 {
		newest, _ := l.Store.NewestSnapshot()
		unsized = int64(last - min(last, max(newest, first)))
		l.Store.due.entries.Add(unsized)
	}
	ticker := time.NewTicker(l.Cfg.Timing.SnapshotCheck)
	defer ticker.Stop()
	wait, pause := 0, snapshotPause // in ticks
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			l.Self.WhileLight(ctx)
		}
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

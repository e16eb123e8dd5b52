package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/node/backup/format"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/internal/loops"
)

const (
	// firstRetry is how soon a failed backup is tried again. The time doubles with each failure in
	// a row, up to the interval of the schedule.
	firstRetry = time.Minute
	// checkReady is how often Run checks whether the node has joined a cluster.
	checkReady = time.Second

	extension  = ".snapshot"
	unfinished = ".part"
	timeFormat = "20060102T150405Z" // in file names, UTC
)

// ScheduleConfig is what OpenSchedule needs.
type ScheduleConfig struct {
	Every   time.Duration
	Keep    int                             // how many backups to keep; older ones are removed
	Dir     string                          // created if necessary
	Node    string                          // name of this node
	MinFree int64                           // free disk space that a backup must leave, in bytes
	Free    func(dir string) (int64, error) // returns the free space on the disk of dir, in bytes
	Now     func() time.Time
	Logger  *slog.Logger
}

// Source writes the snapshots of a Schedule.
type Source interface {
	SaveWhenIdle(ctx context.Context, w io.Writer) (format.Header, error)
	SizeEstimate() int64 // bytes
}

// Schedule writes a backup at regular intervals and keeps the newest ones. It runs on every node
// that was configured for it, leader or not, so that the backups stay in one place when the leader
// changes.
type Schedule struct {
	cfg    ScheduleConfig
	source Source
	log    *slog.Logger

	lastSuccess, duration, size prometheus.Gauge
	failures                    prometheus.Counter
}

// OpenSchedule creates the directory and removes unfinished backups of this node from it.
func OpenSchedule(cfg ScheduleConfig, source Source) (*Schedule, error) {
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	s := &Schedule{
		cfg: cfg, source: source, log: cfg.Logger.With("component", "backups"),
		lastSuccess: gauge("pytasks_backup_last_success_timestamp_seconds",
			"When this node last finished a backup of the cluster; 0 means never. "+
				"Only nodes with --backup-every have it."),
		duration: gauge("pytasks_backup_duration_seconds", "Duration of the last backup that this node finished."),
		size:     gauge("pytasks_backup_bytes", "Size of the last backup that this node finished."),
		failures: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pytasks_backup_failures_total", Help: "Backups that this node could not write.",
		}),
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("--backup-dir: %w: choose a directory that the node may write to", err)
	}
	backups, err := s.list()
	if err == nil {
		err = s.removeUnfinished()
	}
	if err != nil {
		return nil, fmt.Errorf("--backup-dir: %w", err)
	}
	if len(backups) > 0 {
		s.lastSuccess.Set(float64(backups[len(backups)-1].at.Unix()))
	}
	return s, nil
}

// Metrics returns the metrics of the schedule.
func (s *Schedule) Metrics() []prometheus.Collector {
	return []prometheus.Collector{s.lastSuccess, s.duration, s.size, s.failures}
}

// savedBackup is a finished backup of this node.
type savedBackup struct {
	path string
	at   time.Time
}

// path returns the path of a backup. The file name begins with the node's name, so that nodes can
// share a directory.
func (s *Schedule) path(at time.Time) string {
	return filepath.Join(s.cfg.Dir, s.cfg.Node+"-"+at.UTC().Format(timeFormat)+extension)
}

// timeOf returns the time in the name of a backup. ok is false if the file is not a backup of this
// node.
func (s *Schedule) timeOf(name string) (at time.Time, ok bool) {
	text, ok := strings.CutPrefix(name, s.cfg.Node+"-")
	if !ok {
		return time.Time{}, false
	}
	at, err := time.Parse(timeFormat+extension, text)
	return at, err == nil
}

// list returns this node's backups, the oldest first.
func (s *Schedule) list() (backups []savedBackup, err error) {
	entries, err := os.ReadDir(s.cfg.Dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if at, ok := s.timeOf(e.Name()); ok && e.Type().IsRegular() {
			backups = append(backups, savedBackup{filepath.Join(s.cfg.Dir, e.Name()), at})
		}
	}
	slices.SortFunc(backups, func(a, b savedBackup) int { return a.at.Compare(b.at) })
	return backups, nil
}

// removeUnfinished removes what is left of a backup that this node was writing when it stopped.
func (s *Schedule) removeUnfinished() error {
	entries, err := os.ReadDir(s.cfg.Dir)
	for _, e := range entries {
		name, isPart := strings.CutSuffix(e.Name(), unfinished)
		if _, own := s.timeOf(name); own && isPart {
			err = errors.Join(err, os.Remove(filepath.Join(s.cfg.Dir, e.Name())))
		}
	}
	return err
}

// Run writes backups until ctx ends. It writes the first one when the newest existing backup is old
// enough, so restarts cause no extra backups. joined reports whether the node is in a cluster;
// before that there is nothing to save.
func (s *Schedule) Run(ctx context.Context, joined func() bool) error {
	retry, wait := firstRetry, s.untilNext()
	for loops.Sleep(ctx, wait) {
		if !joined() {
			wait = checkReady
			continue
		}
		if err := s.write(ctx); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			wait = min(retry, s.cfg.Every)
			retry = min(2*retry, s.cfg.Every)
			s.failures.Inc()
			s.log.Error("backup failed, will retry", "in", wait, "err", err)
			continue
		}
		wait, retry = s.cfg.Every, firstRetry
	}
	return nil
}

// untilNext returns how long it takes until the next backup is due.
func (s *Schedule) untilNext() time.Duration {
	backups, err := s.list()
	if err != nil || len(backups) == 0 {
		return 0
	}
	age := s.cfg.Now().Sub(backups[len(backups)-1].at)
	return max(0, s.cfg.Every-max(0, age)) // the clock may have been ahead when it was written
}

// write writes one backup and removes the oldest ones.
func (s *Schedule) write(ctx context.Context) error {
	if err := s.checkSpace(); err != nil {
		return err
	}
	start := s.cfg.Now()
	path := s.path(start)
	part := path + unfinished
	f, err := os.OpenFile(part, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return fmt.Errorf("write into --backup-dir: %w", err)
	}
	head, err := s.source.SaveWhenIdle(ctx, f)
	size, _ := f.Seek(0, io.SeekEnd) // only for the log and a metric
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(part, path)
	}
	if err == nil {
		err = datadir.SyncDir(s.cfg.Dir)
	}
	if err != nil {
		if removeErr := os.Remove(part); !errors.Is(removeErr, fs.ErrNotExist) {
			err = errors.Join(err, removeErr)
		}
		return fmt.Errorf("write %s: %w", path, err)
	}
	took := s.cfg.Now().Sub(start)
	s.lastSuccess.Set(float64(s.cfg.Now().Unix()))
	s.duration.Set(took.Seconds())
	s.size.Set(float64(size))
	s.log.Info("backup written",
		"file", path, "index", head.Index, "bytes", size, "took", took, "missing_blobs", head.MissingBlobs)
	s.removeOld()
	return nil
}

// checkSpace returns an error if the disk has no space for another backup.
func (s *Schedule) checkSpace() error {
	free, err := s.cfg.Free(s.cfg.Dir)
	if err != nil {
		return err
	}
	if need := s.source.SizeEstimate(); free-need < s.cfg.MinFree {
		return fmt.Errorf("not enough disk space in %s: %s are free, a backup may take %s, "+
			"and %s must stay free (--min-free-disk); free some space, keep fewer backups (--backup-keep) "+
			"or choose a directory on another disk (--backup-dir)",
			s.cfg.Dir, config.RoundSize(free), config.RoundSize(need), config.RoundSize(s.cfg.MinFree))
	}
	return nil
}

// removeOld removes all backups of this node except the newest ScheduleConfig.Keep.
func (s *Schedule) removeOld() {
	backups, err := s.list()
	for err == nil && len(backups) > s.cfg.Keep {
		err = os.Remove(backups[0].path)
		backups = backups[1:]
	}
	if err != nil {
		s.log.Warn("old backup not removed", "err", err)
	}
}

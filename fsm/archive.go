package fsm

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"pytasks/fsm/internal/runs"
	"pytasks/fsm/internal/tables"
)

// The tasks of a named run stay as long as the run. When a purge reaches one, it moves the task's entry to the run's
// archive: a range of keys at the end of tables.BucketFinished. No purge reads it again, except to delete it.

const (
	// A key in an archive has archiveMark and a digest of the run in front of the key that it had before.
	archiveMark, archivePrefixLen = 0xff, 17
	// freshMs is how long a purge assumes that a program is about to read a result.
	freshMs = 5 * 60_000
)

func archivePrefix(r *runs.Entry) []byte {
	sum := sha256.Sum256([]byte(r.Owner + "\x00" + r.Name))
	return append([]byte{archiveMark}, sum[:archivePrefixLen-1]...)
}

func isArchiveKey(key []byte) bool { return len(key) > archivePrefixLen && key[0] == archiveMark }

// archive moves a task from a record to the archive of its run, or returns false if no run keeps it. isExcess says
// that its owner has too much.
func (p *taskPurge) archive(t *Task, from finishedKey, isExcess bool) bool {
	run := p.runs.Named(t)
	if run == nil || p.RunsBeforeMs == 0 || from.run != nil || isExcess && run.IsFetched() {
		return false
	}
	r := resultOf(t)
	from.run = run
	p.fileAt(from, &r, Key(t.Key))
	p.runs.CountArchived(run, 1, r.size, t)
	return true
}

// deleteArchived deletes the oldest tasks in the archive of a run, as long as more returns true. keepSince is that of
// delete.
func (p *taskPurge) deleteArchived(run *runs.Entry, keepSince int64, more func() bool) error {
	cur, prefix := p.tx.Bucket(tables.BucketFinished).Cursor(), archivePrefix(run)
	for k, val := cur.Seek(prefix); bytes.HasPrefix(k, prefix) && p.seen < p.Limit && more(); k, val = cur.Next() {
		if p.gone[string(k)] {
			continue
		}
		at, err := parseFinishedKey(k)
		if at.run = run; err != nil || p.isHeld(&at) {
			return err
		}
		if err := p.delete(&at, val, keepSince, p.now); err != nil {
			return err
		}
	}
	return nil
}

// deleteExpiredRuns deletes the named runs that are too old or too many, each after its archive.
func (p *taskPurge) deleteExpiredRuns() error {
	for run := p.runs.Expired(p.RunsBeforeMs); run != nil; run = p.runs.Expired(p.RunsBeforeMs) {
		err := p.deleteArchived(run, p.FinishedBeforeMs, func() bool { return true })
		if err != nil || !p.runs.Delete(run) {
			return err
		}
	}
	return nil
}

// makeRoom deletes tasks of the users who have most, until the rest is within the limits. Results that nobody has
// fetched stay, and fresh results may take half of a user's room beside them, or old runs would stop all new work.
// Below Level6, they take that half from them.
func (p *taskPurge) makeRoom(limits *fairLimits[ownerResults]) error {
	for _, run := range slices.Concat(p.runs.Archives(limits.isOver)...) {
		if err := p.deleteArchived(run, never, func() bool { return run.IsFetched() && takesOver(limits, 0, run) }); err != nil {
			return err
		}
	}
	if err := p.deleteExcess(limits, p.now-freshMs, nil); err != nil {
		return err
	}
	if p.Level() >= Level6 {
		return p.deleteExcess(p.besidePromises(limits), never, nil)
	}
	crowded := map[string]bool{} // the next purge goes on with their archives, which this one has added to
	for _, owned := range p.runs.Archives(limits.isOver) {
		for _, run := range owned {
			helps := func() bool { return takesOver(limits, 0, run) && takesOver(limits, 50, owned...) }
			if err := p.deleteArchived(run, never, helps); err != nil {
				return err
			}
		}
		crowded[owned[0].Owner] = takesOver(limits, 50, owned...)
	}
	return p.deleteExcess(limits, never, crowded)
}

// besidePromises returns limits that a user exceeds only if more than half of their room has no promised results.
func (p *taskPurge) besidePromises(limits *fairLimits[ownerResults]) *fairLimits[ownerResults] {
	promised := map[*ownerResults]ownerResults{}
	for name, o := range p.promises.owners {
		promised[limits.owners[name]] = ownerResults{holdings: holdings{kept: o.holding}}
	}
	beside := &fairLimits[ownerResults]{owners: limits.owners}
	for _, l := range limits.limits {
		all := l.amount
		l.amount = func(o *ownerResults) int64 { return min(all(o), 2*(all(o)-all(new(promised[o])))) }
		beside.limits = append(beside.limits, l)
	}
	return beside
}

// takesOver reports whether the archives of some runs take over a percentage of a limit that their owner exceeds.
func takesOver(limits *fairLimits[ownerResults], percent int64, owned ...*runs.Entry) bool {
	var sum ownerResults
	for _, run := range owned {
		sum.kept.count += run.ArchivedTasks
		sum.kept.bytes += run.ArchivedBytes
		sum.kept.files.bytes += run.ArchivedFileBytes
	}
	o := limits.owners[owned[0].Owner]
	return o != nil && slices.ContainsFunc(limits.limits, func(l fairLimit[ownerResults]) bool {
		return l.isOver(o) && l.amount(&sum) > l.level*percent/100
	})
}

// HasExpiredRun reports whether a Purge with this RunsBeforeMs would delete a named run.
func (s *State) HasExpiredRun(beforeMs int64) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.runs.Expired(beforeMs) != nil
}

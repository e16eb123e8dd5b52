package scheduler

import (
	"cmp"
	"context"
	"time"

	"pytasks/fsm"
)

// This file decides which finished tasks and other records are deleted: by age, by the configured limits, and by
// the space on the voters' disks.

// purgeLimit is how many finished tasks one entry deletes. The same limit applies to
// Idempotency-Keys and to audit records, where all records of one log entry count as one. Other
// entries wait about 6 ms while such an entry is applied. A larger limit does not make purges
// faster, see BenchmarkPurge.
const purgeLimit = 1000

const (
	// Of a disk's budget, the files of finished tasks get a half, uploads that tasks have finished with a quarter,
	// and each kind of record an eighth: the store and two snapshots hold records several times.
	filesPart, uploadsPart, recordsPart = 2, 4, 8
	// minRecordBytes is the lowest limit for each kind of record. Deleting more would not help.
	minRecordBytes = 16 << 20
	// keepFresh is how long a result stays whatever the budget is, so that its caller can fetch it. keepFreshIfTight
	// replaces it if a voter has to make room now.
	keepFresh, keepFreshIfTight = 5 * time.Minute, 10 * time.Second
	// oldFileLimit is the default of Config.MaxFileBytes below level 3, where disks limit nothing.
	oldFileLimit = 16 << 30
	// purgeAgainAfter is the pause between purges while promised results may keep them from deleting anything.
	purgeAgainAfter = 5 * time.Second
)

// keepEnvironments is how long a script that has brought its packages stays after its last task was queued.
const keepEnvironments = 7 * 24 * time.Hour

// diskBudget is what a node has said about its disk; see fsm.Heartbeat.
type diskBudget struct {
	bytes          int64
	isTight, isLow bool
}

// smallestBudget returns the smallest budget of the voters that answer, and the name of its node. It leaves out
// disks that other programs have filled, because deleting results would not help there.
func (w *workers) smallestBudget() (smallest diskBudget, node string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.voters {
		if b := n.budget; b.bytes > 0 && (node == "" || b.bytes < smallest.bytes) && w.isLiveVoter(n) {
			smallest, node = b, n.Name
		}
	}
	return smallest, node
}

// appliedAt is the state's index at some time of this term.
type appliedAt struct {
	time  time.Time
	index uint64
}

// startPurges deletes old records in the background, unless it does so already.
func (t *term) startPurges(ctx context.Context) {
	if t.purging.Load() {
		return
	}
	byLimits, byDisk := t.nextPurge(), t.nextDiskPurge()
	if byLimits == nil && byDisk == nil {
		return
	}
	kept := t.portions.Kept()
	if p, _ := t.state.Promised(""); p.Users > 0 && kept == t.purgedKept && time.Since(t.purgedAt) < purgeAgainAfter {
		return
	}
	t.purgedKept, t.purgedAt = kept, time.Now()
	t.purging.Store(true)
	t.wg.Go(func() {
		defer t.purging.Store(false)
		t.purge(ctx, byDisk, t.nextDiskPurge)
		t.purge(ctx, byLimits, t.nextPurge)
	})
}

// purge deletes old records. If there are too many for one entry, purge sends the next one at once,
// because tasks may finish faster than one entry per upkeepEvery deletes them.
func (t *term) purge(ctx context.Context, p *fsm.Purge, next func() *fsm.Purge) {
	for ; p != nil; p = next() {
		_ = t.cfg.Fault.At("scheduler.purge.before")
		outs, err := t.do(ctx, []*fsm.Command{{Kind: &fsm.Command_Purge{Purge: p}}})
		if err != nil {
			t.log.Debug("purge failed", "err", err)
			return
		}
		if outs[0].Count < purgeLimit {
			return
		}
	}
}

// nextPurge returns the next Purge by age and the configured limits, nil if nothing needs to be deleted.
func (t *term) nextPurge() *fsm.Purge {
	p := t.configuredPurge()
	now := t.clock.now()
	finished, key := t.state.Oldest()
	_, upload := t.state.FileUsage()
	audit, _ := t.state.AuditUsage()
	runs, hasRuns := t.cfg.State.(interface{ HasExpiredRun(beforeMs int64) bool }) // as fsm.State has
	before := func(ms, limit int64) bool { return ms != 0 && ms < limit }
	if before(finished, p.FinishedBeforeMs) || before(key, now+1) || before(upload, now+1) ||
		before(audit, p.AuditBeforeMs) || t.exceeds(p) || hasRuns && runs.HasExpiredRun(p.RunsBeforeMs) {
		return p
	}
	return nil
}

// configuredPurge returns a Purge with the limits of the Config.
func (t *term) configuredPurge() *fsm.Purge {
	now := t.clock.now()
	p := &fsm.Purge{
		Limit: purgeLimit, FinishedBeforeMs: now - t.cfg.KeepFinished.Milliseconds(),
		MaxCount: uint64(t.cfg.MaxFinished), MaxBytes: uint64(t.cfg.MaxFinishedBytes),
		MaxAuditBytes: uint64(t.cfg.MaxAuditBytes), KeepFromIndex: t.portions.UncountedEvents(),
	}
	if t.state.Level() >= fsm.Level2 {
		p.MaxKeys, p.MaxKeyBytes = uint64(t.cfg.MaxKeys), uint64(t.cfg.MaxKeyBytes)
		p.MaxFileBytes, p.MaxEventBytes = uint64(t.cfg.MaxFileBytes), uint64(t.cfg.MaxEventBytes)
	}
	if t.state.Level() == fsm.Level2 {
		p.MaxFileBytes = cmp.Or(p.MaxFileBytes, oldFileLimit)
	}
	if t.state.Level() >= fsm.Level5 {
		p.RunsBeforeMs = now - max(t.cfg.KeepRuns, t.cfg.KeepFinished).Milliseconds()
	}
	if t.cfg.KeepAudit > 0 {
		// Clocks that are ahead for a moment must not delete anything.
		p.AuditBeforeMs = min(now, now-t.state.ClockOffset()) - t.cfg.KeepAudit.Milliseconds()
	}
	return p
}

// exceeds reports whether the state has more of something than a Purge allows.
func (t *term) exceeds(p *fsm.Purge) bool {
	over := func(has int64, limit uint64) bool { return limit > 0 && uint64(has) > limit }
	kept := t.portions.Kept()
	keys, keyBytes := t.state.IdempotencyKeys()
	_, auditBytes := t.state.AuditUsage()
	return over(kept.Count, p.MaxCount) || over(kept.Bytes, p.MaxBytes) || over(kept.FileBytes, p.MaxFileBytes) ||
		over(int64(keys), p.MaxKeys) || over(keyBytes, p.MaxKeyBytes) || over(auditBytes, p.MaxAuditBytes) ||
		over(t.state.EventUsage(), p.MaxEventBytes)
}

// storeUsage is a State that can be fitted to a disk, as fsm.State can.
type storeUsage interface {
	Size() int64
	UsedUploads() int64
}

// nextDiskPurge returns the next Purge that fits the limits to the smallest disk, nil if nothing needs to be
// deleted. Only the holder of term.purging, or run while nobody holds it, may call it.
func (t *term) nextDiskPurge() *fsm.Purge {
	state, ok := t.cfg.State.(storeUsage)
	if !ok || t.state.Level() < fsm.Level3 {
		return nil
	}
	budget, node := t.workers.smallestBudget()
	fresh := t.firstFresh(t.state.Applied(), budget.isTight || t.floodedSince.Load() != nil)
	if node == "" {
		t.floodBytes.Store(0)
		return nil
	}
	p := t.configuredPurge()
	p.KeepFromIndex = min(fresh, cmp.Or(p.KeepFromIndex, fresh))
	files, records := uint64(budget.bytes/filesPart+1), uint64(t.recordLimit(budget))
	p.MaxFileBytes = min(cmp.Or(p.MaxFileBytes, files), files)
	t.floodBytes.Store(int64(records + records/2))
	for _, limit := range []*uint64{&p.MaxBytes, &p.MaxKeyBytes, &p.MaxEventBytes, &p.MaxAuditBytes} {
		*limit = min(cmp.Or(*limit, records), records)
	}
	if uploads := budget.bytes/uploadsPart + 1; state.UsedUploads() > uploads { // there are none below level 4
		p.MaxUsedUploadBytes = uint64(uploads)
	}
	switch {
	case t.exceeds(p) && !t.exceeds(t.configuredPurge()):
		t.warnOfDisk.Do(func() {
			t.log.Warn("deleting the oldest finished tasks early, because they fill the disk",
				"node", node, "to_keep_them", "add disk space, or delete others with: pytasks task rm")
		})
	case p.MaxUsedUploadBytes == 0:
		return nil
	}
	return p
}

// recordLimit returns how many bytes of each kind of record fit a disk.
func (t *term) recordLimit(budget diskBudget) int64 {
	// The store never shrinks, but reuses its pages. So a part of it belongs to the budget for records.
	if state, ok := t.cfg.State.(storeUsage); ok {
		budget.bytes += 2 * state.Size()
	}
	return max(minRecordBytes, budget.bytes/recordsPart)
}

// isFlooded reports whether no task may start, because results come faster than they get old enough to be deleted.
// Unlike files, records cannot wait for space, and the store would keep what they take. Only run may call it.
func (t *term) isFlooded() bool {
	promised, _ := t.state.Promised("") // a pause does not make room for them
	if limit := t.floodBytes.Load(); limit == 0 || t.portions.Kept().Bytes-promised.Total.Bytes <= limit {
		t.floodedSince.Store(nil)
	} else if t.floodedSince.Load() == nil {
		t.floodedSince.Store(new(time.Now()))
	}
	return t.isPaused()
}

// isPaused returns the latest result of isFlooded. If purges do not help, the pause still ends.
func (t *term) isPaused() bool {
	since := t.floodedSince.Load()
	return since != nil && time.Since(*since) < 2*keepFreshIfTight
}

// firstFresh notes the state's index, and returns the first log entry whose results must stay.
func (t *term) firstFresh(applied uint64, isTight bool) uint64 {
	now := time.Now()
	t.applied = append(t.applied, appliedAt{now, applied})
	for len(t.applied) > 1 && now.Sub(t.applied[1].time) >= keepFresh {
		t.applied = t.applied[1:]
	}
	keep, first := keepFresh, uint64(1)
	if isTight {
		keep = keepFreshIfTight
	}
	for _, at := range t.applied {
		if now.Sub(at.time) < keep {
			break
		}
		first = at.index + 1
	}
	return first
}

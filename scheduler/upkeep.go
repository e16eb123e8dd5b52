package scheduler

import (
	"context"
	"maps"
	"time"

	"pytasks/fsm"
)

// purgeLimit is how many finished tasks one entry deletes. The same limit applies to
// Idempotency-Keys and to audit records, where all records of one log entry count as one. Other
// entries wait about 6 ms while such an entry is applied. A larger limit does not make purges
// faster, see BenchmarkPurge.
const purgeLimit = 1000

// upkeep does the periodic work: it moves the tasks of silent nodes, reserves nodes for tasks that have
// waited long, ends deadlocks, and purges old records. It also completes removals of packs whose
// callers have gone, and retries failed updates of schedules.
func (t *term) upkeep(ctx context.Context) {
	if t.packsFailed.Swap(false) {
		t.packsChanged.Store(true)
	}
	if t.ticks.refused.Swap(false) {
		t.ticks.changed.Store(true)
	}
	t.reserveNodes()
	t.breakDeadlock(ctx)
	t.workflows.LookForRoom()
	t.checkLeases(ctx)
	maps.DeleteFunc(t.tooLong, func(_ *fsm.Line, p passedOver) bool { return time.Now().After(p.until) })
	if p := t.nextPurge(); p != nil && t.purging.CompareAndSwap(false, true) {
		t.wg.Go(func() {
			defer t.purging.Store(false)
			t.purge(ctx, p)
		})
	}
	if r := t.unfinishedRemoval(); r != nil && t.removing.CompareAndSwap(false, true) {
		t.wg.Go(func() {
			defer t.removing.Store(false)
			if _, err := t.do(ctx, []*fsm.Command{{Kind: &fsm.Command_PackRemove{PackRemove: r}}}); err != nil {
				t.log.Debug("could not continue the removal of a pack", "pack", r.Name, "err", err)
			}
		})
	}
}

// purge deletes old records. If there are too many for one entry, purge sends the next one at once,
// because tasks may finish faster than one entry per upkeepEvery deletes them.
func (t *term) purge(ctx context.Context, p *fsm.Purge) {
	for p != nil {
		_ = t.cfg.Fault.At("scheduler.purge.before")
		outs, err := t.do(ctx, []*fsm.Command{{Kind: &fsm.Command_Purge{Purge: p}}})
		if err != nil {
			t.log.Debug("purge failed", "err", err)
			return
		}
		if outs[0].Count < purgeLimit {
			return
		}
		p = t.nextPurge()
	}
}

// unfinishedRemoval returns the next command for a pack whose removal is not complete, nil if there
// is none. The caller that began the removal may be gone.
func (t *term) unfinishedRemoval() *fsm.PackRemove {
	for _, p := range t.cfg.State.Packs() {
		for _, r := range p.Releases {
			if r.Removing {
				return &fsm.PackRemove{
					Name: p.Name, Release: r.Release, Force: true, Limit: fsm.RemoveLimit, Resume: true,
				}
			}
		}
	}
	return nil
}

// nextPurge returns the next Purge, nil if nothing needs to be deleted.
func (t *term) nextPurge() *fsm.Purge {
	now := t.clock.now()
	before := now - t.cfg.KeepFinished.Milliseconds()
	kept := t.portions.Kept()
	finished, key := t.cfg.State.Oldest()
	keys, keyBytes := t.cfg.State.IdempotencyKeys()
	_, upload := t.cfg.State.FileUsage()
	maxKeys, maxKeyBytes := t.cfg.MaxKeys, t.cfg.MaxKeyBytes
	maxFileBytes, maxEventBytes := t.cfg.MaxFileBytes, t.cfg.MaxEventBytes
	if t.cfg.State.Level() < fsm.Level2 { // nodes of the previous release do not know these limits
		maxKeys, maxKeyBytes, maxFileBytes, maxEventBytes = 0, 0, 0, 0
	}
	oldestAudit, auditBytes := t.cfg.State.AuditUsage()
	auditBefore := int64(0)
	if t.cfg.KeepAudit > 0 {
		// Clocks that are ahead for a moment must not delete anything.
		auditBefore = min(now, now-t.cfg.State.ClockOffset()) - t.cfg.KeepAudit.Milliseconds()
	}
	if kept.Count <= int64(t.cfg.MaxFinished) && kept.Bytes <= t.cfg.MaxFinishedBytes &&
		(finished == 0 || finished >= before) && (key == 0 || key > now) &&
		(upload == 0 || upload > now) && (maxFileBytes == 0 || kept.FileBytes <= maxFileBytes) &&
		(maxKeys == 0 || keys <= maxKeys) && (maxKeyBytes == 0 || keyBytes <= maxKeyBytes) &&
		(maxEventBytes == 0 || t.cfg.State.EventUsage() <= maxEventBytes) &&
		(oldestAudit == 0 || oldestAudit >= auditBefore) &&
		(t.cfg.MaxAuditBytes == 0 || auditBytes <= t.cfg.MaxAuditBytes) {
		return nil
	}
	return &fsm.Purge{
		Limit:            purgeLimit,
		FinishedBeforeMs: before, MaxCount: uint64(t.cfg.MaxFinished), MaxBytes: uint64(t.cfg.MaxFinishedBytes),
		AuditBeforeMs: auditBefore, MaxAuditBytes: uint64(t.cfg.MaxAuditBytes),
		MaxKeys: uint64(maxKeys), MaxKeyBytes: uint64(maxKeyBytes), MaxFileBytes: uint64(maxFileBytes),
		MaxEventBytes: uint64(maxEventBytes), KeepFromIndex: t.portions.UncountedEvents(),
	}
}

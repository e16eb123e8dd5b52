package scheduler

import (
	"context"
	"maps"
	"time"

	"pytasks/fsm"
)

// upkeep does the periodic work: it moves the tasks of silent nodes, reserves nodes for tasks that have
// waited long, ends deadlocks, and purges old records. It also completes removals of packs whose
// callers have gone, and retries failed updates of schedules.
func (t *term) upkeep(ctx context.Context) {
	if t.packsFailed.Swap(false) {
		t.packsChanged.Store(true)
	}
	t.agenda.Retry()
	t.reserveNodes()
	t.breakDeadlock(ctx)
	t.workflows.LookForRoom()
	t.checkLeases(ctx)
	maps.DeleteFunc(t.tooLong, func(_ *fsm.Line, p passedOver) bool { return time.Now().After(p.until) })
	t.startPurges(ctx)
	if r := t.unfinishedRemoval(); r != nil && t.removing.CompareAndSwap(false, true) {
		t.wg.Go(func() {
			defer t.removing.Store(false)
			if _, err := t.do(ctx, []*fsm.Command{{Kind: &fsm.Command_PackRemove{PackRemove: r}}}); err != nil {
				t.log.Debug("could not continue the removal of a pack", "pack", r.Name, "err", err)
			}
		})
	}
}

// unfinishedRemoval returns the next command for a pack whose removal is not complete, nil if there
// is none. The caller that began the removal may be gone.
func (t *term) unfinishedRemoval() *fsm.PackRemove {
	for _, p := range t.state.Packs() {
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

package executor

import (
	"context"
	"errors"
	"time"

	"pytasks/fsm"
)

// This file sends outcomes to the cluster. Each log entry costs every voter a write to disk, which takes longer
// than a short task. So a node that has more work waiting gathers results, and sends them together.

const (
	// A result waits for others half as long as its attempt has waited on this node, but between minGather and
	// maxGather. So the leader sends new work before the old is done.
	minGather, maxGather = time.Millisecond, 50 * time.Millisecond
	// maxGathered is the number of results that are sent without waiting for more.
	maxGathered = 1024
	// maxGatheredSize is the size in bytes from which a result and its log are sent on their own.
	maxGatheredSize = 4 << 10
)

// gathered has results that are not on their way yet. The executor's mu guards it.
type gathered struct {
	results []*fsm.Finish
	wait    time.Duration // how long the first of them may wait
	timer   *time.Timer   // sends them; nil unless they wait
	leaving bool          // finishGathered is about to take them
}

// wantsOutcome reports whether the outcome of a running attempt must still be reported. mu is held.
func (e *Executor) wantsOutcome(a *attempt) bool {
	return !a.dropped && a.state == attemptRunning && !e.closed
}

// reportOutcome reports how an attempt ended. After a success, call startAttempts. mu is held.
func (e *Executor) reportOutcome(a *attempt, f *fsm.Finish) {
	took := time.Since(a.started)
	f.Key, f.Attempt, f.RunUs = a.task.Key, a.task.Attempt, max(1, took.Microseconds())
	f.Log = a.log.stored()
	if e.cfg.FinishAll == nil || !a.mayGather(f) {
		e.report(a, func(ctx context.Context) error { return e.cfg.Reporter.Finish(ctx, f) })
		return
	}
	g := &e.gathered
	a.state, g.results = attemptReporting, append(g.results, f)
	if len(g.results) == 1 {
		g.wait = min(max(a.started.Sub(a.accepted)/2, minGather), maxGather)
	}
}

// mayGather reports whether an outcome may wait for others. Losing it with this node must cost no more than
// running the task again, and it must not hold up the next step of a workflow or the next task of a limit key.
func (a *attempt) mayGather(f *fsm.Finish) bool {
	isSmall := f.ResultBlob == nil && len(f.Files) == 0 && len(f.Result)+len(f.Log) < maxGatheredSize
	isAwaited := a.task.Limit != nil || a.task.Step != nil && a.task.Step.Part == 0
	return f.Error == nil && isSmall && !isAwaited && a.isRepeatable()
}

// sendGathered sends the gathered results, now or when they have waited long enough. mu is held.
func (e *Executor) sendGathered(now bool) {
	g := &e.gathered
	switch {
	case len(g.results) == 0 || g.leaving || e.closed:
	case now || len(g.results) >= maxGathered:
		if g.timer != nil {
			g.timer.Stop()
		}
		g.leaving = true
		e.wg.Go(e.finishGathered)
	case g.timer == nil:
		g.timer = time.AfterFunc(g.wait, func() {
			e.mu.Lock()
			defer e.mu.Unlock()
			e.sendGathered(true)
		})
	}
}

// finishGathered reports the gathered results, including those that have come since it was started.
func (e *Executor) finishGathered() {
	e.mu.Lock()
	results := e.gathered.results
	e.gathered = gathered{}
	e.mu.Unlock()
	e.reported(e.cfg.FinishAll(e.base, results), results[0].Key, results[0].Attempt)
}

// requeueAttempt returns an attempt to the queue of the cluster. Its code must not be running,
// because another node may start the task at once. mu is held.
func (e *Executor) requeueAttempt(a *attempt, reason string) {
	r := &fsm.Requeue{Key: a.task.Key, Attempt: a.task.Attempt, Reason: reason}
	e.report(a, func(ctx context.Context) error { return e.cfg.Reporter.Requeue(ctx, r) })
}

// report calls send in the background. The attempt stays in e.attempts until the state shows that
// it ended. Otherwise the node could run it twice: if the state of this node is behind, it may show
// the assignment only after the report. mu is held.
func (e *Executor) report(a *attempt, send func(context.Context) error) {
	a.state = attemptReporting
	e.wg.Go(func() { e.reported(send(e.base), a.task.Key, a.task.Attempt) })
}

// reported logs a report that has failed.
func (e *Executor) reported(err error, task []byte, attempt uint32) {
	_ = e.cfg.Fault.At("executor.finish.after")
	if err != nil && !errors.Is(err, fsm.ErrStale) && e.base.Err() == nil {
		e.log.Warn("could not report outcome", "task", fsm.Key(task).String(), "attempt", attempt, "err", err)
	}
}

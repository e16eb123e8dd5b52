package executor

import (
	"time"

	"pytasks/fsm"
)

// preparations is a Funcs that knows how long it took to get the code.
type preparations interface {
	// Prepared returns when this node began to prepare a release, and when the release was ready.
	Prepared(taskType, release string) (began, ready time.Time)
}

// worthMeasuring is the time from which an attempt outside of runs gets a usage although its code has measured
// nothing. Storing it would be a notable part of the cost of a shorter one.
const worthMeasuring = 5 * time.Millisecond

// usageOf returns what an attempt has used, or nil if that is not worth storing. Its code must have returned.
func (e *Executor) usageOf(a *attempt) *fsm.Measured {
	busy, measured := time.Since(a.taken), &a.usage
	compute := measured.Compute
	if a.inbox != nil {
		busy -= a.inbox.idle
	}
	isWanted := a.task.Run != "" || a.isCached || a.task.Open
	if compute == 0 && busy < worthMeasuring && !isWanted || !e.hasLevel(fsm.Level4) {
		return nil
	}
	if compute == 0 {
		compute = busy - a.loading - measured.Import - a.storing
	}
	return e.measureGPUs(a, &fsm.Measured{
		Worker: uint32(a.worker), QueuedUs: a.taken.Sub(a.accepted).Microseconds(),
		EnvironmentUs: e.waitedForCode(a).Microseconds(), ImportUs: measured.Import.Microseconds(),
		TransferUs: max(0, busy-measured.Import-compute).Microseconds(),
		ComputeUs:  max(0, compute).Microseconds(), CpuUs: measured.CPU.Microseconds(), Memory: measured.Memory,
		Succeeded: measured.Succeeded, Failed: measured.Failed, Crowded: measured.Crowded, Reads: measured.Reads,
		Outside: e.outsideOf(a),
	})
}

// waitedForCode returns for how long the task of an attempt has existed while this node prepared its release.
func (e *Executor) waitedForCode(a *attempt) time.Duration {
	t := a.task
	funcs, ok := e.cfg.Funcs.(preparations)
	if !ok || t.Release == "" || t.AssignedMs <= t.CreatedMs {
		return 0
	}
	began, ready := funcs.Prepared(t.Type, t.Release)
	// The record's times are by another clock, so only their difference is of use.
	created := a.accepted.Add(-time.Duration(t.AssignedMs-t.CreatedMs) * time.Millisecond)
	return max(0, min(ready.Sub(began), ready.Sub(created)))
}

package executor

import (
	"context"
	"errors"
	"time"

	"pytasks/fsm"
)

// This file decides when the timeout of an attempt starts and ends.

// beginRunning returns the context for the code of an attempt. It starts the timeout, unless the code says
// itself when it is ready. mu is held.
func (e *Executor) beginRunning(a *attempt) context.Context {
	a.state = attemptRunning
	e.setTimeout(a)
	if !a.callsReady {
		var ctx context.Context
		ctx, a.cancel = context.WithTimeoutCause(e.base, a.timeout, errTimeout)
		return ctx
	}
	ctx, cancel := context.WithCancelCause(e.base)
	timer := time.AfterFunc(e.untilDeadline(a), func() { cancel(errTimeout) })
	a.startTimer, a.toDeadline = timer, a.task.Deadline != nil
	a.cancel = func() {
		timer.Stop()
		cancel(nil)
	}
	return ctx
}

// setTimeout notes that the timeout of an attempt starts now. mu is held.
func (e *Executor) setTimeout(a *attempt) {
	a.started, a.timeout = time.Now(), e.cfg.Timeout
	if a.task.TimeoutMs > 0 {
		a.timeout = time.Duration(a.task.TimeoutMs) * time.Millisecond
	}
	left := e.untilDeadline(a)
	if a.toDeadline = a.task.Deadline != nil && left <= a.timeout; a.toDeadline {
		a.timeout = left
	}
	if end := a.started.Add(a.timeout); end.After(a.held.lastEnd) {
		a.held.lastEnd = end
	}
}

// untilDeadline returns the time until the deadline of a task, which is very long if it has none.
func (e *Executor) untilDeadline(a *attempt) time.Duration {
	const never = time.Duration(1<<63 - 1)
	if d := a.task.Deadline; d != nil {
		// Compare milliseconds, because a Duration overflows after 292 years.
		if left := d.TimerMs - e.cfg.Now(); left < never.Milliseconds() {
			return time.Duration(max(0, left)) * time.Millisecond
		}
	}
	return never
}

var errTimeLimit = errors.New("the node reaches its time limit before the timeout of this task")

// hasTimeFor reports whether the timeout that a task declares would end before the node's time limit.
func (e *Executor) hasTimeFor(a *attempt) bool {
	return a.task.TimeoutMs == 0 || e.cfg.EndsAt.IsZero() || a.task.TimeoutMs <= time.Until(e.cfg.EndsAt).Milliseconds()
}

// TimeLeft returns the time until Config.EndsAt, at least a millisecond. It returns 0 without a time limit.
func (e *Executor) TimeLeft() time.Duration {
	if e.cfg.EndsAt.IsZero() {
		return 0
	}
	return max(time.Millisecond, time.Until(e.cfg.EndsAt))
}

// confirm tells the cluster that the code of an attempt is about to run, if the task needs that. Until then,
// the loss of this node costs the task nothing.
func (e *Executor) confirm(ctx context.Context, a *attempt) error {
	if !a.task.Unconfirmed {
		return nil
	}
	return e.cfg.Begin(ctx, &fsm.Begin{Key: a.task.Key, Attempt: a.task.Attempt})
}

// ready implements taskpacks.Call.Ready.
func (e *Executor) ready(ctx context.Context, a *attempt) error {
	e.mu.Lock()
	timer := a.startTimer
	e.mu.Unlock()
	if timer == nil {
		return nil
	}
	err := errTimeLimit
	if e.hasTimeFor(a) {
		err = e.confirm(ctx, a)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if err == nil {
		err = context.Cause(ctx)
	}
	if a.notBegun = err != nil; a.notBegun {
		return err
	}
	e.setTimeout(a)
	timer.Reset(a.timeout)
	a.startTimer = nil
	e.noteReady(a)
	return nil
}

package executor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

// maxErrorMessage limits the error message that is stored with a task, in bytes.
const maxErrorMessage = 8 << 10

// storeResult stores a result that is too large for the log and returns an outcome that refers to
// it. The attempt keeps its CPUs until the result is stored, which limits how many results are in
// memory. Its timeout no longer applies.
func (e *Executor) storeResult(a *attempt, result []byte) *fsm.Finish {
	e.mu.Lock()
	a.returned = true
	e.mu.Unlock()
	_ = e.cfg.Fault.At("blob.result.before")
	began := time.Now()
	b, err := e.cfg.Blobs.Save(result)
	a.storing = time.Since(began)
	if err != nil {
		e.log.Warn("could not store large result", "task", a.task.ID(), "attempt", a.task.Attempt, "err", err)
		return failure(fmt.Errorf("could not store the result on the disk of node %s: %w", e.cfg.Node, err), nil)
	}
	return &fsm.Finish{ResultBlob: b}
}

// failure returns the outcome of an attempt whose code returned an error. m hides its secrets.
func failure(err error, m mask) *fsm.Finish {
	f := &fsm.Finish{Reason: fsm.ReasonError, Permanent: taskpacks.IsPermanent(err), Error: &fsm.Failure{
		Type: taskpacks.ErrorType(err), Message: m.hide(err.Error()),
	}}
	if retry, ok := errors.AsType[*taskpacks.RetryError](err); ok && !f.Permanent {
		f.WantsRetry, f.RetryAfterMs = true, retry.After.Milliseconds()
	}
	var p *taskpacks.PanicError
	var code *taskpacks.Error
	switch {
	case errors.As(err, &p):
		f.Reason, f.Error.Traceback = fsm.ReasonPanic, m.hide(p.Stack)
	case errors.As(err, &code):
		f.Reason, f.Error.Traceback = code.Reason, m.hide(code.Traceback)
		f.Error.Exception = m.hideInException(code.Exception)
	}
	if len(f.Error.Message) > maxErrorMessage {
		f.Error.Message = f.Error.Message[:maxErrorMessage] + "..."
	}
	return f
}

// withFiles makes a failure keep the files that its exception refers to.
func withFiles(f *fsm.Finish, files *attemptFiles) *fsm.Finish {
	f.Files, _ = files.referredBy("result", []byte(f.Error.Exception)) // without them, the failure is still reported
	return f
}

// timedOut returns the outcome of an attempt that reached its timeout or the deadline of its task.
func (a *attempt) timedOut() *fsm.Finish {
	if a.toDeadline {
		return &fsm.Finish{Reason: fsm.ReasonDeadline, Permanent: true, Error: &fsm.Failure{
			Type: fsm.DeadlineError, Message: fmt.Sprintf("the deadline passed during attempt %d", a.task.Attempts()),
		}}
	}
	return &fsm.Finish{Reason: fsm.ReasonTimeout, Error: &fsm.Failure{
		Type: "Timeout", Message: fmt.Sprintf("the attempt took longer than its timeout of %v", a.timeout),
	}}
}

// The classes of the exceptions for which timeouts and exceeded memory limits count.
var (
	timeoutClasses = []string{"TimeoutError", "OSError", "TaskStopped", "Exception", "BaseException"}
	memoryClasses  = []string{"MemoryError", "Exception", "BaseException"}
)

// decideRetry makes a failure permanent if the retry policy of the task does not allow another attempt after
// it. The code can ask for one in any case. err is what the code returned.
func (a *attempt) decideRetry(f *fsm.Finish, err error) *fsm.Finish {
	names := []string{f.Reason, f.Error.Type}
	var code *taskpacks.Error
	switch {
	case f.Reason == fsm.ReasonTimeout:
		names = append(names, timeoutClasses...)
	case f.Reason == fsm.ReasonMemory:
		names = append(names, memoryClasses...)
	case f.Reason == fsm.ReasonPanic:
		names = append(names, fsm.ReasonError)
	case errors.As(err, &code):
		names = append(names, code.Classes...)
	}
	f.Permanent = f.Permanent || !f.WantsRetry && !a.task.Retry.Allows(names...)
	return f
}

// againOf returns how the code of an attempt has asked to run again, or nil if it has not. After the
// timeout, that counts only if other calls held the attempt up. err is what the code returned.
func (a *attempt) againOf(ctx context.Context, err error) *taskpacks.Again {
	code, ok := errors.AsType[*taskpacks.Error](err)
	if !ok || errors.Is(context.Cause(ctx), errTimeout) && (a.toDeadline || !errors.Is(err, taskpacks.ErrHeldUp)) {
		return nil
	}
	return code.Again
}

// runAgain turns the failure f into a request to run the task again. If that is not possible, it returns
// a permanent failure that says why. Secrets are hidden only in f: the arguments must not change.
func (e *Executor) runAgain(a *attempt, code *taskpacks.Func, again *taskpacks.Again, f *fsm.Finish) *fsm.Finish {
	refuse := func(err error) *fsm.Finish {
		return a.abort(failure(taskpacks.Permanent(fmt.Errorf("the task cannot run again: %w", err)), a.mask))
	}
	if !e.hasLevel(fsm.Level3) {
		return refuse(errors.New("that works only once every node is upgraded"))
	}
	if err := again.Validate(); err != nil {
		return refuse(err)
	}
	args, err := e.nextArgs(a, code, again.Args)
	if err != nil {
		return refuse(err)
	}
	f.Permanent, f.WantsRetry, f.RetryAfterMs = false, false, 0
	f.Again = &fsm.Again{
		DelayMs: ceilMs(again.Delay), TimeoutMs: ceilMs(again.Timeout), Args: args, After: again.After,
		SetWhere: again.Where != nil, Where: fsm.FormatWhere(again.Where),
	}
	if again.Priority != nil {
		f.Again.SetPriority, f.Again.Priority = true, uint32(*again.Priority)
	}
	if len(args) > e.cfg.MaxInline {
		stored := e.storeResult(a, args)
		if stored.Error != nil {
			return stored
		}
		f.Again.Args, f.Again.ArgsBlob = nil, stored.ResultBlob
	}
	return f
}

// nextArgs checks the arguments for the next attempt, and returns them in the form that the task stores.
func (e *Executor) nextArgs(a *attempt, code *taskpacks.Func, args []byte) ([]byte, error) {
	switch {
	case args == nil:
		return nil, nil
	case int64(len(args)) > e.cfg.MaxArgs:
		return nil, fmt.Errorf("the arguments are larger than %d bytes (--max-args)", e.cfg.MaxArgs)
	case !a.task.Tagged:
		return args, code.Check(args)
	case !code.Tags:
		args = rawjson.EscapeMembers(args)
	}
	return args, code.CheckTagged(args, nil)
}

func ceilMs(d time.Duration) int64 { return (d + time.Millisecond - 1).Milliseconds() }

// abort marks a failure that the code of the attempt has not reported, so that the task's handler runs.
func (a *attempt) abort(f *fsm.Finish) *fsm.Finish {
	f.Aborted = f.Error != nil && a.task.OnAbort != nil // older nodes refuse the field, but know no handlers
	return f
}

// This section sends outcomes to the cluster. Each log entry costs every voter a write to disk, which takes longer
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
	isSmall := f.ResultBlob == nil && len(f.Files) == 0 && len(f.Result)+len(f.Log)+len(f.Args) < maxGatheredSize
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
// because another node may start the task at once. lost are inputs to make again. mu is held.
func (e *Executor) requeueAttempt(a *attempt, reason string, lost ...*fsm.LostInput) {
	r := &fsm.Requeue{Key: a.task.Key, Attempt: a.task.Attempt, Reason: reason, Unchanged: a.takesCached, Lost: lost}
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

// A node that has become sick would fail hundreds of waiting tasks before the leader hears of the first. So after
// failuresInARow, it gives back the waiting tasks of that user and type, and also those that arrive during the next
// giveBackFor. Bad arguments look the same from here, so it does that at most once in giveBackEvery.
const (
	failuresInARow             = 3
	giveBackFor, giveBackEvery = 250 * time.Millisecond, 10 * time.Second
	maxFailing                 = 1000 // types
)

type userType struct{ owner, taskType string }

// failing counts the failures in a row.
type failing struct {
	counts   map[userType]int
	gaveBack time.Time // when the last giving back began
}

// noteOutcome gives back the tasks that would probably fail, too. mu is held.
func (e *Executor) noteOutcome(task *fsm.Task, f *fsm.Finish) {
	key, s := userType{task.Owner, task.Type}, &e.failing
	if f.Error == nil {
		delete(s.counts, key)
		return
	}
	if s.counts == nil || len(s.counts) >= maxFailing {
		s.counts = map[userType]int{}
	}
	if s.counts[key]++; s.counts[key] < failuresInARow || len(e.waiting) == 0 {
		return
	}
	if time.Since(s.gaveBack) >= giveBackEvery {
		s.gaveBack = time.Now()
	} else if time.Since(s.gaveBack) >= giveBackFor {
		return
	}
	e.waiting = slices.DeleteFunc(e.waiting, func(a *attempt) bool {
		isAlike := !a.dropped && key == userType{a.task.Owner, a.task.Type}
		if isAlike {
			e.requeueAttempt(a, fsm.ReasonNotStarted)
		}
		return isAlike
	})
}

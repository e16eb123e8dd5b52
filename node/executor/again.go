package executor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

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

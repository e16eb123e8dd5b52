package executor

import (
	"errors"
	"fmt"

	"pytasks/fsm"
	"pytasks/taskpacks"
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
	b, err := e.cfg.Blobs.Save(result)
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
	var retry *taskpacks.RetryError
	if errors.As(err, &retry) && !f.Permanent {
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
	f.Files, _ = files.inResult([]byte(f.Error.Exception)) // without them, the failure is still reported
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

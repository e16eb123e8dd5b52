package executor

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/transcript"
)

// stopTimeout is how long code may take to return after its timeout. Processes are killed after 4 s, so
// only code that cannot be stopped takes longer, such as Go code that ignores its context.
const stopTimeout = 30 * time.Second

// errTimeout is the cause with which the context of an attempt ends after its timeout, or at the deadline of
// its task.
var errTimeout = fmt.Errorf("the attempt took longer than its timeout: %w", context.DeadlineExceeded)

// attempt is one try at running a task on this node.
type attempt struct {
	task        *fsm.Task
	noticeIndex uint64      // log index of the assignment, if it came in a notice from the leader; 0 if the state showed it
	envIndex    uint64      // from the notice: the state has the current variables once it has applied this index
	args        []byte      // of the task; nil until loaded if they are a blob
	files       []*fsm.File // that args refer to
	saved       []byte      // the checkpoint of an earlier attempt; nil until loaded if it is a blob
	inputs      inputs      // empty until loaded
	folder      Folder      // nil until loaded, and if the task has none
	wrongInput  error       // what is wrong with the results or files that args refer to; set before the code starts
	group       groupKey
	callsReady  bool   // see taskpacks.Func.CallsReady
	inWorker    bool   // see taskpacks.Func.InWorker
	inbox       *inbox // nil unless the task is open
	log         TaskLog
	output      *transcript.Transcript // nil unless the task is a program
	items       *taskpacks.Items       // what the code has yielded
	started     time.Time              // set before the code starts
	timeout     time.Duration          // set before the code starts
	toDeadline  bool                   // timeout ends at the deadline of the task; set before the code starts
	heldUp      bool                   // the code returned taskpacks.ErrHeldUp
	takesCached bool                   // see fsm.Requeue.Unchanged
	isCached    bool                   // the cache compares the files that it reads; set before the code starts
	hasCalled   atomic.Bool            // the code has used its token, for example for subtasks

	accepted time.Time       // when it came to this node
	gpus     gpuSamples      // of its cards while it runs
	taken    time.Time       // when it got its resources
	worker   int             // the lowest number that no other running attempt had; timelines have a row for each
	usage    taskpacks.Usage // what its func has measured
	loading  time.Duration   // how long it took to fetch its arguments
	storing  time.Duration   // how long it took to store a large result

	// The other fields are guarded by the executor's mu.

	state      attemptState
	lease      lease
	prefetched bool               // prefetchInputs has dealt with it
	held       *reservation       // the resources that it holds; nil before it starts and after its code has returned
	waits      int                // how many threads of its code wait for other tasks
	token      string             // with which the code calls the cluster; "" if it has none
	cancel     context.CancelFunc // stops the code, or the loading of its arguments; nil while waiting
	stack      *taskpacks.Stack   // reads the stack trace of the code; nil until it starts
	mask       mask               // hides its secrets; set together with stack
	returned   bool               // the code has returned, and the executor is storing its large result
	dropped    bool               // the cluster has taken the task away: report nothing
	requeue    string             // if set, the code was told to stop: requeue the attempt for this reason
	progress   *fsm.TaskProgress  // the latest, never changed; nil if there is none

	startTimer   *time.Timer     // ends the code's context; nil unless the code has yet to call Call.Ready
	notBegun     bool            // Call.Ready has failed
	progressData json.RawMessage // belongs to progress; programs read it, so it is not masked
}

type attemptState int

const (
	attemptWaiting attemptState = iota
	attemptLoading              // fetching large arguments, or waiting for Config.Begin; the timeout does not run yet
	attemptRunning
	attemptReporting
)

// run runs the code of an attempt and reports the outcome. It may go on with the attempts that waited for it.
func (e *Executor) run(ctx context.Context, a *attempt) {
	for a != nil {
		ctx, a = e.runOne(ctx, a)
	}
}

// runOne runs one attempt, and returns the next one for this goroutine, or nil. A new goroutine would wake another
// thread. But Go code gets no successor, because it may have locked and changed its thread.
func (e *Executor) runOne(ctx context.Context, a *attempt) (context.Context, *attempt) {
	_ = e.cfg.Fault.At("executor.start.before")
	outcome := e.call(ctx, a)
	if outcome != nil {
		if outcome.Usage = e.usageOf(a); a.inbox != nil {
			outcome.Args = a.inbox.args
		}
		_ = e.cfg.Fault.At("executor.finish.before")
		a.log.end()
		keep := 0
		if outcome.Error != nil { // no result will contain the items
			keep = keepItems
		}
		a.items.End(keep)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.room.giveBack(a)
	a.cancel()
	e.keepLog(a)
	switch {
	case !e.wantsOutcome(a):
	case outcome == nil || a.notBegun && outcome.Reason != fsm.ReasonDeadline:
		e.requeueAttempt(a, fsm.ReasonNotStarted)
	case a.requeue != "" && a.wasInterrupted(outcome):
		e.requeueAttempt(a, a.requeue)
	default:
		e.reportOutcome(a, outcome)
		e.noteOutcome(a.task, outcome)
	}
	return e.startOrKeep(a.inWorker)
}

// wasInterrupted reports whether the outcome of an attempt that was told to stop may be due to that.
func (a *attempt) wasInterrupted(f *fsm.Finish) bool {
	return f.Error != nil && f.Reason != fsm.ReasonTimeout && f.Reason != fsm.ReasonDeadline &&
		(f.Again == nil || a.heldUp)
}

// isRepeatable reports whether the task may run again if this attempt is interrupted.
func (a *attempt) isRepeatable() bool { return a.task.Retry.Allows(fsm.ReasonWorkerLost, "WorkerLost") }

// prepare returns the code of an attempt, and its secrets as "KEY=value". One of them is the token
// with which it can call the cluster.
func (e *Executor) prepare(ctx context.Context, a *attempt) (code *taskpacks.Func, secrets []string, err error) {
	if code, err = e.cfg.Funcs.Func(a.task.Type, a.task.Release); err != nil {
		return nil, nil, err
	}
	if t := a.task; t.Latest && (code.RunsCode && !t.RunsCode || code.Protected && !t.Protected) {
		return nil, nil, taskpacks.Permanent(fmt.Errorf("in release %s, the callers of %s need a permission that "+
			"was not checked when this task was queued: submit it again", t.Release, t.Type))
	}
	if len(code.Secrets) > 0 {
		secrets, err = e.cfg.Secrets.Secrets(ctx, a.noticeIndex, a.task.Type, code.Secrets)
	}
	if token := e.newToken(a, code); token != "" {
		secrets = append(secrets, "PYTASKS_TOKEN="+token)
	}
	return code, secrets, err
}

// call runs the code of an attempt and returns the outcome, or nil if this node does not have the
// code or its secrets yet, has too little time left, or need not run it.
func (e *Executor) call(ctx context.Context, a *attempt) *fsm.Finish {
	if a.timeout <= 0 {
		return a.timedOut()
	}
	if !e.hasTimeFor(a) {
		return nil
	}
	code, secrets, err := e.prepare(ctx, a)
	if err != nil && !taskpacks.IsPermanent(err) {
		return nil
	}
	if err != nil {
		return a.abort(failure(err, nil))
	}
	if a.takesCached = e.mayTakeCached(ctx, a, code); a.takesCached {
		return nil
	}
	args, err := a.argsFor(code)
	if err != nil {
		why := &fsm.Failure{Type: "InputError", Message: err.Error()}
		if errors.Is(err, fsm.ErrValueLost) {
			why.Type = "ValueLost"
		}
		return a.abort(&fsm.Finish{Reason: fsm.ReasonInput, Permanent: true, Error: why})
	}
	env := secrets
	if !code.Offline {
		env = append(env, "PYTASKS_ADDR="+e.cfg.URL)
	}
	mask := newMask(secrets, e.cfg.Secrets.Known(a.task.Type))
	stack := new(taskpacks.Stack)
	e.mu.Lock()
	a.stack, a.mask = stack, mask
	held, stopping, othersWait := a.held, e.stopping, len(e.waiting) > 0
	e.mu.Unlock()
	log := &maskedLog{mask: mask, log: &a.log}
	files := &attemptFiles{ctx: ctx, files: e.cfg.Files, args: a.files, owner: a.task.Owner, valueKey: a.task.ValueKey()}
	files.values, files.held, files.holds = e.cfg.Values, &a.inputs, e.holdsResult(a)
	files.stopping, files.hasEphemeral = stopping, e.hasLevel(fsm.Level5)
	files.isIntermediate = a.task.Graph.GetReaders() > 0 || a.task.Graph.GetRemakes() != nil
	defer files.release()
	files.inherit(a.task.Saved.GetFiles())
	saver := &saver{e: e, a: a, files: files}
	if a.task.Tagged && !code.Tags {
		a.items.Escape()
	}
	if !code.InWorker {
		e.monitor.BeforeLongWork(othersWait)
	}
	result, err := a.callCode(ctx, code, args, taskpacks.Call{
		ID: a.task.ID(), Type: a.task.Type, Attempt: int(a.task.Attempts()), Node: e.cfg.Node, Env: env, Log: log,
		Account: e.accountOf(a.task),
		Owner:   a.task.Owner, Tagged: a.task.Tagged && code.Tags, MaxResult: e.cfg.MaxResult,
		PassedOn: a.task.Step != nil || a.task.Cache != nil,
		Parent:   a.task.Parent, Traceparent: a.task.Trace.GetTraceparent(), ProgramStart: a.task.ProgramStart,
		Repeatable: a.isRepeatable(), Concurrency: held.group.Size, Reservation: held.number,
		CPU: float64(held.group.needs.CPU) / 1000, Memory: held.group.needs.Memory, GPUs: held.gpus,
		GPUShare: float64(held.share) / wholeCard,
		Progress: func(fraction float64, text string) { e.setProgress(a, fraction, mask.hide(text), nil) },
		ProgressData: func(fraction float64, text string, data json.RawMessage) {
			e.setProgress(a, fraction, mask.hide(text), bytes.Clone(data))
		},
		Items: a.items, Stack: stack, Files: files, Folder: a.folder, Usage: &a.usage, Outside: e.watchFor(a, code),
		Waiting: func() (func(), error) { return e.wait(ctx, a) },
		Ready:   func() error { return e.ready(ctx, a) },
		Save:    func(state []byte) error { return saver.save(ctx, state) },
		Saved:   a.saved, Stopping: stopping, Run: a.task.Run, Output: a.output, Earlier: a.inputs.saves,
	})
	if log.end(); a.output != nil {
		a.output.End()
	}
	if errors.Is(err, taskpacks.ErrMove) && loops.IsClosed(stopping) && !errors.Is(context.Cause(ctx), errTimeout) {
		return e.handBack(a, code)
	}
	if again := a.againOf(ctx, err); again != nil {
		a.heldUp = errors.Is(err, taskpacks.ErrHeldUp)
		return e.runAgain(a, code, again, failure(err, mask))
	}
	if err != nil {
		f := a.withChanges(a.failed(ctx, err, files), files)
		if f.Reason == fsm.ReasonTimeout && e.Taken().CPU > 0 {
			f.Error.Message += "; other people use this machine, and tasks give way to them"
		}
		if code, ok := errors.AsType[*taskpacks.Error](err); ok && code.Aborted {
			return a.abort(f)
		}
		return f
	}
	return a.abort(a.withChanges(e.succeeded(ctx, a, code, result, files), files))
}

func (a *attempt) callCode(ctx context.Context, code *taskpacks.Func, args []byte, call taskpacks.Call) ([]byte, error) {
	if a.inbox != nil {
		return a.serve(ctx, code, call)
	}
	return code.Call(taskpacks.WithCall(ctx, call), args)
}

// failed returns the outcome of an attempt that ended with an error.
func (a *attempt) failed(ctx context.Context, err error, files *attemptFiles) *fsm.Finish {
	if !errors.Is(context.Cause(ctx), errTimeout) {
		return a.decideRetry(withFiles(failure(err, a.mask), files), err)
	}
	f := a.timedOut()
	if code, ok := errors.AsType[*taskpacks.Error](err); ok && code.Type == "ExitStatus" {
		f.Error.Exception = a.mask.hideInJSON(code.Exception) // what a command wrote until then
	}
	return a.decideRetry(withFiles(f, files), err)
}

// succeeded returns the outcome of an attempt whose code returned a result. It is a failure if the node
// cannot keep the result.
func (e *Executor) succeeded(
	ctx context.Context, a *attempt, code *taskpacks.Func, result []byte, files *attemptFiles,
) *fsm.Finish {
	returned, err := files.find("result", result)
	if err == nil && !files.holds {
		err = files.makeDurable(returned)
	}
	if err != nil {
		return a.failed(ctx, err, files)
	}
	if int64(len(result)) > e.cfg.MaxResult {
		return failure(taskpacks.Permanent(fmt.Errorf("the result is larger than %d bytes (--max-result); "+
			"return less, or store the data elsewhere and return its location", e.cfg.MaxResult)), nil)
	}
	if a.task.Tagged && !code.Tags {
		result = rawjson.Escape(result)
	}
	if files.holds {
		return e.holdResult(a, result, returned, files)
	}
	if len(result) > e.cfg.MaxInline {
		f := e.storeResult(a, result)
		if f.Error == nil {
			f.Files = returned
		}
		return f
	}
	return &fsm.Finish{Result: result, Files: returned}
}

// argsFor returns the arguments of an attempt in the form that its code reads, or what is wrong with them.
func (a *attempt) argsFor(code *taskpacks.Func) ([]byte, error) {
	if a.wrongInput != nil {
		return nil, a.wrongInput
	}
	if a.task.Step != nil || a.hasInputs() { // the API could check them only without the results and items in them
		if !a.task.Tagged {
			return a.args, code.Check(a.args)
		}
		if err := code.CheckTagged(a.args, nil); err != nil {
			return nil, err
		}
	}
	if !a.task.Tagged || code.Tags {
		return a.args, nil
	}
	return rawjson.Plain(a.args), taskpacks.CheckPlain(a.task.Type, a.args)
}

// Stack returns the current stack trace of an attempt as text. The error is fsm.ErrStale if the
// attempt is not on this node, and fsm.ErrNoStack if this kind of task has no stack traces.
func (e *Executor) Stack(ctx context.Context, key fsm.Key, number uint32) (string, error) {
	e.mu.Lock()
	a := e.attempts[key]
	if a == nil || a.task.Attempt != number || a.state == attemptReporting {
		e.mu.Unlock()
		return "", fsm.ErrStale
	}
	state, returned, started, stack, mask := a.state, a.returned, a.started, a.stack, a.mask
	e.mu.Unlock()

	title := fmt.Sprintf("Attempt %d on node %s", number, e.cfg.Node)
	switch {
	case state == attemptWaiting:
		return title + " has not started yet.\n", nil
	case state == attemptLoading && a.task.Unconfirmed:
		return title + " is about to start.\n", nil
	case state == attemptLoading:
		return title + " waits for its arguments from other nodes.\n", nil
	case returned:
		return title + " has ended. The node is storing its result.\n", nil
	}
	if code, err := e.cfg.Funcs.Func(a.task.Type, a.task.Release); err == nil && !code.Stacks {
		return "", fsm.ErrNoStack
	}
	text := ""
	if stack != nil {
		var err error
		if text, err = stack.Read(ctx); err != nil {
			return "", err
		}
	}
	text = cmp.Or(text, "Its code is just starting or ending.\n")
	return fmt.Sprintf("%s has been running for %v.\n\n%s", title, time.Since(started).Round(time.Second), mask.hide(text)), nil
}

// This section decides when the timeout of an attempt starts and ends.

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

const (
	// maxProgressText limits the text of a progress report, in bytes.
	maxProgressText = 256
	// maxReports limits the progress reports in a heartbeat, which must stay small.
	maxReports = 1000
)

// setProgress stores the progress that the code of an attempt has reported. data may be nil.
func (e *Executor) setProgress(a *attempt, fraction float64, text string, data json.RawMessage) {
	if len(text) > maxProgressText {
		text = strings.ToValidUTF8(text[:maxProgressText], "") // without half a character at the end
	}
	p := &fsm.TaskProgress{Key: a.task.Key, Attempt: a.task.Attempt, Fraction: fraction, Text: text}
	e.mu.Lock()
	a.progress, a.progressData = p, data
	e.mu.Unlock()
	loops.Notify(e.progressChanged)
}

// ProgressChanged returns a channel that receives a value after a task has reported progress.
func (e *Executor) ProgressChanged() <-chan struct{} { return e.progressChanged }

// Progress returns the latest progress of up to 1,000 running tasks that have reported any, without its
// data. The leader receives it with heartbeats; it is never written to the log.
func (e *Executor) Progress() []*fsm.TaskProgress {
	e.mu.Lock()
	defer e.mu.Unlock()
	var out []*fsm.TaskProgress
	for _, a := range e.attempts {
		if a.progress != nil && a.state == attemptRunning && len(out) < maxReports {
			out = append(out, a.progress)
		}
	}
	return out
}

// ProgressOf returns the latest progress of an attempt on this node, with its data. It returns nil if
// there is no such attempt, or if it has reported none.
func (e *Executor) ProgressOf(key fsm.Key, number uint32) *fsm.Progress {
	e.mu.Lock()
	defer e.mu.Unlock()
	a := e.attempts[key]
	if a == nil || a.task.Attempt != number || a.progress == nil {
		return nil
	}
	return &fsm.Progress{Fraction: a.progress.Fraction, Text: a.progress.Text, Data: a.progressData}
}

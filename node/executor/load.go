package executor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/node/internal/loops"
)

const (
	// maxArgsMemory limits how much memory the large arguments of running tasks use, in bytes. The
	// code needs the same amount again for its own copy, and more for the objects it creates.
	maxArgsMemory = 128 << 20
	// smallArgs is how many bytes the arguments of a step may have without counting as large.
	smallArgs = 1 << 20
	// loadTimeout is how long an attempt tries to get its large arguments, not counting a transfer that is
	// under way. After that it goes back to the queue, because another node may have them.
	loadTimeout = 30 * time.Second
	// loadRetry is the pause after a failed attempt to load arguments.
	loadRetry = time.Second
)

// Results has the results of the steps of workflows.
type Results interface {
	// Args returns the arguments of a task with results in place of the references to them. It sees the log up to
	// index. The error is results.ErrTooLarge if they would have more than limit bytes, and a *results.InputError
	// if a reference leads nowhere.
	Args(ctx context.Context, index uint64, t *fsm.Task, args []byte, limit int) (*results.Filled, error)
}

// mustLoad reports whether this node may have to fetch parts of the arguments or the checkpoint, or must
// confirm the attempt.
func (a *attempt) mustLoad() bool {
	return a.task.ArgsBlob != nil || len(a.task.Files) > 0 || a.refersToResults() || a.task.Unconfirmed && !a.callsReady ||
		a.task.Saved.GetValueBlob() != nil || len(a.task.Saved.GetFiles()) > 0 || a.task.Folder != nil
}

// refersToResults reports whether the arguments may refer to the results of other tasks.
func (a *attempt) refersToResults() bool {
	return a.hasInputs() || a.task.Step != nil && bytes.Contains(a.args, []byte(`"$from"`))
}

// beginLoading returns the context for loading the arguments of an attempt. mu is held.
func (e *Executor) beginLoading(a *attempt) context.Context {
	a.state = attemptLoading
	size := a.task.ArgsBlob.GetSize() + a.task.Saved.GetValueBlob().GetSize()
	for _, f := range slices.Concat(a.task.Files, a.task.Saved.GetFiles()) {
		size += f.Blob.Size
	}
	if a.task.Step != nil {
		size += e.cfg.MaxArgs
	}
	var ctx context.Context
	if a.hasInputs() || a.task.Folder != nil { // their size is not known yet, and each transfer has a time limit of its own
		ctx, a.cancel = context.WithCancel(e.base)
		return ctx
	}
	ctx, a.cancel = context.WithTimeout(e.base, loadTimeout+blob.TransferTime(size))
	return ctx
}

// loadAndRun loads the arguments and the checkpoint of an attempt, with their files. Then it runs the attempt.
func (e *Executor) loadAndRun(ctx context.Context, a *attempt) {
	memory := &memory{e: e}
	defer memory.release()
	err := e.loadInputs(ctx, a)
	if err == nil {
		err = e.loadArgs(ctx, a, memory)
	}
	if err == nil {
		err = e.loadSaved(ctx, a)
	}
	if err == nil {
		a.addEarlierSaves()
		err = e.loadFiles(ctx, a)
	}
	if err == nil && a.task.Folder != nil {
		err = e.loadFolder(ctx, a)
	}
	if err == nil && !a.callsReady {
		err = e.confirm(ctx, a)
	}
	if ctx = e.endLoading(a, err); ctx != nil {
		a.loading = time.Since(a.taken)
		e.run(ctx, a)
	}
	a.inputs.release()
	if a.folder != nil {
		a.folder.Close()
	}
	a.args, a.saved, a.folder = nil, nil, nil // the executor may keep the attempt for a long time
}

// loadFiles fetches the files in the arguments, except those that loadInputs has, and all in the checkpoint: the result
// may refer to those, and this node then copies them to a majority.
func (e *Executor) loadFiles(ctx context.Context, a *attempt) error {
	var transfers []transfer
	for i, f := range slices.Concat(a.files, a.task.Saved.GetFiles()) {
		if i >= len(a.files) || !a.inputs.isHeld(f.Blob) {
			transfers = append(transfers, func(ctx context.Context) error {
				return retryLoading(ctx, func() error { return e.cfg.Files.Fetch(ctx, f.Blob) })
			})
		}
	}
	err := runTransfers(ctx, transfers)
	// No other node would find a lost value. And a program waits for an ephemeral one, so it must learn of a full disk
	// when the task has found no other node.
	isStuck := errors.Is(err, fsm.ErrDiskFull) && a.task.GivenBack > 0 &&
		slices.ContainsFunc(a.files, func(f *fsm.File) bool { return f.Blob.IsEphemeral() })
	if errors.Is(err, fsm.ErrValueLost) || isStuck {
		a.wrongInput, err = fmt.Errorf("an argument did not arrive on node %s: %w", e.cfg.Node, err), nil
	}
	return err
}

// memory is what the large arguments of one attempt use.
type memory struct {
	e     *Executor
	bytes int64
}

// use waits until the attempt may use some memory in total.
func (m *memory) use(ctx context.Context, bytes int64) error {
	m.release() // who waits for memory must not have any: others may do the same
	bytes = min(bytes, maxArgsMemory)
	if err := m.e.argsMemory.Acquire(ctx, bytes); err != nil {
		return err
	}
	m.bytes = bytes
	return nil
}

func (m *memory) release() {
	m.e.argsMemory.Release(m.bytes)
	m.bytes = 0
}

// loadArgs loads arguments that are a blob, and puts results in place of the references to them.
func (e *Executor) loadArgs(ctx context.Context, a *attempt, m *memory) error {
	if b := a.task.ArgsBlob; b != nil {
		if err := m.use(ctx, b.Size); err != nil {
			return err
		}
		err := retryLoading(ctx, func() (err error) {
			a.args, err = e.cfg.Blobs.Load(ctx, b)
			return err
		})
		if err != nil {
			return err
		}
	}
	if !a.refersToResults() || a.wrongInput != nil {
		return nil
	}
	err := e.fillArgs(ctx, a, smallArgs)
	if errors.Is(err, results.ErrTooLarge) {
		if err := m.use(ctx, a.task.ArgsBlob.GetSize()+e.cfg.MaxArgs); err != nil {
			return err
		}
		err = e.fillArgs(ctx, a, int(e.cfg.MaxArgs))
	}
	if errors.Is(err, results.ErrTooLarge) {
		a.wrongInput = fmt.Errorf("with the results of other tasks, the arguments have more than %d bytes (--max-args); "+
			`use "path" to take only a part of a result, or return the data as a file`, e.cfg.MaxArgs)
		return nil
	}
	return err
}

// fillArgs puts results in place of the references to them. If that can never work, it sets a.wrongInput.
func (e *Executor) fillArgs(ctx context.Context, a *attempt, limit int) error {
	return retryLoading(ctx, func() error {
		filled, err := e.filledArgs(ctx, a, limit)
		if wrong, ok := errors.AsType[*results.InputError](err); ok {
			a.wrongInput = wrong
			return nil
		}
		if err == nil {
			a.args, a.files = filled.JSON, append(slices.Clip(a.files), filled.Files...)
		}
		return err
	}, results.ErrTooLarge)
}

// retryLoading calls load until it succeeds, a value is lost, ctx ends, or it has been failing for loadTimeout. It also
// stops at any of the final errors.
func retryLoading(ctx context.Context, load func() error, final ...error) error {
	var failingSince time.Time
	for {
		err := load()
		if failingSince.IsZero() {
			failingSince = time.Now()
		}
		isFinal := err == nil || errors.Is(err, fsm.ErrValueLost) ||
			slices.ContainsFunc(final, func(target error) bool { return errors.Is(err, target) })
		if isFinal || time.Since(failingSince) >= loadTimeout || !loops.Sleep(ctx, loadRetry) {
			return err
		}
	}
}

// endLoading returns the context for the code of an attempt, or nil if it must not run here.
func (e *Executor) endLoading(a *attempt, err error) context.Context {
	e.mu.Lock()
	defer e.mu.Unlock()
	a.cancel()
	wanted := !a.dropped && a.state == attemptLoading && !e.closed
	if wanted && err == nil {
		return e.beginRunning(a)
	}
	e.room.giveBack(a)
	defer e.startAttempts()
	if wanted {
		if a.inputs.lost == nil && !errors.Is(err, fsm.ErrStale) {
			e.log.Warn("could not prepare an attempt", "task", a.task.ID(), "attempt", a.task.Attempts(), "err", err)
		}
		e.requeueAttempt(a, fsm.ReasonNotStarted, a.inputs.lost...)
	}
	return nil
}

package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	"pytasks/taskpacks"
)

// The task types of the pack.
const (
	workFunc          = "chaos.main.work"
	ignoreCancelFunc  = "chaos.main.ignoreCancel"
	ignoreSignalsFunc = "chaos.main.ignoreSignals"
)

// Process runs a process for the given time. The process ignores all signals that can be ignored.
// Process returns only when the process is gone, even if ctx has ended.
type Process func(ctx context.Context, lasting time.Duration) error

// Pack returns the pack "chaos", whose tasks write to the journal when an attempt starts and when
// it ends. If process is nil, the pack lacks the task type that needs it.
func Pack(j Journal, process Process) taskpacks.Pack {
	c := chaos{j, process}
	funcs := []taskpacks.Func{
		taskpacks.Define(workFunc, c.work, taskpacks.Doc("Takes ms milliseconds. The first attempts fail, as many as given in fail; -1 means all.")),
		taskpacks.Define(ignoreCancelFunc, c.ignoreCancel,
			taskpacks.Doc("Takes ms milliseconds and ignores cancellation.")),
		taskpacks.Define(stepsFunc, c.steps, taskpacks.Doc("Takes ms milliseconds, and saves a checkpoint after each step.")),
		taskpacks.Define(mixFunc, mix, taskpacks.Doc("Takes ms milliseconds, and returns a hash of its inputs.")),
	}
	if process != nil {
		funcs = append(funcs, taskpacks.Define(ignoreSignalsFunc, c.ignoreSignals,
			taskpacks.Doc("Runs a process for ms milliseconds that ignores signals and has to be killed.")))
	}
	return taskpacks.Pack{Name: "chaos", Version: "1.0", Funcs: funcs}
}

// ResultOf returns the result of task n, as its record shows it.
func ResultOf(n int) string { return fmt.Sprint(resultOf(n)) }

// resultOf returns a different result for each task, none of which is the number of a task.
func resultOf(n int) int { return 1_000_000_007 + 3*n }

type chaos struct {
	journal Journal
	process Process
}

type workArgs struct {
	N    int `json:"n"`
	Ms   int `json:"ms" default:"0"`
	Fail int `json:"fail" default:"0"`
}

var errRequested = errors.New("failed as requested")

func (c chaos) work(ctx context.Context, in workArgs) (int, error) {
	return c.run(ctx, in.N, func(attempt int) error {
		timer := time.NewTimer(time.Duration(in.Ms) * time.Millisecond)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if in.Fail < 0 || attempt <= in.Fail {
			return errRequested
		}
		return nil
	})
}

type ignoreArgs struct {
	N  int `json:"n"`
	Ms int `json:"ms" default:"0"`
}

func (c chaos) ignoreCancel(ctx context.Context, in ignoreArgs) (int, error) {
	return c.run(ctx, in.N, func(int) error {
		time.Sleep(time.Duration(in.Ms) * time.Millisecond)
		return nil
	})
}

func (c chaos) ignoreSignals(ctx context.Context, in ignoreArgs) (int, error) {
	return c.run(ctx, in.N, func(int) error { return c.process(ctx, time.Duration(in.Ms)*time.Millisecond) })
}

// run runs the code of an attempt, and records its start and end.
func (c chaos) run(ctx context.Context, n int, code func(attempt int) error) (int, error) {
	call, ok := taskpacks.CallFrom(ctx)
	if !ok {
		return 0, errors.New("only a node can run this task")
	}
	e := Entry{At: time.Now().UnixNano(), Task: call.ID, Attempt: call.Attempt, Node: call.Node, N: n, Step: savedStep(call)}
	if err := c.journal.Write(e); err != nil {
		return 0, taskpacks.Permanent(err)
	}
	err := code(call.Attempt)
	switch {
	case err == nil:
		e.End = EndOK
	case errors.Is(err, errRequested):
		e.End = EndFailed
	default:
		e.End = EndStopped
	}
	e.At = time.Now().UnixNano()
	if err := c.journal.Write(e); err != nil {
		return 0, taskpacks.Permanent(err)
	}
	return resultOf(n), err
}

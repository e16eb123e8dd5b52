package stories

import (
	"context"
	"errors"
	"time"

	"pytasks/node/test/history"
	"pytasks/taskpacks"
)

// The task types of the pack.
const (
	workFunc = "stories.main.work"
	sumFunc  = "stories.main.sum"
)

// Result is what the tasks of the pack return. It names the attempt that computed it, so a checker can
// tell where a cached result comes from without believing the cluster.
type Result struct {
	Value   int    `json:"value"`
	Task    string `json:"task"`
	Attempt int    `json:"attempt"`
}

// workArgs are the arguments of workFunc.
type workArgs struct {
	N  int `json:"n"`
	Ms int `json:"ms" default:"0"`
	// FailUntil makes attempts fail that start before this time, in ms since 1970. It stands for a cause
	// that somebody fixes before a rerun.
	FailUntil int64 `json:"fail_until" default:"0"`
}

type sumArgs struct {
	Parts []Result `json:"parts"`
}

// valueOf returns what workFunc computes. Inputs are below 10^12, so no value is also an input.
func valueOf(n int) int { return 1_000_000_000_000 + 3*n }

var errNoCall = errors.New("only a node can run this task")

// Pack returns the pack "stories". Its task work writes the start and the end of each attempt to the
// journal.
func Pack(journal history.Journal) taskpacks.Pack {
	return taskpacks.Pack{Name: "stories", Version: "1.0", Funcs: []taskpacks.Func{
		taskpacks.Define(workFunc, func(ctx context.Context, in workArgs) (Result, error) {
			return work(ctx, journal, in)
		}, taskpacks.ReadsNoFiles()),
		taskpacks.Define(sumFunc, sum, taskpacks.ReadsNoFiles()),
	}}
}

func work(ctx context.Context, journal history.Journal, in workArgs) (Result, error) {
	call, ok := taskpacks.CallFrom(ctx)
	if !ok {
		return Result{}, errNoCall
	}
	start := time.Now()
	e := history.Entry{At: start.UnixNano(), Task: call.ID, Attempt: call.Attempt, Node: call.Node, N: in.N}
	if err := journal.Write(e); err != nil {
		return Result{}, err
	}
	var failure error
	switch {
	case !pause(ctx, time.Duration(in.Ms)*time.Millisecond):
		e.End, failure = history.EndStopped, context.Cause(ctx)
	case start.UnixMilli() < in.FailUntil:
		e.End, failure = history.EndFailed, errors.New("failed as requested")
	default:
		e.End = history.EndOK
	}
	e.At = time.Now().UnixNano()
	if err := journal.Write(e); err != nil {
		return Result{}, err
	}
	return Result{Value: valueOf(in.N), Task: call.ID, Attempt: call.Attempt}, failure
}

func sum(ctx context.Context, in sumArgs) (Result, error) {
	call, ok := taskpacks.CallFrom(ctx)
	if !ok {
		return Result{}, errNoCall
	}
	r := Result{Task: call.ID, Attempt: call.Attempt}
	for _, part := range in.Parts {
		r.Value += part.Value
	}
	return r, nil
}

// pause waits for d. It returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

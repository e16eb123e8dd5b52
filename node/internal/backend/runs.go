package backend

import (
	"context"
	"errors"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/taskpacks/transcript"
)

// Run returns a run. It is as fresh as the first page of List.
func (t *Tasks) Run(ctx context.Context, owner, name string, c httpapi.Consistency) (*fsm.RunState, error) {
	if err := t.refresh(ctx, c); err != nil {
		return nil, err
	}
	r, err := t.State.Run(owner, name)
	if errors.Is(err, fsm.ErrNotFound) && c == httpapi.Default { // this node may be behind
		return t.Run(ctx, owner, name, httpapi.Linearizable)
	}
	return r, err
}

// Runs returns the runs that match; see fsm.State.Runs.
func (t *Tasks) Runs(
	ctx context.Context, match func(owner, name string) bool, c httpapi.Consistency,
) ([]*fsm.RunState, error) {
	if err := t.refresh(ctx, c); err != nil {
		return nil, err
	}
	return t.State.Runs(match)
}

// Scan is fsm.State.Scan. It takes turns with the requests that count tasks.
func (t *Tasks) Scan(ctx context.Context, f fsm.Filter, c httpapi.Consistency, found func(*fsm.Task) bool) (string, error) {
	return scan(ctx, t, c, func() (string, error) { return t.State.Scan(f, found) })
}

// Nodes returns the records of all nodes.
func (t *Tasks) Nodes() []*fsm.Node { return t.State.Nodes() }

// outputWait is how long Output waits for news.
const outputWait = 3 * time.Second

// Output returns the next records of a running program at or after a position. The error is fsm.ErrStale at their end.
func (t *Tasks) Output(ctx context.Context, task *fsm.Task, at int64) (transcript.Segment, error) {
	part, err := t.runningPart(methodOutput)(ctx, task, at, outputWait)
	if part.ended {
		err = fsm.ErrStale
	}
	return transcript.Segment{Start: part.next - int64(len(part.output)), Data: part.output}, err
}

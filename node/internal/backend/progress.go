package backend

import (
	"context"

	"pytasks/fsm"
)

// Progress returns the latest report of a running task, for its event streams. It asks only the node that runs the
// task, never the leader, and returns nil if that node has no report or does not answer.
func (t *Tasks) Progress(ctx context.Context, task *fsm.Task) *fsm.Progress {
	return t.withProgress(ctx, task.WithProgress(nil)).Progress
}

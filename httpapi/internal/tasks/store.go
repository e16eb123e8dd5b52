package tasks

import (
	"context"
	"io"

	"pytasks/fsm"
	"pytasks/httpapi/internal/rest"
)

// Tasks submits tasks and reads their records. Its errors carry the codes of package fsm. Callers
// must not modify the records that it returns.
type Tasks interface {
	// Submit queues tasks, all or none, and waits for the commit. It may still read s after it
	// returns.
	Submit(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error)
	// Repeated returns the outcome of an earlier request with the Idempotency-Key of s, or nil if
	// there was none. It returns fsm.ErrKeyReused if that request was a different one.
	Repeated(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error)
	// Cancel revokes a task. With fsm.ErrFinished, the outcome may contain the task's status.
	Cancel(ctx context.Context, id string) (*fsm.Outcome, error)
	// Delete deletes a finished task. It returns fsm.ErrInvalid for a task of a workflow.
	Delete(ctx context.Context, id string) error
	// Task returns the record of a task, or fsm.ErrNotFound.
	Task(ctx context.Context, id string, c rest.Consistency) (*fsm.Task, error)
	// Wait waits until a task is finished and returns its record. If ctx ends first, it returns the
	// latest known record and no error.
	Wait(ctx context.Context, id string) (*fsm.Task, error)
	// WaitEach waits for several tasks, and passes each to out once it is finished. It returns nil
	// after the last one, and fsm.ErrNoLeader if this node is cut off from the cluster or shuts down.
	WaitEach(ctx context.Context, ids []string, out TaskReceiver) error
	// List returns tasks, newest first.
	List(ctx context.Context, f fsm.Filter, c rest.Consistency) (fsm.Page, error)
	// Count counts the tasks that List returns on all pages.
	Count(ctx context.Context, f fsm.Filter, c rest.Consistency) (fsm.StatusCounts, error)
	// Failures groups the failed tasks that match f by their cause.
	Failures(ctx context.Context, f fsm.Filter, c rest.Consistency) (fsm.Failures, error)
	// Blob opens the large args or result that a record refers to. It returns fsm.ErrNoBlob if no
	// reachable node has them.
	Blob(ctx context.Context, b *fsm.Blob) (io.ReadCloser, error)
	// Result opens the result of a task that has succeeded, as JSON. For a workflow step with
	// parts, that is the list of their results, which may not fit into memory.
	Result(ctx context.Context, t *fsm.Task) (io.ReadCloser, error)
	// Log reads what the attempts of a task have printed, and passes it to out in parts. With
	// follow, it continues until the task is finished or ctx ends.
	Log(ctx context.Context, id string, follow bool, out func(part []byte) error) error
	// Items reads what a task has yielded, passes it to out as JSON lines, and returns the task's
	// record. With follow, it continues until the task is finished or ctx ends, and passes an empty
	// line if there was nothing new for a while. If the task is retried after it has yielded some items,
	// Items first calls out with the number of the new attempt and no lines. The error is ErrNoItems if
	// the result of the finished task is not a list.
	Items(ctx context.Context, id string, follow bool, out func(attempt uint32, lines []byte) error) (*fsm.Task, error)
	// Stack returns the current stack trace of a running task as text, and the task's record. If
	// the task is not running, it returns only the record. If this kind of task has no stack
	// traces, the error is fsm.ErrNoStack.
	Stack(ctx context.Context, id string) ([]byte, *fsm.Task, error)
	// NodeName returns the name of a node by its number, or "" if it is unknown.
	NodeName(number uint32) string
	// Counts returns the numbers and sizes of all tasks.
	Counts() fsm.Counts
}

// TaskReceiver gets the tasks of WaitEach, one after the other. An error ends WaitEach.
//
// If a receiver also has the method WaitsForMissing() bool and it returns true, WaitEach never calls NotFound.
// It waits until there is a task with the id that the caller may see, and until that has finished.
type TaskReceiver interface {
	// MaySee reports whether the caller may see a task.
	MaySee(t *fsm.Task) bool
	// Finished gets a finished task that the caller may see.
	Finished(t *fsm.Task) error
	// NotFound gets the id of a task that does not exist, or that the caller may not see.
	NotFound(id string) error
	// Flush is called when no more tasks are finished at the moment, and every few seconds while
	// nothing happens.
	Flush() error
}

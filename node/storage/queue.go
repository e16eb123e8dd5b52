package storage

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
)

const (
	// MaxInline is how many bytes the arguments or the result of a task may have in the log. Larger
	// ones are stored as blobs that the log refers to.
	MaxInline = 64 << 10
	// maxSubmit is how many bytes of one request may go through the log. All tasks of a request
	// travel between nodes in one message, which may have 32 MiB including everything else.
	maxSubmit = 24 << 20
	// Requests with at most safeTasks tasks and safeBytes of arguments are always smaller than
	// maxSubmit, because the other fields of a task take at most 4 KiB.
	safeTasks, safeBytes = 1000, 16 << 20
	// parallelCopies is how many blobs of one request or result are stored and replicated at once.
	parallelCopies = 8
	// retryResult is how soon a result that did not reach a majority is replicated again.
	retryResult = time.Second
	// maxRepeated is the longest attempt that may have to run again because its result had only one copy.
	maxRepeated = 30 * time.Second
)

// Queue is a task queue that stores large arguments and results as blobs.
type Queue struct {
	*fsm.Queue
	blobs *Blobs
	state QueueState
}

// QueueState is what Queue reads of the replicated state.
type QueueState interface {
	// RepeatedSubmit returns the outcome of a submit that was executed before, nil if it was not.
	RepeatedSubmit(c *fsm.Command) (*fsm.Outcome, error)
}

// NewQueue returns a Queue that submits through q.
func NewQueue(q *fsm.Queue, blobs *Blobs, state QueueState) *Queue { return &Queue{q, blobs, state} }

// batchTooLarge refuses a request with too many bytes for the log.
func batchTooLarge(bytes int) error {
	return &refusal{"too_large", fmt.Sprintf("the tasks of this batch have %d bytes, not counting arguments larger "+
		"than %d KiB, and the limit is %d MiB: send it in parts", bytes, MaxInline>>10, maxSubmit>>20)}
}

// Submit queues all tasks or none. It copies large arguments to a majority of the voters first, and
// queues nothing if that fails.
func (q *Queue) Submit(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
	inline, large := 0, 0
	for _, n := range s.Tasks {
		if len(n.Args) > MaxInline {
			large += len(n.Args)
		} else {
			inline += len(n.Args)
		}
	}
	if inline > safeBytes || len(s.Tasks) > safeTasks {
		if size := s.SizeVT() - large; size > maxSubmit {
			return nil, batchTooLarge(size)
		}
	}
	if large > 0 {
		err := q.storeArgs(ctx, s.Tasks)
		if errors.Is(err, fsm.ErrDiskFull) && (s.IdempotencyKey != "" || s.Tasks[0].CustomId != "") {
			return q.repeated(ctx, s) // the answer to a repeated request needs no disk space
		}
		if err != nil {
			return nil, err
		}
	}
	return q.Queue.Submit(ctx, s)
}

// StartWorkflow starts a workflow. Like Submit, it first copies large arguments to a majority of the voters.
func (q *Queue) StartWorkflow(ctx context.Context, w *fsm.WorkflowStart) (*fsm.Outcome, error) {
	tasks, large := make([]*fsm.NewTask, len(w.Steps)), 0
	for i, s := range w.Steps {
		if tasks[i] = s.Task; len(s.Task.Args) > MaxInline {
			large += len(s.Task.Args)
		}
	}
	if size := w.SizeVT() - large; size > maxSubmit {
		return nil, batchTooLarge(size)
	}
	if large > 0 {
		err := q.storeArgs(ctx, tasks)
		if errors.Is(err, fsm.ErrDiskFull) && w.IdempotencyKey != "" {
			return q.repeated(ctx, w.AsSubmit()) // the answer to a repeated request needs no disk space
		}
		if err != nil {
			return nil, err
		}
	}
	return q.Do(ctx, &fsm.Command{Kind: &fsm.Command_WorkflowStart{WorkflowStart: w}})
}

// repeated returns the outcome of an earlier request that queued the same tasks. If there was none,
// it returns fsm.ErrDiskFull.
func (q *Queue) repeated(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
	for _, n := range s.Tasks {
		if len(n.Args) > MaxInline {
			d := sha256.Sum256(n.Args)
			n.ArgsBlob, n.Args = &fsm.Blob{Digest: d[:], Size: int64(len(n.Args))}, nil
		}
	}
	out, err := q.Repeated(ctx, s)
	if out == nil && err == nil {
		return nil, fsm.ErrDiskFull
	}
	return out, err
}

// Repeated returns the outcome of an earlier request that queued the same tasks, or had the same
// Idempotency-Key. It returns nil if there was none.
func (q *Queue) Repeated(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
	if err := q.blobs.cfg.Cluster.CatchUp(ctx); err != nil {
		return nil, err
	}
	out, err := q.state.RepeatedSubmit(&fsm.Command{Actor: fsm.ActorFrom(ctx), Kind: &fsm.Command_Submit{Submit: s}})
	if out == nil || err != nil {
		return nil, err
	}
	return out, out.Code.Err()
}

// storeArgs replaces large arguments by blobs.
func (q *Queue) storeArgs(ctx context.Context, tasks []*fsm.NewTask) error {
	if q.blobs.cfg.Disk.Low() && q.blobs.isVoter() {
		return fsm.ErrDiskFull // the leader would refuse the tasks too, but only after the blobs are stored
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelCopies)
	for _, n := range tasks {
		if len(n.Args) <= MaxInline {
			continue
		}
		g.Go(func() error {
			ref, err := q.blobs.Store(ctx, n.Args)
			if err != nil {
				return err
			}
			n.ArgsBlob, n.Args = ref, nil
			return nil
		})
	}
	err := g.Wait()
	if err == nil {
		err = q.blobs.cfg.Fault.At("blob.commit.before")
	}
	return err
}

// Finish reports the outcome of an attempt. It copies large values and the files to a majority of
// the voters first, and tries until that succeeds or ctx ends. The ephemeral files of a short attempt stay here.
func (q *Queue) Finish(ctx context.Context, f *fsm.Finish) error {
	var blobs []*fsm.Blob
	if f.ResultBlob != nil {
		blobs = append(blobs, f.ResultBlob)
	}
	if args := f.Again.GetArgsBlob(); args != nil {
		blobs = append(blobs, args)
	}
	for _, file := range f.Files {
		if !file.Blob.IsEphemeral() || f.RunUs > maxRepeated.Microseconds() {
			blobs = append(blobs, file.Blob)
		}
	}
	unpin := q.blobs.pinRefs(blobs) // copying the first may take so long that the others would be removed as unused
	defer unpin()
	if err := q.replicateAll(ctx, blobs, nil); errors.Is(err, fsm.ErrTooLarge) {
		f = NotStored(f, err)
	} else if err != nil {
		return err
	}
	return q.Queue.Finish(ctx, f)
}

// NotStored returns the failure that replaces an outcome which the cluster does not accept. Without any outcome, the
// attempt would never end.
func NotStored(f *fsm.Finish, why error) *fsm.Finish {
	return &fsm.Finish{
		Key: f.Key, Attempt: f.Attempt, RunUs: f.RunUs, Log: f.Log, Reason: fsm.ReasonError, Aborted: true,
		Error: &fsm.Failure{Type: "ResultRefused", Message: why.Error()},
	}
}

// Checkpoint commits a checkpoint. Like Finish, it copies a large value and the files to a majority of the
// voters first. If their disks are full, it returns fsm.ErrDiskFull, because the task can go on without it.
func (q *Queue) Checkpoint(ctx context.Context, c *fsm.Checkpoint) error {
	blobs := c.Saved.Blobs()
	unpin := q.blobs.pinRefs(blobs)
	defer unpin()
	if err := q.replicateAll(ctx, blobs, fsm.ErrDiskFull); err != nil {
		return err
	}
	return q.Queue.Checkpoint(ctx, c)
}

// replicateAll copies blobs to a majority of the voters. It tries until that succeeds, ctx ends, they
// refuse a blob, or it gets the error giveUp, which may be nil.
func (q *Queue) replicateAll(ctx context.Context, blobs []*fsm.Blob, giveUp error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(parallelCopies)
	for _, b := range blobs {
		g.Go(func() error { return q.replicate(ctx, b, giveUp) })
	}
	return g.Wait()
}

// replicate is replicateAll for one blob.
func (q *Queue) replicate(ctx context.Context, b *fsm.Blob, giveUp error) error {
	for ctx.Err() == nil {
		err := q.blobs.replicateRef(ctx, b)
		if err == nil || errors.Is(err, giveUp) || errors.Is(err, fsm.ErrStale) || errors.Is(err, fsm.ErrTooLarge) {
			return err
		}
		if !loops.Sleep(ctx, retryResult) {
			return errors.Join(err, context.Cause(ctx))
		}
	}
	return context.Cause(ctx)
}

// Blob opens large arguments or a large result. It returns fsm.ErrNoBlob if no reachable node has
// it.
func (q *Queue) Blob(ctx context.Context, ref *fsm.Blob) (io.ReadCloser, error) {
	f, err := q.blobs.openRef(ctx, ref)
	if err != nil {
		return nil, err // not f: a nil *os.File is not a nil io.ReadCloser
	}
	return f, nil
}

package executor

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
)

// saveGrace is how long code that was told to stop can still save a checkpoint. Processes are killed after 4 s.
const saveGrace = 3 * time.Second

var (
	errFenced = errors.New("the checkpoint was not saved, because this attempt is over: " +
		"the task was cancelled, has ended, or has moved to another node")
	errNoCheckpoints = fmt.Errorf("%w: checkpoints work only once every node is upgraded; "+
		"`pytasks cluster status` shows what the upgrade waits for", errors.ErrUnsupported)
)

// saver saves the checkpoints of one attempt.
type saver struct {
	e     *Executor
	a     *attempt
	files *attemptFiles

	mu    sync.Mutex // held during a whole save, so that checkpoints are committed in order
	tries uint64     // a failed try may still be committed, so its number is not used again; guarded by mu
}

// save implements taskpacks.Call.Save. ctx is that of the attempt's code.
func (s *saver) save(ctx context.Context, state []byte) error {
	cfg, task := &s.e.cfg, s.a.task
	switch {
	case cfg.Checkpoint == nil || !s.e.hasLevel(fsm.Level3):
		return errNoCheckpoints
	case int64(len(state)) > cfg.MaxResult:
		return taskpacks.Permanent(fmt.Errorf("the checkpoint is larger than %d bytes (--max-result); "+
			"save the data as a file", cfg.MaxResult))
	case !json.Valid(state):
		return taskpacks.Permanent(errors.New("the checkpoint is not valid JSON"))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isCurrent() {
		return errFenced
	}
	saved, err := s.store(state)
	if err != nil {
		return err
	}
	s.tries++
	saved.Number = task.Saved.GetNumber() + s.tries
	switch err := s.commit(ctx, saved); {
	case err == nil:
		s.files.replaceCheckpoint(saved.Files)
		return nil
	case errors.Is(err, fsm.ErrStale) || errors.Is(err, fsm.ErrNotFound):
		return errFenced
	case ctx.Err() != nil:
		return fmt.Errorf("the attempt was stopped before a majority confirmed the checkpoint: %w", context.Cause(ctx))
	default:
		return fmt.Errorf("save the checkpoint: %w", err)
	}
}

func (s *saver) isCurrent() bool {
	s.e.mu.Lock()
	defer s.e.mu.Unlock()
	return s.e.wantsOutcome(s.a)
}

// store returns the record of a checkpoint. It writes a large value to this node's disk.
func (s *saver) store(state []byte) (*fsm.Saved, error) {
	files, err := s.files.referredBy("checkpoint", state)
	if err != nil {
		return nil, err
	}
	if len(state) <= s.e.cfg.MaxInline {
		return &fsm.Saved{Value: bytes.Clone(state), Files: files}, nil
	}
	b, err := s.e.cfg.Blobs.Save(state)
	if err != nil {
		return nil, fmt.Errorf("could not store the checkpoint on the disk of node %s: %w", s.e.cfg.Node, err)
	}
	return &fsm.Saved{ValueBlob: b, Files: files}, nil
}

// commit waits until the cluster has a checkpoint. It gives up some time after ctx has ended.
func (s *saver) commit(ctx context.Context, saved *fsm.Saved) error {
	longer, cancel := context.WithCancel(s.e.base)
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(s.a.unlessProgram(saveGrace, lastSaveTimeout), cancel) })()
	return s.e.cfg.Checkpoint(longer, &fsm.Checkpoint{Key: s.a.task.Key, Attempt: s.a.task.Attempt, Saved: saved})
}

// loadSaved loads the checkpoint of an earlier attempt if it is a blob. It does not count against
// maxArgsMemory, because a few long tasks would then keep all others from loading their arguments.
func (e *Executor) loadSaved(ctx context.Context, a *attempt) error {
	b := a.task.Saved.GetValueBlob()
	if b == nil {
		return nil
	}
	return retryLoading(ctx, func() (err error) {
		a.saved, err = e.cfg.Blobs.Load(ctx, b)
		return err
	})
}

// AnnounceStop tells the code of all attempts, also of later ones, that this node is going to stop it; see
// taskpacks.Call.Stopping.
func (e *Executor) AnnounceStop() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !loops.IsClosed(e.stopping) {
		close(e.stopping)
	}
}

// Resume undoes AnnounceStop for the attempts that start from now on.
func (e *Executor) Resume() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if loops.IsClosed(e.stopping) {
		e.stopping = make(chan struct{})
	}
}

// handBack returns the outcome of an attempt whose code has asked to continue on another node.
func (e *Executor) handBack(a *attempt, code *taskpacks.Func) *fsm.Finish {
	f := failure(errors.New("the task asked to move, because its node is stopping"), nil)
	if !a.isRepeatable() { // a Requeue would fail the task
		return e.runAgain(a, code, &taskpacks.Again{}, f)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	a.requeue = fsm.ReasonDrain
	return f
}

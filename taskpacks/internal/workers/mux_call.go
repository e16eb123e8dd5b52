package workers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks"
)

// ErrNoSeat means that a call must look for another worker. It has not been sent to this one.
var ErrNoSeat = errors.New("the worker takes no more calls")

// maxHeldUpAttempt is the last attempt of a task whose timeout may be blamed on its neighbours. A task that
// never ends must not run for ever because other calls always block the event loop a little.
const maxHeldUpAttempt = 20

// maxQuestions limits the questions of a shared call that wait for their replies.
const maxQuestions = 1024

// sharedCall is one of the calls of a mux.
type sharedCall struct {
	mux        *Mux
	number     uint32
	owner      string
	repeatable bool           // see taskpacks.Call.Repeatable
	frames     chan *received // closed if the worker ends
	stacks     chan string    // answers to requests for its stack trace
	left       chan struct{}  // closed when it reads no more frames

	logMu sync.Mutex
	log   io.Writer // nil after the call; guarded by logMu
	noted string    // the last note in its log; guarded by logMu

	// The call's own goroutine writes these under the mux's mu.
	thread   int       // in which its code runs; 0 until it has begun
	onLoop   bool      // that thread runs the event loop
	waiting  bool      // for other tasks
	stopping bool      // the worker has confirmed the stop
	stuckAt  time.Time // when the node gave up waiting for it to stop; zero before that

	// Only the call's own goroutine uses these.
	callOutput
	keepsFiles bool   // the worker needs the files in the arguments for later calls
	resume     func() // from taskpacks.Waiting
	heldUp     bool   // other calls have kept it from running

	questions chan func() []byte // see question.begin; nil before the first one
	replying  sync.WaitGroup
}

// Call runs a request. The error is ErrNoSeat, or wraps ErrUnread, if no code has run.
func (m *Mux) Call(ctx context.Context, req *Request, used *taskpacks.Usage) (json.RawMessage, error) {
	call, _ := taskpacks.CallFrom(ctx)
	c := &sharedCall{
		mux: m, owner: call.Owner, repeatable: call.Repeatable, log: taskpacks.Log(ctx), resume: func() {},
		frames: make(chan *received, 4), stacks: make(chan string, 1), left: make(chan struct{}),
	}
	c.files, c.items, c.limit = m.w.inputs.sibling().forCall(ctx), taskpacks.ItemsFrom(ctx), m.w.cfg.MaxResult
	defer func() {
		if c.files != nil && !c.keepsFiles {
			c.files.keepOnly(nil)
		}
	}()
	var err error
	if req.Args, err = c.files.provide(req.Args); err != nil {
		return nil, err
	}
	if m.w.HasOldReads(ctx) {
		m.Draining.Store(true)
	}
	if !m.add(c) {
		return nil, ErrNoSeat
	}
	defer c.leave()
	if err := taskpacks.Ready(ctx); err != nil {
		return nil, err
	}
	defer taskpacks.StackFrom(ctx).Show(c.readStack)()
	m.send(c.number, frameRequest, req.frame(m.w.dir.Path, m.w.cfg.Space.ShortTmp(m.w.tmp.Path), c.files.paths()))

	began := time.Now()
	end, err := c.await(ctx, call.Stopping)
	used.Compute += time.Since(began)
	isTimeout := errors.Is(errors.Join(ctx.Err(), context.Cause(ctx)), context.DeadlineExceeded)
	c.heldUp = c.heldUp && isTimeout && req.Attempt <= maxHeldUpAttempt
	switch {
	case err != nil:
		return nil, err
	case end == nil:
		return nil, c.lostError(ctx)
	}
	result, err := c.outcome(ctx, end)
	m.w.DescribeOutside(ctx, err == nil)
	return result, err
}

// await returns the last frame of the call, or nil if the worker has ended first. It stops the call when ctx ends,
// or when one of its frames causes an error, which it then returns.
func (c *sharedCall) await(ctx context.Context, stopping <-chan struct{}) (end *received, failed error) {
	var (
		cfg           = c.mux.w.cfg
		done          = ctx.Done()
		silent, stuck <-chan time.Time
	)
	stop := func() {
		if stuck == nil {
			c.mux.tell(c, "stop")
			done, silent, stuck = nil, time.After(cfg.Soft/2), time.After(cfg.Soft+cfg.Term)
		}
	}
	for {
		select {
		case r := <-c.frames:
			if r == nil || r.isEnd {
				return r, failed
			}
			if err := c.handle(ctx, r); err != nil {
				failed = cmp.Or(failed, err)
				stop()
			}
		case <-stopping:
			stopping = nil
			c.mux.tell(c, "node_stopping")
		case <-done:
			stop()
		case <-silent:
			if !c.stopping && len(c.frames) == 0 {
				hog := c.mux.findHog()
				c.heldUp = hog != 0 && hog != c.number
			}
		case <-stuck:
			c.mux.giveUp(c)
			stuck = time.After(cfg.Soft / 2)
		}
	}
}

// handle acts on a frame that is not the last.
func (c *sharedCall) handle(ctx context.Context, r *received) error {
	switch {
	case r.err != nil:
		return r.err
	case r.Started != 0:
		c.set(func() { c.thread, c.onLoop = r.Started, r.OnLoop })
	case r.Stopping:
		c.set(func() { c.stopping = true })
		c.heldUp = c.heldUp || r.HeldUp
	case r.KeepsFiles:
		c.keepsFiles = true
	case r.isOutput():
		return c.add(ctx, &r.answer, c.collect)
	case r.Checkpoint != nil:
		return c.reply(ctx, r.Checkpoint)
	case r.Move:
		return taskpacks.ErrMove // stops all that the call has started
	case r.Waiting != nil:
		return c.setWaiting(ctx, *r.Waiting)
	}
	return nil
}

func (c *sharedCall) set(change func()) {
	c.mux.mu.Lock()
	defer c.mux.mu.Unlock()
	change()
}

func (c *sharedCall) setWaiting(ctx context.Context, waiting bool) error {
	c.set(func() { c.waiting = waiting })
	if waiting {
		resume, err := taskpacks.Waiting(ctx)
		if err == nil {
			c.resume = resume
		}
		return err
	}
	resume := c.resume
	c.resume = func() {}
	c.mux.w.cfg.Groups.Go(func() { // meanwhile, the call's other threads and asyncio tasks go on
		resume()
		c.mux.tell(c, "resumed")
	})
	return nil
}

// outcome returns the result in the last frame of the call.
func (c *sharedCall) outcome(ctx context.Context, end *received) (result json.RawMessage, err error) {
	switch {
	case end.err != nil:
		return nil, end.err
	case end.Yielded:
		return c.items.List(), nil
	case end.Result != nil:
		return c.collect(end.Result)
	case end.Error == nil:
		return nil, badFrame("%w: it has neither a result nor an error", errFrame)
	case c.mayRunAgain():
		return nil, heldUpError("other calls kept this one from running until its timeout")
	case ctx.Err() != nil:
		return nil, StoppedError(ctx, c.mux.w.taskError(end.Error))
	}
	return nil, c.mux.w.taskError(end.Error)
}

// mayRunAgain reports whether the call has timed out because of its neighbours, and can get another attempt for
// free.
func (c *sharedCall) mayRunAgain() bool {
	if c.heldUp && !c.repeatable && c.thread != 0 {
		c.note("pytasks: other calls in the shared process kept this one from running, " +
			"but its retry policy does not allow running it again.\n")
		return false
	}
	return c.heldUp
}

// lostError is the error of a call whose worker has ended.
func (c *sharedCall) lostError(ctx context.Context) error {
	switch {
	case c.mayRunAgain():
		return heldUpError("other calls kept this one from running until its timeout")
	case ctx.Err() != nil:
		return StoppedError(ctx, nil)
	case c.thread == 0 && c.mux.isKilled:
		return ErrNoSeat
	case c.thread == 0:
		return markedError{ErrUnread, c.mux.crashError()} // it has died before it began the call
	case c.mux.isKilled && c.repeatable:
		return heldUpError("its process was ended because another call did not stop")
	}
	return c.mux.crashError()
}

// markedError is an error that also matches mark, without a change of its message.
type markedError struct {
	mark error
	error
}

func (e markedError) Unwrap() []error { return []error{e.error, e.mark} }

// heldUpError is the error of a call that runs again because of its neighbours.
func heldUpError(why string) error {
	return markedError{taskpacks.ErrHeldUp, &taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: "HeldUp", Again: &taskpacks.Again{},
		Message: why + "; this attempt does not count",
	}}
}

// sharedHint adds to the error of a process that it had several calls.
func sharedHint(err error, calls int) error {
	if failed, ok := errors.AsType[*taskpacks.Error](err); ok && calls > 1 {
		failed.Message += fmt.Sprintf(" (%d calls shared the process, and any of them may be the cause)", calls)
	}
	return err
}

// collect stores the files in a result or an item. Then it removes those that the worker has written only for the
// node, because the folder lasts as long as the worker.
func (c *sharedCall) collect(result json.RawMessage) (json.RawMessage, error) {
	if c.files == nil || len(c.files.expected) == 0 {
		return result, nil
	}
	defer c.files.removeValues(c.files.expected)
	return c.files.collect(result)
}

// deliver passes a frame to the call. It waits if the call is busy with earlier ones.
func (c *sharedCall) deliver(r *received) {
	if r.Stack != nil {
		select {
		case c.stacks <- *r.Stack:
		default:
		}
		return
	}
	select {
	case c.frames <- r:
	case <-c.left:
	}
}

func (c *sharedCall) print(p []byte) {
	c.logMu.Lock()
	defer c.logMu.Unlock()
	if c.log != nil {
		c.log.Write(p)
	}
}

// note writes a line to the log, unless it was the last note.
func (c *sharedCall) note(text string) {
	c.logMu.Lock()
	defer c.logMu.Unlock()
	if c.log != nil && c.noted != text {
		c.noted = text
		io.WriteString(c.log, text)
	}
}

func (c *sharedCall) leave() {
	close(c.left)
	c.finishReplies()
	c.mux.w.log.Drain()
	c.mux.remove(c)
	c.logMu.Lock()
	defer c.logMu.Unlock()
	c.log = nil
}

// readStack returns the stacks of the call's threads and asyncio tasks.
func (c *sharedCall) readStack(ctx context.Context) (string, error) {
	select {
	case <-c.stacks: // the answer to a request that gave up waiting
	default:
	}
	if c.mux.w.cfg.Groups.BeginCall() != nil {
		return "", nil
	}
	c.mux.tell(c, "stack")
	c.mux.w.cfg.Groups.EndCall()
	select {
	case text := <-c.stacks:
		return strings.ToValidUTF8(text[:min(len(text), maxStack)], ""), nil
	case <-c.left:
		return "", nil
	case <-ctx.Done():
		return "", ctx.Err()
	case <-time.After(stackTimeout):
		return busyWorker, nil
	}
}

// reply answers questions in their order, but does not wait. A save may take minutes during an outage, and the
// frames of all calls in the process would queue behind those of this one.
func (c *sharedCall) reply(ctx context.Context, q *question) error {
	if c.questions == nil {
		c.questions = make(chan func() []byte, maxQuestions)
		c.replying.Go(func() {
			for finish := range c.questions {
				c.mux.send(c.number, frameMessage, finish())
			}
		})
	}
	select {
	case c.questions <- q.begin(ctx, c.files):
		return nil
	default:
		return badFrame("more than %d checkpoints are waiting to be saved: wait for each one", maxQuestions)
	}
}

// finishReplies waits until the call's checkpoints are saved, or have failed.
func (c *sharedCall) finishReplies() {
	if c.questions != nil {
		close(c.questions)
		c.replying.Wait()
	}
}

// CopyError returns an error for one of several calls. Their callers may add to its message.
func CopyError(err error) error {
	failed, ok := errors.AsType[*taskpacks.Error](err)
	switch {
	case !ok:
		return err
	case taskpacks.IsPermanent(err):
		return taskpacks.Permanent(new(*failed))
	}
	return new(*failed)
}

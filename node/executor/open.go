package executor

import (
	"context"
	"encoding/json"
	"sync/atomic"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/loops"
	"pytasks/taskpacks"
)

// This file runs open tasks. Such a task does not run its own arguments. It holds its resources for a moment, and runs
// the requests that its owner sends to Send, one after the other. Their results go back without a commit.
//
// Anything unusual ends the task, and becomes its outcome in the log: an error, a file, an item, a checkpoint, a subtask,
// or a result that is late. So the sender of a request either gets its result, or waits for the task.

const (
	// OpenFor is how long an open task takes requests. Then its resources go to the task whose turn it is.
	OpenFor = time.Second
	// openIdle is how long it waits for the next one.
	openIdle = 250 * time.Millisecond
	// sendPatience is how long Send waits.
	sendPatience = 250 * time.Millisecond
)

// inbox connects Send to the attempt of an open task.
type inbox struct {
	requests       chan *openRequest
	opened, closed chan struct{}

	// Only the attempt's goroutine uses these.
	idle              time.Duration // for how long it has waited for requests
	succeeded, failed uint32        // calls
	args              []byte        // of the request whose outcome is that of the task, if any
}

type openRequest struct {
	*fsm.OpenRequest
	result chan []byte
	gone   <-chan struct{} // closed when the sender no longer waits
}

func newInbox() *inbox {
	return &inbox{requests: make(chan *openRequest), opened: make(chan struct{}), closed: make(chan struct{})}
}

// Send gives a request to the attempt of an open task, and waits a moment for its result.
func (e *Executor) Send(ctx context.Context, r *fsm.OpenRequest) *fsm.OpenReply {
	ctx, cancel := context.WithTimeout(ctx, sendPatience)
	defer cancel()
	in := e.inboxOf(ctx, r)
	if in == nil {
		return &fsm.OpenReply{Waiting: r.Number == 0}
	}
	if r.Number == 0 {
		if !loops.Wait(ctx, in.opened) {
			return &fsm.OpenReply{Waiting: true}
		}
		return &fsm.OpenReply{Open: !loops.IsClosed(in.closed)}
	}
	request := &openRequest{r, make(chan []byte), ctx.Done()}
	for requests := in.requests; ; requests = nil {
		select {
		case requests <- request:
		case result := <-request.result:
			return &fsm.OpenReply{Open: true, Result: result}
		case <-in.closed:
			return &fsm.OpenReply{}
		case <-ctx.Done():
			return &fsm.OpenReply{}
		}
	}
}

// inboxOf returns nil if this node does not have the attempt. The sender may have heard of its assignment first, so
// one that asks for its start waits for it.
func (e *Executor) inboxOf(ctx context.Context, r *fsm.OpenRequest) *inbox {
	for pause := 200 * time.Microsecond; len(r.Key) == len(fsm.Key{}); pause *= 2 {
		e.mu.Lock()
		a := e.attempts[fsm.Key(r.Key)]
		isThere := a != nil && a.task.Attempt == r.Attempt
		e.mu.Unlock()
		if isThere {
			return a.inbox
		}
		if r.Number > 0 || !loops.Sleep(ctx, pause) {
			break
		}
	}
	return nil
}

// serve is taskpacks.Func.Call for an open task. It returns the outcome of the last request, or null if the sender has
// said that it has that.
func (a *attempt) serve(ctx context.Context, code *taskpacks.Func, call taskpacks.Call) (json.RawMessage, error) {
	in, result, number := a.inbox, json.RawMessage("null"), uint64(0)
	defer close(in.closed)
	close(in.opened)
	if a.task.Attempts() > 1 { // the sender waits for the task, because it cannot know what the first attempt has run
		return result, nil
	}
	var hasSaved atomic.Bool
	save := call.Save
	call.Save = func(state []byte) error {
		hasSaved.Store(true)
		return save(state)
	}
	callCtx, end := taskpacks.WithCall(ctx, call), time.Now().Add(OpenFor)
	for {
		r := in.next(ctx, call.Stopping, end)
		switch {
		case r == nil || r.Number <= number: // a proxy may repeat a request
			return result, nil
		case r.Args == nil:
			return json.RawMessage("null"), nil
		}
		var err error
		number, a.usage.Succeeded, a.usage.Failed = r.Number, 0, 0
		result, err = code.Call(callCtx, r.Args)
		in.count(&a.usage, r.Calls, err)
		isPlain := err == nil && !taskpacks.HasFiles(result) && a.items.Empty() && !hasSaved.Load() && !a.hasCalled.Load()
		if !isPlain || !r.answer(result) {
			in.args = r.Args
			return result, err
		}
	}
}

// next returns nil if the task takes no more requests.
func (in *inbox) next(ctx context.Context, stopping <-chan struct{}, end time.Time) (r *openRequest) {
	began := time.Now()
	timer := time.NewTimer(min(openIdle, end.Sub(began)))
	defer timer.Stop()
	select {
	case r = <-in.requests:
	case <-timer.C:
	case <-stopping:
	case <-ctx.Done():
	}
	in.idle += time.Since(began)
	if time.Now().After(end) || ctx.Err() != nil { // after a freeze, the task may belong to another node
		return nil
	}
	return r
}

// count adds the calls of a request, and leaves the sums in the usage.
func (in *inbox) count(u *taskpacks.Usage, calls uint32, err error) {
	switch {
	case u.Succeeded+u.Failed > 0:
		in.succeeded, in.failed = in.succeeded+u.Succeeded, in.failed+u.Failed
	case err == nil:
		in.succeeded += calls
	default:
		in.failed += calls
	}
	u.Succeeded, u.Failed = in.succeeded, in.failed
}

// answer reports whether the sender was still waiting.
func (r *openRequest) answer(result []byte) bool {
	select {
	case r.result <- result:
		return true
	case <-r.gone:
		return false
	}
}

package fsm

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxCallCommands and maxCallBytes limit one call to the leader. The size is approximate.
	maxCallCommands = 1024
	maxCallBytes    = 512 << 10
	// callsInFlight is how many calls each lane makes at once. While they run, more commands gather
	// for the next call.
	callsInFlight = 3
	// retryPause is how long a failed call waits before the next try.
	retryPause = 25 * time.Millisecond
)

// Log sends commands to the leader.
type Log interface {
	// CheckLevel returns ErrUpgradeNeeded for a command that the log may not contain yet; see
	// State.CheckLevel.
	CheckLevel(cmd *Command) error
	// Do returns one outcome for each command. ErrNoLeader means that nothing was written. After
	// any other error, some commands may have been written.
	Do(ctx context.Context, cmds []*Command) ([]*Outcome, error)
}

// Queue writes to the replicated state. It combines the commands of many callers into few calls to
// the leader, and repeats a failed call until its callers give up. That is safe because a command
// that is applied twice has its effect once.
type Queue struct {
	// WaitVisible waits until all reachable nodes have applied everything committed so far. Queue
	// calls it after each administrative change that a user made, so that the user's next request
	// finds the change on any node. nil means that Queue does not wait.
	WaitVisible func(ctx context.Context)

	log     Log
	logger  *slog.Logger
	lanes   [2]chan *request
	stopped chan struct{} // closed when Run has returned
}

// Reports have their own lane, so that they never wait behind users' requests.
const (
	laneRequests = iota
	laneReports
)

// request has the commands of one caller on their way to the leader.
type request struct {
	ctx   context.Context
	cmds  []*Command
	size  int
	outs  []*Outcome
	err   error
	done  chan struct{}
	tries int // calls that may have written the command; used by its lane only
	// state decides who owns the request: its lane may send it, or its caller may abandon it. It
	// also tells whether the command may have been written.
	state atomic.Int32
}

// The states of a request.
const (
	requestWaiting   = iota // not written
	requestSent             // possibly written
	requestAbandoned        // not written, and its caller gave up
)

// NewQueue returns a queue that writes to log. It sends nothing until Run is called.
func NewQueue(log Log, logger *slog.Logger) *Queue {
	q := &Queue{log: log, logger: logger, stopped: make(chan struct{})}
	for i := range q.lanes {
		q.lanes[i] = make(chan *request, maxCallCommands)
	}
	return q
}

// Run sends commands until ctx ends. Commands that are still waiting then fail. Run may be called
// once.
func (q *Queue) Run(ctx context.Context) error {
	defer close(q.stopped)
	var wg sync.WaitGroup
	for _, lane := range q.lanes {
		for range callsInFlight {
			wg.Go(func() { q.sendBatches(ctx, lane) })
		}
	}
	wg.Wait()
	return ctx.Err()
}

// sendBatches sends the requests of a lane, as many in each call as fit.
func (q *Queue) sendBatches(ctx context.Context, lane chan *request) {
	for {
		var batch []*request
		select {
		case r := <-lane:
			batch = append(batch, r)
		case <-ctx.Done():
			return
		}
		for n, size := len(batch[0].cmds), batch[0].size; n < maxCallCommands && size < maxCallBytes; {
			select {
			case r := <-lane:
				batch = append(batch, r)
				n, size = n+len(r.cmds), size+r.size
				continue
			default:
			}
			break
		}
		q.send(ctx, batch)
	}
}

// send calls the leader until it answers or all callers have given up.
func (q *Queue) send(ctx context.Context, batch []*request) {
	for {
		batch = takeWaiting(batch)
		if len(batch) == 0 {
			return
		}
		cmds := make([]*Command, 0, len(batch))
		for _, r := range batch {
			cmds = append(cmds, r.cmds...)
		}
		callCtx, cancel := latestDeadline(ctx, batch)
		outs, err := q.log.Do(callCtx, cmds)
		cancel()
		if err == nil && len(outs) != len(cmds) {
			err = errors.New("the number of outcomes is not the number of commands")
		}
		if err == nil {
			for _, r := range batch {
				r.outs, outs = outs[:len(r.cmds)], outs[len(r.cmds):]
				if r.tries > 1 && r.outs[0].Code == Code_NOT_FOUND && commands[r.cmds[0].number()].removes {
					r.outs[0] = &Outcome{} // an earlier try has removed it
				}
				if r.tries > 1 && r.outs[0].Code == Code_ACTOR_REVOKED && r.cmds[0].GetSubmit() == nil {
					r.err = ErrUnknown // an earlier try may have come before the revocation, or caused it
				}
				close(r.done)
			}
			return
		}
		q.logger.Debug("call to the leader failed", "commands", len(cmds), "err", err)
		if errors.Is(err, ErrNoLeader) { // this call has written nothing
			for _, r := range batch {
				if r.tries == 1 {
					r.state.CompareAndSwap(requestSent, requestWaiting)
				}
				r.tries--
			}
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			for _, r := range batch {
				r.err = ErrUnknown
				if r.tries == 0 {
					r.err = ErrNoLeader
				}
				close(r.done)
			}
			return
		}
	}
}

// takeWaiting marks requests as sent and returns them, without those whose callers have given up.
func takeWaiting(batch []*request) []*request {
	waiting := batch[:0:0]
	for _, r := range batch {
		if r.ctx.Err() == nil &&
			(r.state.CompareAndSwap(requestWaiting, requestSent) || r.state.Load() == requestSent) {
			r.tries++
			waiting = append(waiting, r)
		}
	}
	return waiting
}

// latestDeadline returns a context that ends when the last caller gives up.
func latestDeadline(ctx context.Context, batch []*request) (context.Context, context.CancelFunc) {
	var last time.Time
	for _, r := range batch {
		d, ok := r.ctx.Deadline()
		if !ok {
			return context.WithCancel(ctx)
		}
		if d.After(last) {
			last = d
		}
	}
	return context.WithDeadline(ctx, last)
}

// Do sends a command to the leader and returns its outcome. It returns an error if the outcome's
// code is not OK, together with the outcome. If the command changes what users see on all nodes, Do
// also waits until the nodes have applied it.
func (q *Queue) Do(ctx context.Context, cmd *Command) (*Outcome, error) {
	out, err := q.do(ctx, cmd)
	if err == nil && commands[cmd.number()].visible {
		q.waitVisible(ctx)
	}
	return out, err
}

// run is Do for callers that need only the error.
func (q *Queue) run(ctx context.Context, kind isCommand_Kind) error {
	_, err := q.Do(ctx, &Command{Kind: kind})
	return err
}

// waitVisible calls WaitVisible if a user made the change.
func (q *Queue) waitVisible(ctx context.Context) {
	if ActorFrom(ctx) != nil && q.WaitVisible != nil {
		q.WaitVisible(ctx)
	}
}

func (q *Queue) do(ctx context.Context, cmd *Command) (*Outcome, error) {
	cmd.Actor = ActorFrom(ctx)
	if err := q.log.CheckLevel(cmd); err != nil {
		return nil, err
	}
	outs, err := q.await(ctx, []*Command{cmd}, cmd.ApproxSize())
	if err != nil {
		return nil, err
	}
	return outs[0], outs[0].Err()
}

// await sends commands of one kind in the same call, and returns their outcomes. size is the sum of their ApproxSize.
func (q *Queue) await(ctx context.Context, cmds []*Command, size int) ([]*Outcome, error) {
	lane := q.lanes[laneRequests]
	if cmds[0].IsReport() {
		lane = q.lanes[laneReports]
	}
	r := &request{ctx: ctx, cmds: cmds, size: size, done: make(chan struct{})}
	select {
	case lane <- r:
	case <-ctx.Done():
		return nil, ErrNoLeader
	case <-q.stopped:
		return nil, ErrNoLeader
	}
	select {
	case <-r.done:
	case <-ctx.Done():
	case <-q.stopped:
	}
	select {
	case <-r.done: // an answer counts, even if ctx has ended too
	default:
		if r.state.CompareAndSwap(requestWaiting, requestAbandoned) {
			return nil, ErrNoLeader
		}
		return nil, ErrUnknown
	}
	return r.outs, r.err
}

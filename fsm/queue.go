package fsm

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/fsm/internal/record"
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
				if r.tries > 1 && r.outs[0].Code == Code_NOT_FOUND && record.Kinds[record.NumberOf(r.cmds[0])].Removes {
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
	if err == nil && record.Kinds[record.NumberOf(cmd)].Visible {
		q.waitVisible(ctx)
	}
	return out, err
}

// run is Do for callers that need only the error.
func (q *Queue) run(ctx context.Context, cmd *Command) error {
	_, err := q.Do(ctx, cmd)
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

// Queue has a method for each frequent command, which says which errors it returns.

// Submit queues tasks, all or none. The outcome has their ids in the same order.
func (q *Queue) Submit(ctx context.Context, s *Submit) (*Outcome, error) {
	return q.Do(ctx, &Command{Kind: &Command_Submit{Submit: s}})
}

// Cancel revokes an unfinished task. If the task is finished, it returns ErrFinished, and the
// outcome has the task's status.
func (q *Queue) Cancel(ctx context.Context, id string) (*Outcome, error) {
	return q.Do(ctx, &Command{Kind: &Command_Cancel{Cancel: &Cancel{Id: id}}})
}

// Delete deletes a finished task. It returns ErrUnfinished if the task is not finished,
// ErrInvalid if it belongs to a workflow, and ErrConflict if it is in the After of an unfinished task.
func (q *Queue) Delete(ctx context.Context, id string) error {
	return q.run(ctx, &Command{Kind: &Command_TaskDelete{TaskDelete: &TaskDelete{Id: id}}})
}

// Finish reports the outcome of an attempt. It returns ErrStale if the attempt is no longer the
// task's current one, or the task is finished. While nodes of an older release belong to the
// cluster, Finish clears WantsRetry, RetryAfterMs and Failure.Exception, which they do not know, and
// a task that asks to run again fails.
func (q *Queue) Finish(ctx context.Context, f *Finish) error {
	if (f.Again != nil || f.Aborted) && q.log.CheckLevel(&Command{Kind: &Command_Finish{Finish: f}}) != nil {
		if f.Again != nil && f.Error != nil {
			f.Error, f.Permanent = withReason(f.Error, "the task cannot run again: "+ErrUpgradeNeeded.Error()), true
		}
		f.Again, f.Aborted = nil, false
	}
	if f.Error.GetException() != "" && q.log.CheckLevel(&Command{Kind: &Command_Finish{Finish: f}}) != nil {
		f.Error.Exception = ""
	}
	if f.WantsRetry && q.log.CheckLevel(&Command{Kind: &Command_Finish{Finish: f}}) != nil {
		f.WantsRetry, f.RetryAfterMs = false, 0
	}
	return q.run(ctx, &Command{Kind: &Command_Finish{Finish: f}})
}

// FinishAll is Finish for attempts that have succeeded without blobs or files, which every level allows. It
// ignores stale attempts, and returns the first other error.
func (q *Queue) FinishAll(ctx context.Context, results []*Finish) (first error) {
	kinds, all := make([]Command_Finish, len(results)), make([]Command, len(results))
	for i := 0; i < len(results); {
		cmds, size := make([]*Command, 0, len(results)-i), 0
		for ; i < len(results) && size < maxCallBytes/2; i++ {
			kinds[i].Finish, all[i].Kind = results[i], &kinds[i]
			cmds, size = append(cmds, &all[i]), size+all[i].ApproxSize()
		}
		outs, err := q.await(ctx, cmds, size)
		if err != nil {
			return err
		}
		for _, out := range outs {
			if first == nil && out.Code != Code_STALE {
				first = out.Err()
			}
		}
	}
	return first
}

// Begin confirms an attempt of a task with Unconfirmed. Run its code only if Begin returns nil.
func (q *Queue) Begin(ctx context.Context, b *Begin) error {
	return q.run(ctx, &Command{Kind: &Command_Begin{Begin: b}})
}

// Checkpoint stores the state of a running attempt on a majority of the nodes. It returns ErrStale like Finish,
// and ErrUpgradeNeeded below Level3. A call that fails may still take effect, so give the next checkpoint a higher
// number in any case: a number that was used for another state is refused with ErrConflict.
func (q *Queue) Checkpoint(ctx context.Context, c *Checkpoint) error {
	return q.run(ctx, &Command{Kind: &Command_Checkpoint{Checkpoint: c}})
}

// Requeue returns a task to the queue, so that it is assigned again.
func (q *Queue) Requeue(ctx context.Context, r *Requeue) error {
	return q.run(ctx, &Command{Kind: &Command_Requeue{Requeue: r}})
}

// NodeUp registers this boot of the node and returns the node's number.
func (q *Queue) NodeUp(ctx context.Context, n *NodeUp) (uint32, error) {
	out, err := q.Do(ctx, &Command{Kind: &Command_NodeUp{NodeUp: n}})
	return out.GetNode(), err
}

// NodeDown reports that a boot of a node runs no more tasks.
func (q *Queue) NodeDown(ctx context.Context, n *NodeDown) error {
	return q.run(ctx, &Command{Kind: &Command_NodeDown{NodeDown: n}})
}

// NodeDrain stops or resumes giving tasks to a node. It returns ErrStale if the boot is over,
// ErrNotFound if there is no such node, and ErrLastNode if no other node takes tasks.
func (q *Queue) NodeDrain(ctx context.Context, n *NodeDrain) error {
	return q.run(ctx, &Command{Kind: &Command_NodeDrain{NodeDrain: n}})
}

// NodeLabel adds labels to a node or removes some. It returns ErrNotFound if there is no such node,
// and ErrInvalid if a label is invalid or there are too many.
func (q *Queue) NodeLabel(ctx context.Context, n *NodeLabel) error {
	return q.run(ctx, &Command{Kind: &Command_NodeLabel{NodeLabel: n}})
}

// NodePacks updates the list of packs that a node can run. It returns ErrStale if the node has
// registered a later boot.
func (q *Queue) NodePacks(ctx context.Context, n *NodePacks) error {
	return q.run(ctx, &Command{Kind: &Command_NodePacks{NodePacks: n}})
}

// UserPut creates or changes a user. It returns ErrConflict if a user to create exists, ErrNotFound
// if a user to change does not, ErrNameReserved if a removed user had the name and u.Restore is not set,
// ErrLastAdmin if no administrator would be left, and ErrInvalid if the name or a permission is invalid or a
// new user has no password.
func (q *Queue) UserPut(ctx context.Context, u *UserPut) error {
	return q.run(ctx, &Command{Kind: &Command_UserPut{UserPut: u}})
}

// UserRemove removes a user. It returns ErrNotFound if there is no such user, and ErrLastAdmin if
// no administrator would be left.
func (q *Queue) UserRemove(ctx context.Context, name string) error {
	return q.run(ctx, &Command{Kind: &Command_UserRemove{UserRemove: &UserRemove{Name: name}}})
}

// SigningKeysPut replaces the keys that sign tokens. It returns ErrConflict if the current keys are
// not the version that the caller wants to replace.
func (q *Queue) SigningKeysPut(ctx context.Context, k *SigningKeysPut) error {
	return q.run(ctx, &Command{Kind: &Command_SigningKeysPut{SigningKeysPut: k}})
}

// SecretRotate moves the rotation of the cluster secret to its next phase, or ends it. It returns
// ErrConflict if the rotation is not at the version that the caller wants to replace.
func (q *Queue) SecretRotate(ctx context.Context, s *SecretRotate) error {
	return q.run(ctx, &Command{Kind: &Command_SecretRotate{SecretRotate: s}})
}

// PutLimit sets the limit of a task type, or changes it. It returns ErrInvalid if there are too
// many limits.
func (q *Queue) PutLimit(ctx context.Context, l *LimitPut) error {
	return q.run(ctx, &Command{Kind: &Command_LimitPut{LimitPut: l}})
}

// RemoveLimit removes the limit of a task type, or returns ErrNotFound.
func (q *Queue) RemoveLimit(ctx context.Context, taskType string) error {
	return q.run(ctx, &Command{Kind: &Command_LimitRemove{LimitRemove: &LimitRemove{Type: taskType}}})
}

// PackPut installs a release of a pack and makes it the current one. It returns ErrPackBusy if the
// pack is being removed, or unfinished tasks need too many of its releases.
func (q *Queue) PackPut(ctx context.Context, p *PackPut) error {
	return q.run(ctx, &Command{Kind: &Command_PackPut{PackPut: p}})
}

// PackUse makes another release of a pack the current one. It returns ErrNotFound if that release
// is not installed.
func (q *Queue) PackUse(ctx context.Context, p *PackUse) (*Outcome, error) {
	return q.Do(ctx, &Command{Kind: &Command_PackUse{PackUse: p}})
}

// PackRemove removes a release of a pack, or the whole pack. If unfinished tasks need it,
// PackRemove returns ErrPackBusy, and the outcome's Count is the number of those tasks. With Force
// the tasks fail instead, RemoveLimit of them in each command. If ctx ends in between, the leader
// completes the removal. The audit log records only the first command.
func (q *Queue) PackRemove(ctx context.Context, p *PackRemove) (*Outcome, error) {
	cmd := &PackRemove{Name: p.Name, Release: p.Release, Force: p.Force, Limit: RemoveLimit}
	out, err := q.do(ctx, &Command{Kind: &Command_PackRemove{PackRemove: cmd}})
	for err == nil && out.Count > 0 {
		cmd = &PackRemove{Name: p.Name, Release: p.Release, Force: true, Limit: RemoveLimit, Resume: true}
		out, err = q.do(WithActor(ctx, nil), &Command{Kind: &Command_PackRemove{PackRemove: cmd}})
		if errors.Is(err, ErrNotFound) { // the leader has completed the removal
			out, err = &Outcome{}, nil
		}
	}
	if err == nil {
		q.waitVisible(ctx)
	}
	return out, err
}

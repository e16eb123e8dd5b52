package fsm

import (
	"context"
	"errors"
)

// This file has a method of Queue for each frequent command, and says which errors it returns.

// Submit queues tasks, all or none. The outcome has their ids in the same order.
func (q *Queue) Submit(ctx context.Context, s *Submit) (*Outcome, error) {
	return q.Do(ctx, &Command{Kind: &Command_Submit{s}})
}

// Cancel revokes an unfinished task. If the task is finished, it returns ErrFinished, and the
// outcome has the task's status.
func (q *Queue) Cancel(ctx context.Context, id string) (*Outcome, error) {
	return q.Do(ctx, &Command{Kind: &Command_Cancel{&Cancel{Id: id}}})
}

// Delete deletes a finished task. It returns ErrUnfinished if the task is not finished,
// ErrInvalid if it belongs to a workflow, and ErrConflict if it is in the After of an unfinished task.
func (q *Queue) Delete(ctx context.Context, id string) error {
	return q.run(ctx, &Command_TaskDelete{&TaskDelete{Id: id}})
}

// Finish reports the outcome of an attempt. It returns ErrStale if the attempt is no longer the
// task's current one, or the task is finished. While nodes of an older release belong to the
// cluster, Finish clears WantsRetry, RetryAfterMs and Failure.Exception, which they do not know, and
// a task that asks to run again fails.
func (q *Queue) Finish(ctx context.Context, f *Finish) error {
	if (f.Again != nil || f.Aborted) && q.log.CheckLevel(&Command{Kind: &Command_Finish{f}}) != nil {
		if f.Again != nil && f.Error != nil {
			f.Error, f.Permanent = f.Error.withReason("the task cannot run again: "+ErrUpgradeNeeded.Error()), true
		}
		f.Again, f.Aborted = nil, false
	}
	if f.Error.GetException() != "" && q.log.CheckLevel(&Command{Kind: &Command_Finish{f}}) != nil {
		f.Error.Exception = ""
	}
	if f.WantsRetry && q.log.CheckLevel(&Command{Kind: &Command_Finish{f}}) != nil {
		f.WantsRetry, f.RetryAfterMs = false, 0
	}
	return q.run(ctx, &Command_Finish{f})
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
func (q *Queue) Begin(ctx context.Context, b *Begin) error { return q.run(ctx, &Command_Begin{b}) }

// Checkpoint stores the state of a running attempt on a majority of the nodes. It returns ErrStale like Finish,
// and ErrUpgradeNeeded below Level3. A call that fails may still take effect, so give the next checkpoint a higher
// number in any case: a number that was used for another state is refused with ErrConflict.
func (q *Queue) Checkpoint(ctx context.Context, c *Checkpoint) error {
	return q.run(ctx, &Command_Checkpoint{c})
}

// Requeue returns a task to the queue, so that it is assigned again.
func (q *Queue) Requeue(ctx context.Context, r *Requeue) error {
	return q.run(ctx, &Command_Requeue{r})
}

// NodeUp registers this boot of the node and returns the node's number.
func (q *Queue) NodeUp(ctx context.Context, n *NodeUp) (uint32, error) {
	out, err := q.Do(ctx, &Command{Kind: &Command_NodeUp{n}})
	return out.GetNode(), err
}

// NodeDown reports that a boot of a node runs no more tasks.
func (q *Queue) NodeDown(ctx context.Context, n *NodeDown) error {
	return q.run(ctx, &Command_NodeDown{n})
}

// NodeDrain stops or resumes giving tasks to a node. It returns ErrStale if the boot is over,
// ErrNotFound if there is no such node, and ErrLastNode if no other node takes tasks.
func (q *Queue) NodeDrain(ctx context.Context, n *NodeDrain) error {
	return q.run(ctx, &Command_NodeDrain{n})
}

// NodeLabel adds labels to a node or removes some. It returns ErrNotFound if there is no such node,
// and ErrInvalid if a label is invalid or there are too many.
func (q *Queue) NodeLabel(ctx context.Context, n *NodeLabel) error {
	return q.run(ctx, &Command_NodeLabel{n})
}

// NodePacks updates the list of packs that a node can run. It returns ErrStale if the node has
// registered a later boot.
func (q *Queue) NodePacks(ctx context.Context, n *NodePacks) error {
	return q.run(ctx, &Command_NodePacks{n})
}

// UserPut creates or changes a user. It returns ErrConflict if a user to create exists, ErrNotFound
// if a user to change does not, ErrNameReserved if a removed user had the name and u.Restore is not set,
// ErrLastAdmin if no administrator would be left, and ErrInvalid if the name or a permission is invalid or a
// new user has no password.
func (q *Queue) UserPut(ctx context.Context, u *UserPut) error {
	return q.run(ctx, &Command_UserPut{u})
}

// UserRemove removes a user. It returns ErrNotFound if there is no such user, and ErrLastAdmin if
// no administrator would be left.
func (q *Queue) UserRemove(ctx context.Context, name string) error {
	return q.run(ctx, &Command_UserRemove{&UserRemove{Name: name}})
}

// SigningKeysPut replaces the keys that sign tokens. It returns ErrConflict if the current keys are
// not the version that the caller wants to replace.
func (q *Queue) SigningKeysPut(ctx context.Context, k *SigningKeysPut) error {
	return q.run(ctx, &Command_SigningKeysPut{k})
}

// SecretRotate moves the rotation of the cluster secret to its next phase, or ends it. It returns
// ErrConflict if the rotation is not at the version that the caller wants to replace.
func (q *Queue) SecretRotate(ctx context.Context, s *SecretRotate) error {
	return q.run(ctx, &Command_SecretRotate{s})
}

// PutLimit sets the limit of a task type, or changes it. It returns ErrInvalid if there are too
// many limits.
func (q *Queue) PutLimit(ctx context.Context, l *LimitPut) error {
	return q.run(ctx, &Command_LimitPut{l})
}

// RemoveLimit removes the limit of a task type, or returns ErrNotFound.
func (q *Queue) RemoveLimit(ctx context.Context, taskType string) error {
	return q.run(ctx, &Command_LimitRemove{&LimitRemove{Type: taskType}})
}

// PackPut installs a release of a pack and makes it the current one. It returns ErrPackBusy if the
// pack is being removed, or unfinished tasks need too many of its releases.
func (q *Queue) PackPut(ctx context.Context, p *PackPut) error {
	return q.run(ctx, &Command_PackPut{p})
}

// PackUse makes another release of a pack the current one. It returns ErrNotFound if that release
// is not installed.
func (q *Queue) PackUse(ctx context.Context, p *PackUse) (*Outcome, error) {
	return q.Do(ctx, &Command{Kind: &Command_PackUse{p}})
}

// PackRemove removes a release of a pack, or the whole pack. If unfinished tasks need it,
// PackRemove returns ErrPackBusy, and the outcome's Count is the number of those tasks. With Force
// the tasks fail instead, RemoveLimit of them in each command. If ctx ends in between, the leader
// completes the removal. The audit log records only the first command.
func (q *Queue) PackRemove(ctx context.Context, p *PackRemove) (*Outcome, error) {
	cmd := &PackRemove{Name: p.Name, Release: p.Release, Force: p.Force, Limit: RemoveLimit}
	out, err := q.do(ctx, &Command{Kind: &Command_PackRemove{cmd}})
	for err == nil && out.Count > 0 {
		cmd = &PackRemove{Name: p.Name, Release: p.Release, Force: true, Limit: RemoveLimit, Resume: true}
		out, err = q.do(WithActor(ctx, nil), &Command{Kind: &Command_PackRemove{cmd}})
		if errors.Is(err, ErrNotFound) { // the leader has completed the removal
			out, err = &Outcome{}, nil
		}
	}
	if err == nil {
		q.waitVisible(ctx)
	}
	return out, err
}

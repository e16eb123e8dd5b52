package httpapi

import (
	"context"
	"errors"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

// deleteTask is DELETE /task/:id. It deletes a finished task with its result, its log and its files.
func (c *call) deleteTask() (any, error) {
	id := c.params.ByName("id")
	if p := c.mayChangeAny("delete"); p != nil {
		return nil, p
	}
	t, err := c.finishedTask(id, "deleted")
	if err != nil {
		return nil, err
	}
	if p := c.mayChangeTask(t, "delete"); p != nil {
		return nil, p
	}
	ctx, cancel := c.context()
	defer cancel()
	if err := c.deleteOne(c.withActor(ctx), id); err != nil {
		return nil, ofWrite(err, id)
	}
	return wire.Deleted{ID: id, Status: "DELETED"}, nil
}

// errOfWorkflow is why a task of a workflow cannot be deleted: other steps may need its result.
var errOfWorkflow = fsm.ErrConflict.WithMessage("This task belongs to a workflow. Delete the whole workflow with " +
	"DELETE /workflows/:id or `pytasks workflow rm`.")

// deleteOne deletes a task that existed a moment ago. It succeeds if the task is already gone:
// another request has deleted it, or an earlier try of this one.
func (c *call) deleteOne(ctx context.Context, id string) error {
	err := c.api.Tasks.Delete(ctx, id)
	switch {
	case errors.Is(err, fsm.ErrNotFound):
		return nil
	case errors.Is(err, fsm.ErrInvalid):
		return errOfWorkflow
	}
	return err
}

// deleteWorkflow is DELETE /workflows/:id. It deletes a finished workflow with the tasks of all its runs.
func (c *call) deleteWorkflow() (any, error) {
	w, err := c.changeableWorkflow("delete", Linearizable)
	if err != nil {
		return nil, err
	}
	id := fsm.Key(w.Key).String()
	if !w.Status.Final() {
		return nil, c.refuseUnfinished(w.Workflow)
	}
	if c.api.State == nil {
		return nil, ofWrite(fsm.ErrUpgradeNeeded)
	}
	// A large workflow needs many commands, and each has the time of a request.
	err = c.api.State.DeleteWorkflow(c.r.Context(), w.Workflow,
		func(_ context.Context, command *fsm.Command) (*fsm.Outcome, error) {
			c.extendDeadline(c.api.WriteTimeout)
			ctx, cancel := c.context()
			defer cancel()
			return c.api.Do(c.withActor(ctx), command)
		})
	switch code := codeOf(err); {
	case err == nil, code == wire.CodeNotFound: // another request or a purge was faster
		return wire.Deleted{ID: id, Status: "DELETED"}, nil
	case code == wire.CodeUnfinished, errors.Is(err, fsm.ErrConflict):
		return nil, &problem{code: "conflict", message: "The workflow was run again during this request."}
	default:
		return nil, ofChange(err, "Some of its tasks may be gone. Send the request again to delete the rest.")
	}
}

// deleteMany is POST /tasks/delete.
func (c *call) deleteMany() (any, error) {
	r, err := c.changeMany("delete", finished, c.deleteOne)
	if err != nil {
		return nil, err
	}
	return wire.DeletedMany{Deleted: r.changed, Skipped: r.skipped, NextCursor: r.next}, nil
}

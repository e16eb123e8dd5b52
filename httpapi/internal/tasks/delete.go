package tasks

import (
	"context"
	"errors"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// deleteTask is DELETE /task/:id. It deletes a finished task with its result, its log and its files.
func (a *API) deleteTask(c *rest.Call) (any, error) {
	id := c.Param("id")
	if p := MayChangeAny(c, "delete"); p != nil {
		return nil, p
	}
	t, err := a.finishedTask(c, id, "deleted")
	if err != nil {
		return nil, err
	}
	if p := mayChangeTask(c, t, "delete"); p != nil {
		return nil, p
	}
	if err := a.deleteOne(c.WriteContext(), id); err != nil {
		return nil, problem.OfWrite(err, id)
	}
	return wire.Deleted{ID: id, Status: "DELETED"}, nil
}

// errOfWorkflow is why a task of a workflow cannot be deleted: other steps may need its result.
var errOfWorkflow = fsm.ErrConflict.WithMessage("This task belongs to a workflow. Delete the whole workflow with " +
	"DELETE /workflows/:id or `pytasks workflow rm`.")

// deleteOne deletes a task that existed a moment ago. It succeeds if the task is already gone:
// another request has deleted it, or an earlier try of this one.
func (a *API) deleteOne(ctx context.Context, id string) error {
	err := a.Tasks.Delete(ctx, id)
	switch {
	case errors.Is(err, fsm.ErrNotFound):
		return nil
	case errors.Is(err, fsm.ErrInvalid):
		return errOfWorkflow
	}
	return err
}

// deleteMany is POST /tasks/delete.
func (a *API) deleteMany(c *rest.Call) (any, error) {
	r, err := a.changeMany(c, "delete", Finished, a.deleteOne)
	if err != nil {
		return nil, err
	}
	return wire.DeletedMany{Deleted: r.changed, Skipped: r.skipped, NextCursor: r.next}, nil
}

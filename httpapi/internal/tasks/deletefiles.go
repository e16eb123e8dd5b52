package tasks

import (
	"errors"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// deleteFiles is POST /tasks/files/delete. It skips the tasks that do not exist for the caller, or must keep their
// files, so repeating it is safe.
func (a *API) deleteFiles(c *rest.Call) (any, error) {
	if c.TokenProblem != nil {
		return nil, c.TokenProblem
	}
	var body wire.FilesToDelete
	if err := c.ReadStruct(&body); err != nil {
		return nil, err
	}
	if len(body.IDs) == 0 || len(body.IDs) > fsm.MaxFilesDelete {
		return nil, problem.Newf(wire.CodeBadRequest, "Send from 1 to %d ids.", fsm.MaxFilesDelete)
	}
	cmd, consistency := new(fsm.FilesDelete), rest.Linearizable
	for _, id := range body.IDs {
		t, err := a.Tasks.Task(c.Context(), id, consistency)
		consistency = rest.Stale // the first read has waited for the newest state
		if err != nil && !errors.Is(err, fsm.ErrNotFound) {
			return nil, err
		}
		if err != nil || !c.MaySee(t) || !t.HasOwnFiles() {
			continue
		}
		if p := mayChangeTask(c, t, "delete"); p != nil {
			return nil, p
		}
		cmd.Ids = append(cmd.Ids, id)
	}
	if len(cmd.Ids) == 0 {
		return wire.FilesDeleted{}, nil
	}
	if a.Do == nil {
		return nil, problem.OfWrite(fsm.ErrUpgradeNeeded)
	}
	out, err := a.Do(c.WriteContext(), &fsm.Command{Kind: &fsm.Command_FilesDelete{FilesDelete: cmd}})
	if err != nil {
		return nil, problem.OfChange(err, repeatIt)
	}
	return wire.FilesDeleted{Tasks: int(out.Count)}, nil
}

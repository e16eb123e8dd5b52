package tasks

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
)

// maxStaying is how many bytes of an Executor's args or result may stay.
const maxStaying = 8 << 10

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
		if err != nil || !c.MaySee(t) {
			continue
		}
		stays := &fsm.TaskRest{Id: id}
		// A custom id may name another task by the time of the change.
		if t.CustomId == "" && a.Rules.RunsCode(t.Type, t.Release) {
			stays.Args, stays.Result = a.withoutData(c, t.Args, t.ArgsBlob), a.withoutData(c, t.Result, t.ResultBlob)
		}
		if !stays.Shrinks(t) {
			continue
		}
		if p := mayChangeTask(c, t, "delete"); p != nil {
			return nil, p
		}
		cmd.Tasks = append(cmd.Tasks, stays)
	}
	if len(cmd.Tasks) == 0 {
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

// withoutData returns the args or the result of an Executor's task without "data", its last member, which has the
// pickles. The preview stays. It returns nil for small or other values, and for one that it cannot read.
func (a *API) withoutData(c *rest.Call, value []byte, blob *fsm.Blob) []byte {
	if blob == nil && len(value) <= maxStaying {
		return nil
	}
	if blob != nil {
		r, err := a.Tasks.Blob(c.Context(), blob)
		if err != nil {
			return nil // it stays until the task goes
		}
		defer r.Close()
		value, _ = io.ReadAll(io.LimitReader(r, maxStaying))
	}
	preview, _, hasData := bytes.Cut(value[:min(len(value), maxStaying)], []byte(`,"data":`))
	if value = slices.Concat(preview, []byte("}")); !hasData || !json.Valid(value) {
		return nil
	}
	return value
}

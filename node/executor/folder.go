package executor

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// Folder is the folder of one attempt.
type Folder interface {
	taskpacks.Folder
	// Changes returns the files in which the code's changes were saved through taskpacks.Call.Files.
	Changes() []taskpacks.File
	// Close lets the node remove the folder.
	Close()
}

// loadFolder fetches the folder of an attempt. If that cannot work on any node, it sets a.wrongInput.
func (e *Executor) loadFolder(ctx context.Context, a *attempt) (err error) {
	if e.cfg.Folders == nil {
		a.wrongInput = errors.New("this node cannot give tasks a folder")
		return nil
	}
	if a.folder, err = e.cfg.Folders(ctx, a.task); err == nil || ctx.Err() != nil {
		return err
	}
	if !errors.Is(err, fsm.ErrValueLost) && a.task.GivenBack == 0 { // another node may have room
		return err
	}
	a.wrongInput = fmt.Errorf("the folder did not arrive on node %s: %w", e.cfg.Node, err)
	return nil
}

// addEarlierSaves lets a program read what the programs among its inputs have changed in their folders.
func (a *attempt) addEarlierSaves() {
	for i := 0; i < len(a.inputs.list) && a.task.Program; i++ {
		var save []taskpacks.File
		for _, f := range a.inputs.list[i].Files {
			if f.Type == taskpacks.ChangesType || f.Name == wire.ProgramFilesName {
				a.files = append(slices.Clip(a.files), f)
				save = append(save, taskpacks.File{Digest: hex.EncodeToString(f.Blob.Digest), Name: f.Name})
			}
		}
		if len(save) > 0 && save[len(save)-1].Name == wire.ProgramFilesName {
			a.inputs.saves = append(a.inputs.saves, save)
		}
	}
}

// withChanges adds to an outcome what the code has changed in its folder.
func (a *attempt) withChanges(f *fsm.Finish, files *attemptFiles) *fsm.Finish {
	if a.folder == nil {
		return f
	}
	known := files.known()
	for _, ref := range a.folder.Changes() {
		f.Files = append(f.Files, newFile(findFile(known, ref).Blob, ref.Name, ref.Type))
	}
	if len(f.Files) > fsm.MaxFiles {
		return failure(taskpacks.Permanent(fmt.Errorf("with the changes in its folder, the result has more than %d files",
			fsm.MaxFiles)), nil)
	}
	return f
}

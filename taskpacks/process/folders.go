package process

import (
	"context"
	"fmt"
	"os"

	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/internal/scratch"
	"pytasks/taskpacks/sandbox"
)

// Folder is a working directory that the node fills before a program runs, and reads afterwards.
type Folder = launch.Folder

// NewFolder creates an empty Folder. The caller must call Remove.
func (h *Host) NewFolder() (*Folder, error) {
	return launch.NewFolder(h.space, h.cfg.Sandbox.NewTaskUser())
}

// NewFolderFor is NewFolder for the call of ctx. If that has a taskpacks.Folder, GiveTo makes a program start in there
// instead, and SaveChanges stores what it has changed.
func (h *Host) NewFolderFor(ctx context.Context) (*Folder, error) {
	return launch.NewFolderFor(ctx, h.space)
}

// Clear empties a folder, or creates it. Before that, it kills the processes that Hosts with their
// Dir in this folder left running when their node was killed.
func Clear(dir string) error {
	if real, err := RealPath(dir); err == nil {
		procgroup.KillLeftovers(real)
	}
	if err := scratch.RemoveAll(dir); err != nil {
		return fmt.Errorf("clear %s: %w", dir, err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create %s: %w", dir, err)
	}
	return nil
}

// MakeFolder creates a folder for programs that run as a user: see NewUser. The user must not own
// the folder around it. Otherwise, a program could replace the new folder with a link, and the node
// would give away another file.
func MakeFolder(path string, user sandbox.User) error {
	return scratch.MakeFolder(path, user, int(user), int(user))
}

// RealPath returns the absolute path of an existing file or folder, without links. Use it once for each folder that
// processes get.
func RealPath(path string) (string, error) { return scratch.RealPath(path) }

// ErrNoExec means that programs and libraries cannot be loaded from a file system.
var ErrNoExec = scratch.ErrNoExec

// CheckExecutable returns an error that wraps ErrNoExec if programs cannot be loaded from a file or folder.
func CheckExecutable(path string) error { return scratch.CheckExecutable(path) }

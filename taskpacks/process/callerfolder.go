package process

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

// This file gives processes the folder of their caller: see taskpacks.Folder.

// minIdleToFree keeps two programs that run in one folder from ending each other's workers between their calls.
const minIdleToFree = 250 * time.Millisecond

var errSharedFolder = taskpacks.Permanent(&taskpacks.Error{
	Reason: taskpacks.ReasonError, Type: "FileError", Aborted: true,
	Message: "calls that share a process cannot have a folder, because the node could not tell whose files are whose: " +
		"remove the option concurrency, or call the task with options(folder=False)",
})

// callerFolder is the folder of one process.
type callerFolder struct {
	taskpacks.FolderCopy
	workDir   string // of the first call, on the caller's machine
	isMounted bool   // the process sees the folder at the caller's path; set when it starts
	outside   outsideWrites
}

// newCallerFolder returns the folder for the call of ctx, or nil if it has none.
func newCallerFolder(ctx context.Context) (*callerFolder, error) {
	call, _ := taskpacks.CallFrom(ctx)
	if call.Folder == nil {
		return nil, nil
	}
	own, err := call.Folder.NewCopy(ctx)
	if err != nil {
		return nil, err
	}
	return &callerFolder{FolderCopy: own, workDir: call.Folder.WorkDir()}, nil
}

// freeFolder ends an idle worker whose copy the folder of ctx wants, and waits until that is free.
func (h *Host) freeFolder(ctx context.Context) {
	call, _ := taskpacks.CallFrom(ctx)
	if call.Folder == nil {
		return
	}
	isFound := false
	for _, w := range h.removeIdle(func(w *worker) bool {
		isWanted := !isFound && time.Since(w.idleAt) > minIdleToFree && call.Folder.Wants(w.kind.folder)
		isFound = isFound || isWanted
		return isWanted
	}) {
		<-w.cleanedUp
	}
}

// taskUser returns the user for a process that has a folder, which may be nil.
func (h *Host) taskUser(f *callerFolder) sandbox.User {
	if f == nil {
		return h.cfg.Sandbox.NewTaskUser()
	}
	return sandbox.User(f.Place().User)
}

// allow adds the folder to what a process may use.
func (f *callerFolder) allow(a *sandbox.Access) {
	place := f.Place()
	if place.Top == "" {
		return
	}
	a.Read, a.Write = append(a.Read, place.Top), append(slices.Clip(a.Write), place.Top+place.Path, place.Notes)
	a.Show, a.ShowAt = place.Top+place.Path, place.Path
}

// adapt makes a program start in the folder. If that is not at the caller's path, it changes the path in its arguments.
func (f *callerFolder) adapt(p *Program, isMounted bool) {
	place := f.Place()
	f.isMounted = isMounted
	p.Dir = f.pathOf(f.workDir)
	p.Env = append(slices.Clip(p.Env), "_PYTASKS_FOLDER="+place.Path, "_PYTASKS_FOLDER_TOP="+place.Top,
		"_PYTASKS_FOLDER_NOTES="+place.Notes)
	if !isMounted && p.translates {
		path := regexp.MustCompile(`(^|[^\w./~-])` + regexp.QuoteMeta(place.Path) + `($|[^\w.-])`)
		p.Argv = slices.Clone(p.Argv)
		for i := 1; i < len(p.Argv); i++ {
			for range 2 { // in "/a /a/b", the first match takes the space that the second one needs
				p.Argv[i] = path.ReplaceAllString(p.Argv[i], "${1}"+strings.ReplaceAll(place.Top+place.Path, "$", "$$")+"${2}")
			}
		}
	}
}

// pathOf returns where the process finds a folder of the caller's machine.
func (f *callerFolder) pathOf(dir string) string {
	if place := f.Place(); !f.isMounted || !strings.HasPrefix(dir+"/", place.Path+"/") {
		return place.Top + dir
	}
	return dir
}

// beginCall returns the working directory for the call of ctx, or "" if f is nil.
func (f *callerFolder) beginCall(ctx context.Context, pid int) (string, error) {
	if f == nil {
		return "", nil
	}
	call, _ := taskpacks.CallFrom(ctx)
	f.outside.take() // those of the last call, or of the import
	return f.pathOf(call.Folder.WorkDir()), f.Begin(ctx, pid)
}

// copy returns nil if f is nil.
func (f *callerFolder) copy() taskpacks.FolderCopy {
	if f == nil {
		return nil
	}
	return f.FolderCopy
}

func (f *callerFolder) release() {
	if f != nil {
		f.Release()
		f.outside.file.Close()
	}
}

// NewFolderFor is NewFolder for the call of ctx. If that has a taskpacks.Folder, GiveTo makes a program start in there
// instead, and SaveChanges stores what it has changed.
func (h *Host) NewFolderFor(ctx context.Context) (*Folder, error) {
	caller, err := newCallerFolder(ctx)
	if err != nil {
		return nil, err
	}
	var f *Folder
	if _, err = caller.beginCall(ctx, 0); err == nil {
		f, err = h.folderFor(h.taskUser(caller))
	}
	if err != nil {
		caller.release()
		return nil, err
	}
	f.caller = caller
	return f, nil
}

// SaveChanges stores what a program that has exited has changed in its caller's folder. outcome is its error.
func (f *Folder) SaveChanges(ctx context.Context, outcome error) error {
	failed, _ := errors.AsType[*taskpacks.Error](outcome)
	if f.caller == nil || outcome != nil && (failed == nil || failed.Reason != taskpacks.ReasonError) {
		return nil // its files may be incomplete
	}
	return f.caller.End(ctx, 0, outcome)
}

// Saver returns the copy of the caller's folder, or nil if there is none.
func (f *Folder) Saver() (saver taskpacks.FolderSaver) {
	if f.caller != nil {
		saver, _ = f.caller.FolderCopy.(taskpacks.FolderSaver)
	}
	return saver
}

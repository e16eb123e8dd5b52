package launch

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/scratch"
	"pytasks/taskpacks/sandbox"
)

// This file gives processes the folder of their caller: see taskpacks.Folder.

// CallerFolder is the folder of one process.
type CallerFolder struct {
	taskpacks.FolderCopy
	workDir   string // of the first call, on the caller's machine
	isMounted bool   // the process sees the folder at the caller's path; set when it starts
	outside   outsideWrites
}

// NewCallerFolder returns the folder for the call of ctx, or nil if it has none.
func NewCallerFolder(ctx context.Context) (*CallerFolder, error) {
	call, _ := taskpacks.CallFrom(ctx)
	if call.Folder == nil {
		return nil, nil
	}
	own, err := call.Folder.NewCopy(ctx)
	if err != nil {
		return nil, err
	}
	return &CallerFolder{FolderCopy: own, workDir: call.Folder.WorkDir()}, nil
}

// User returns the user for a process that has this folder, which may be nil.
func (f *CallerFolder) User(box *sandbox.Sandbox) sandbox.User {
	if f == nil {
		return box.NewTaskUser()
	}
	return sandbox.User(f.Place().User)
}

// allow adds the folder to what a process may use.
func (f *CallerFolder) allow(a *sandbox.Access) {
	place := f.Place()
	if place.Top == "" {
		return
	}
	a.Read, a.Write = append(a.Read, place.Top), append(slices.Clip(a.Write), place.Top+place.Path, place.Notes)
	a.Show, a.ShowAt = place.Top+place.Path, place.Path
	a.ReadOnly = f.data()
}

// dataFolder is a taskpacks.FolderCopy that may have folders which calls only read.
type dataFolder interface {
	Data() []sandbox.Shown
	// OwnData puts each at Top + At, for a process without mounts.
	OwnData() error
}

func (f *CallerFolder) data() []sandbox.Shown {
	if folder, ok := f.FolderCopy.(dataFolder); ok {
		return folder.Data()
	}
	return nil
}

// adapt makes a program start in the folder. If that is not at the caller's path, it changes the path in its arguments.
func (f *CallerFolder) adapt(p *Spec, isMounted bool) error {
	place := f.Place()
	f.isMounted = isMounted
	p.Dir = f.pathOf(f.workDir)
	p.Env = append(slices.Clip(p.Env), "_PYTASKS_FOLDER="+place.Path, "_PYTASKS_FOLDER_TOP="+place.Top,
		"_PYTASKS_FOLDER_NOTES="+place.Notes)
	if !isMounted && p.translates {
		folders := regexp.QuoteMeta(place.Path)
		for _, data := range f.data() {
			folders += "|" + regexp.QuoteMeta(data.At)
		}
		path := regexp.MustCompile(`(^|[^\w./~-])(` + folders + `)($|[^\w.-])`)
		p.Argv = slices.Clone(p.Argv)
		for i := 1; i < len(p.Argv); i++ {
			for range 2 { // in "/a /a/b", the first match takes the space that the second one needs
				p.Argv[i] = path.ReplaceAllString(p.Argv[i], "${1}"+strings.ReplaceAll(place.Top, "$", "$$")+"${2}${3}")
			}
		}
	}
	if isMounted || f.data() == nil {
		return nil
	}
	return f.FolderCopy.(dataFolder).OwnData()
}

// pathOf returns where the process finds a folder of the caller's machine.
func (f *CallerFolder) pathOf(dir string) string {
	if place := f.Place(); !f.isMounted || !strings.HasPrefix(dir+"/", place.Path+"/") {
		return place.Top + dir
	}
	return dir
}

// BeginCall returns the working directory for the call of ctx, or "" if f is nil.
func (f *CallerFolder) BeginCall(ctx context.Context, pid int) (string, error) {
	if f == nil {
		return "", nil
	}
	call, _ := taskpacks.CallFrom(ctx)
	f.outside.take() // those of the last call, or of the import
	return f.pathOf(call.Folder.WorkDir()), f.Begin(ctx, pid)
}

// copy returns nil if f is nil.
func (f *CallerFolder) copy() taskpacks.FolderCopy {
	if f == nil {
		return nil
	}
	return f.FolderCopy
}

// Close releases the folder, which may be nil.
func (f *CallerFolder) Close() {
	if f != nil {
		f.Release()
		f.outside.file.Close()
	}
}

// NewFolderFor implements process.Host.NewFolderFor.
func NewFolderFor(ctx context.Context, space *scratch.Space) (*Folder, error) {
	caller, err := NewCallerFolder(ctx)
	if err != nil {
		return nil, err
	}
	var f *Folder
	if _, err = caller.BeginCall(ctx, 0); err == nil {
		f, err = NewFolder(space, caller.User(space.Sandbox))
	}
	if err != nil {
		caller.Close()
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

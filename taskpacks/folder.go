package taskpacks

import (
	"context"
	"errors"
	"time"
)

// ErrOldFile is what FolderCopy.Begin returns if the call needs a new process.
var ErrOldFile = errors.New("the worker has an earlier version of a file open")

// ChangesType is the media type of the files that say what a call has changed in its Folder.
const ChangesType = "application/vnd.pytasks.changes"

// Folder is the folder of the program that has sent a call, as it was then. Package process gives it to the code.
type Folder interface {
	// Group is the same for the calls that may use the same FolderCopy, one after the other.
	Group() string
	// Family is the same for the groups of all starts of a program. A FolderCopy can move from one to the next.
	Family() string
	// Wants reports whether NewCopy would be much faster with the FolderCopy of another group.
	Wants(group string) bool
	// WorkDir returns the caller's working directory, as an absolute path of the caller's machine.
	WorkDir() string
	// NewCopy returns the folder for a process that is about to start. The caller must call Release.
	NewCopy(ctx context.Context) (FolderCopy, error)
}

// FolderCopy is a Folder on the node's disk, for one process and its children. Each ctx has the Call.
type FolderCopy interface {
	// Place says where it is.
	Place() FolderPlace
	// Watch must run on the thread that is about to start the process. It changes that thread for good.
	Watch()
	// Begin makes the copy what a call must see. pid is that of the process, or 0 if it has not started.
	Begin(ctx context.Context, pid int) error
	// End stores what the call has changed. outcome is its error. pid is 0 if no process is left.
	End(ctx context.Context, pid int, outcome error) error
	// Release gives the copy back when no process is left.
	Release()
}

// Outside says how the node learns what a call reads on its disks.
type Outside struct {
	// NewWatch is for a process that is about to start. own are the paths that the node has given it.
	NewWatch func(own []string) OutsideWatch
	Group    string // only calls of one group may share a process; never empty
	Start    string // see OutsideWatch.IsOutdated
}

// OutsideWatch notes what one process and its children read on the node's disks, outside of a FolderCopy.
type OutsideWatch interface {
	// Start must run on the thread that is about to start the process, before FolderCopy.Watch. folder may be nil.
	Start(folder FolderCopy, hasOwnUser bool)
	// IsOutdated runs before each call of a worker, and reports whether that needs a new one. It looks at the files
	// whenever start changes.
	IsOutdated(start string) bool
	// Describe returns Usage.Outside for a call that has ended.
	Describe(id string, hasSucceeded bool) string
	// Stop ends the watching when no process is left.
	Stop()
}

// Fork is a process that a template is making, and that has not run any code of a task.
type Fork interface {
	// Listen gives it a seccomp filter with these flags, and returns the descriptor of the listener.
	Listen(flags uintptr, filter []byte) (listener int, err error)
	// PID returns the id of the process, or 0 until that is known.
	PID() int
}

// ErrBeingWritten means that a later moment would be better for a save.
var ErrBeingWritten = errors.New("a process is in the middle of writing a file")

// Writes says which files of a program may be half written.
type Writes struct {
	// Open has the paths that are open for writing, except for appends and databases. The value is true if SIGINT will
	// leave the file whole: its processes handle that signal, and only update a file that they have found.
	Open map[string]bool
	// Since, unless it is zero, adds the files that were written from then on, if nobody knows whether they were closed.
	Since time.Time
	// WasStopped says that the program did not end by itself.
	WasStopped bool
	// ForRestart makes a save fail with ErrBeingWritten if any of these is not a log.
	ForRestart bool
}

// FolderSaver is a FolderCopy for a submitted program, which saves it many times instead of calling End.
type FolderSaver interface {
	// Save stores all changes so far. The last ones become those of the task. pids are the program's processes, which must
	// be stopped. With mayWait, the error may be ErrBeingWritten.
	Save(ctx context.Context, pids []int, mayWait bool) ([]File, error)
	// Restore applies a result of Save before the process starts. It returns the paths that were only appended to.
	Restore(ctx context.Context, save []File) (appended []string, err error)
}

// WholeSaver is a FolderSaver that can also leave out the files that a process had open when it was killed.
type WholeSaver interface {
	FolderSaver
	// Look returns what some processes of the program and their descendants are writing. It may run beside a save. Unless
	// isAlive, the first process has ended or one is ending, so files are closed that may not be whole.
	Look(pids []int) (w Writes, isAlive bool)
	// SaveWhole is Save. The files in w keep their last whole versions, and their content gets the paths in aside. That is
	// nil if nothing has changed since the last save.
	SaveWhole(ctx context.Context, pids []int, w Writes) (save []File, aside []string, err error)
	// Inherit applies Call.Earlier before Restore. These files do not count as changes.
	Inherit(ctx context.Context, saves [][]File) error
}

// FolderPlace says where a FolderCopy is.
type FolderPlace struct {
	Path  string // of the folder on the caller's machine
	Top   string // the copy is at Top + Path; "" if the node has the caller's own folder
	User  uint32 // the sandbox.User that the process must run as
	Notes string // a file in which the process should note what it opens for writing, unless it is read-only
}

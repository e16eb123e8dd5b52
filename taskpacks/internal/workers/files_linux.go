package workers

import (
	"errors"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// MoveTo gives the file to the node, under a new name in a folder that tasks cannot write to. It fails if
// a process could still change the content. The file stays open and readable in any case.
func (f *valueFile) MoveTo(path string) error {
	fd := int(f.Fd())
	// By descriptor, because the worker can replace the name with a link to another file.
	err := unix.Linkat(unix.AT_FDCWD, "/proc/self/fd/"+strconv.Itoa(fd), unix.AT_FDCWD, path, unix.AT_SYMLINK_FOLLOW)
	if err != nil {
		return &os.LinkError{Op: "link", Old: f.Name(), New: path, Err: err}
	}
	if err := f.takeOver(fd); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// takeOver ends the worker's access to a file that has got its new name.
func (f *valueFile) takeOver(fd int) error {
	// The count is checked before the owner changes, because the file may be in use elsewhere, and again
	// afterwards, because the worker may still be running.
	hasOneName := func() bool {
		var info unix.Stat_t
		return unix.Fstat(fd, &info) == nil && info.Nlink == 1
	}
	if f.root.Remove(f.name) != nil || !hasOneName() {
		return errOtherName
	}
	if err := errors.Join(f.Chown(os.Geteuid(), os.Getegid()), f.Chmod(0o600)); err != nil {
		return err
	}
	if !hasOneName() {
		return errOtherName
	}
	// The kernel refuses this lease while any process has the file open or mapped for writing.
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, unix.F_RDLCK); err != nil {
		return err
	}
	_, err := unix.FcntlInt(uintptr(fd), unix.F_SETLEASE, unix.F_UNLCK)
	return err
}

var errOtherName = errors.New("the file has another name")

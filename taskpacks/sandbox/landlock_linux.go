package sandbox

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Versions of Landlock that added what we use; see
// https://docs.kernel.org/userspace-api/landlock.html.
const (
	landlockRefer    = 2 // moving files between folders, Linux 5.19
	landlockTruncate = 3 // Linux 6.2
	landlockScopes   = 6 // signals and abstract sockets, Linux 6.12
	landlockSockets  = 9 // sockets with a path
)

// signalErratum is the bit of a bug fix. Without the fix, a thread that restricts its signals
// cannot send any to the other threads of its process, and Go needs that for its garbage collector.
const signalErratum = 1 << 1

const (
	readAccess   = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR
	deviceAccess = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE
	sharedAccess = deviceAccess | unix.LANDLOCK_ACCESS_FS_TRUNCATE | unix.LANDLOCK_ACCESS_FS_MAKE_REG |
		unix.LANDLOCK_ACCESS_FS_REMOVE_FILE
	writeAccess = readAccess | sharedAccess | unix.LANDLOCK_ACCESS_FS_REMOVE_DIR | unix.LANDLOCK_ACCESS_FS_MAKE_DIR |
		unix.LANDLOCK_ACCESS_FS_MAKE_SOCK | unix.LANDLOCK_ACCESS_FS_MAKE_FIFO | unix.LANDLOCK_ACCESS_FS_MAKE_SYM |
		unix.LANDLOCK_ACCESS_FS_REFER | unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX

	// fileAccess is the part that a rule for a single file may have.
	fileAccess = unix.LANDLOCK_ACCESS_FS_EXECUTE | deviceAccess | unix.LANDLOCK_ACCESS_FS_TRUNCATE |
		unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX

	// handledAccess is what a process must not do without a rule. Commands to devices (IOCTL_DEV)
	// are missing, because a device that may be opened may also be used.
	handledAccess = writeAccess | unix.LANDLOCK_ACCESS_FS_MAKE_CHAR | unix.LANDLOCK_ACCESS_FS_MAKE_BLOCK
)

// landlock is the version of Landlock that the kernel supports, and its settings.
type landlock struct {
	version int    // 0 if there is none
	err     error  // why there is none
	handled uint64 // what needs a rule
	scoped  uint64 // what is possible only inside the sandbox
}

// findLandlock asks the kernel. limit is Config.MaxLandlock.
func findLandlock(limit int) (l landlock) {
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if limit == NoLandlock {
		errno = unix.ENOSYS
	} else if limit > 0 {
		version = min(version, uintptr(limit))
	}
	if errno != 0 {
		l.err = errno
		return l
	}
	l.version, l.handled = int(version), handledAccess
	if l.version < landlockRefer {
		l.handled &^= unix.LANDLOCK_ACCESS_FS_REFER
	}
	if l.version < landlockTruncate {
		l.handled &^= unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}
	if l.version < landlockSockets {
		l.handled &^= unix.LANDLOCK_ACCESS_FS_RESOLVE_UNIX
	}
	if l.version >= landlockScopes {
		l.scoped = unix.LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET
		errata, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_ERRATA)
		if errno == 0 && errata&signalErratum != 0 {
			l.scoped |= unix.LANDLOCK_SCOPE_SIGNAL
		}
	}
	return l
}

// blocksRenames reports whether no rule can allow renaming or linking a file to another folder.
func (l landlock) blocksRenames() bool { return l.version > 0 && l.version < landlockRefer }

// ignoresTruncate reports whether Landlock lets a process truncate files that it cannot open for writing.
func (l landlock) ignoresTruncate() bool { return l.version > 0 && l.version < landlockTruncate }

// missing explains why there is no Landlock, and what to do.
func (l landlock) missing() string {
	if l.err == unix.EPERM || l.err == unix.EACCES {
		return "the node may not use Landlock: allow the system calls landlock_* in its service or container"
	}
	return fmt.Sprintf("the kernel has no Landlock (%v): use Linux 5.13 or later, with landlock in its parameter lsm", l.err)
}

// rule allows a process to use a place.
type rule struct {
	access uint64
	file   *os.File // open with O_PATH
}

func newRule(p place) (rule, error) {
	f, err := os.OpenFile(p.path, unix.O_PATH, 0)
	if err != nil {
		return rule{}, err
	}
	info, err := f.Stat()
	if err != nil {
		return rule{}, errors.Join(err, f.Close())
	}
	if !info.IsDir() {
		p.access &= fileAccess
	}
	return rule{file: f, access: p.access}, nil
}

// ruleset returns the descriptor of a new ruleset. The caller must close it.
func (l landlock) ruleset(rules []rule) (int, error) {
	attr := unix.LandlockRulesetAttr{Handled_access_fs: l.handled, Scoped: l.scoped}
	fd, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr), 0)
	if errno != 0 {
		return -1, fmt.Errorf("restrict a process: %w", errno)
	}
	for _, r := range rules {
		one := unix.LandlockPathBeneathAttr{Allowed_access: r.access & l.handled, Parent_fd: int32(r.file.Fd())}
		_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, fd, unix.LANDLOCK_RULE_PATH_BENEATH,
			uintptr(unsafe.Pointer(&one)), 0, 0, 0)
		if errno != 0 {
			unix.Close(int(fd))
			return -1, fmt.Errorf("let a process use %s: %w", r.file.Name(), errno)
		}
	}
	runtime.KeepAlive(rules)
	return int(fd), nil
}

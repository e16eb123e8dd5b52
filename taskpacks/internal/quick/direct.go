//go:build linux && (amd64 || arm64) && !race

package quick

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxShort is the most bytes that a direct call moves. Whoever moves more may compute for long afterwards, and
// only the monitor can preempt them.
const maxShort = 32 << 10

// Read is unix.Read for a descriptor that does not block.
func Read(fd int, p []byte) (int, error) { return move(unix.SYS_READ, fd, p) }

// Write is unix.Write for a descriptor that does not block.
func Write(fd int, p []byte) (int, error) { return move(unix.SYS_WRITE, fd, p) }

// ReadStart reads the beginning of a file that the kernel keeps in memory.
func ReadStart(fd int, p []byte) (int, error) { return move(unix.SYS_PREAD64, fd, p) }

func move(trap uintptr, fd int, p []byte) (int, error) {
	var (
		n     uintptr
		errno unix.Errno
	)
	if start, size := unsafe.SliceData(p), uintptr(len(p)); size > maxShort {
		n, _, errno = unix.Syscall6(trap, uintptr(fd), uintptr(unsafe.Pointer(start)), size, 0, 0, 0)
	} else {
		n, _, errno = unix.RawSyscall6(trap, uintptr(fd), uintptr(unsafe.Pointer(start)), size, 0, 0, 0)
	}
	if errno != 0 {
		return -1, errno
	}
	return int(n), nil
}

func stat(name *byte, info *unix.Stat_t, flags int) (ok bool) {
	dir := unix.AT_FDCWD
	_, _, errno := unix.RawSyscall6(unix.SYS_NEWFSTATAT,
		uintptr(dir), uintptr(unsafe.Pointer(name)), uintptr(unsafe.Pointer(info)), uintptr(flags), 0, 0)
	return errno == 0
}

// isLocal reports whether a path is on a file system that asks no server about its files.
func isLocal(name string) bool {
	var fs unix.Statfs_t
	if unix.Statfs(name, &fs) != nil {
		return false
	}
	switch fs.Type {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC,
		unix.OVERLAYFS_SUPER_MAGIC:
		return true
	}
	return false
}

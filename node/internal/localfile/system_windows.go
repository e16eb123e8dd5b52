package localfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/windows"
)

// Identify returns the path of an open file, for Python, whose numbers for devices differ from those in an ID. For a pipe
// or a console, it returns the zero ID.
func Identify(file *os.File) any {
	if info, err := file.Stat(); err == nil && info.Mode().IsRegular() && pathOf(file) != "" {
		return pathOf(file)
	}
	return ID{}
}

// IDAt returns the ID of the file, folder or link with a path.
func IDAt(path string) ID {
	file, err := os.OpenFile(path, syscall.FILE_FLAG_OPEN_REPARSE_POINT|syscall.FILE_FLAG_BACKUP_SEMANTICS, 0)
	if err != nil {
		return ID{}
	}
	defer file.Close()
	var info syscall.ByHandleFileInformation
	_ = syscall.GetFileInformationByHandle(syscall.Handle(file.Fd()), &info) // it stays zero
	return ID{uint64(info.VolumeSerialNumber), uint64(info.FileIndexHigh)<<32 | uint64(info.FileIndexLow)}
}

// RealPath returns the absolute path of an existing file or folder, without links. Like Python, and unlike
// filepath.EvalSymlinks, it also follows junctions and mapped drives.
func RealPath(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	if real := pathOf(file); real != "" {
		return real, nil
	}
	return filepath.Abs(path)
}

// pathOf returns "" if the driver of the disk does not know.
func pathOf(file *os.File) string {
	path := make([]uint16, windows.MAX_LONG_PATH)
	if _, err := windows.GetFinalPathNameByHandle(windows.Handle(file.Fd()), &path[0], uint32(len(path)), 0); err != nil {
		return ""
	}
	return Native(Portable(windows.UTF16ToString(path)))
}

// Umask returns the usual one of Linux, because Windows has none.
func Umask() fs.FileMode { return 0o022 }

// IsLocked locks a file until it is closed, or reports that another process has. Some disks have no locks.
func IsLocked(file *os.File) bool {
	const flags = windows.LOCKFILE_EXCLUSIVE_LOCK | windows.LOCKFILE_FAIL_IMMEDIATELY
	return windows.LockFileEx(windows.Handle(file.Fd()), flags, 0, 1, 0, new(windows.Overlapped)) == windows.ERROR_LOCK_VIOLATION
}

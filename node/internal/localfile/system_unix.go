//go:build unix

package localfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// Identify returns the ID of an open file, for Python.
func Identify(file *os.File) any { return idFrom(file.Stat()) }

// IDAt returns the ID of the file, folder or link with a path.
func IDAt(path string) ID { return idFrom(os.Lstat(path)) }

func idFrom(info os.FileInfo, err error) ID {
	if err != nil {
		return ID{}
	}
	stat := info.Sys().(*syscall.Stat_t)
	return ID{uint64(stat.Dev), stat.Ino} // the type of Dev depends on the system
}

// RealPath returns the absolute path of an existing file or folder, without links.
func RealPath(path string) (string, error) {
	if !filepath.IsAbs(path) {
		dir, err := os.Getwd() // it may be named by a link, so filepath.Abs would be wrong about ".."
		if err != nil {
			return "", err
		}
		path = dir + "/" + path
	}
	return filepath.EvalSymlinks(path)
}

// Umask returns that of this process.
func Umask() fs.FileMode {
	mask := syscall.Umask(0o022) // the only way to read it
	syscall.Umask(mask)
	return fs.FileMode(mask)
}

// IsLocked locks a file until it is closed, or reports that another process has. Some disks have no locks.
func IsLocked(file *os.File) bool {
	return syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == syscall.EWOULDBLOCK
}

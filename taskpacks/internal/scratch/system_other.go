//go:build unix && !linux

package scratch

import (
	"io/fs"
	"syscall"

	"golang.org/x/sys/unix"
)

func isNoExec(path string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && fs.Flags&unix.MNT_NOEXEC != 0
}

// ChangeTime returns when the content or the attributes of a file last changed, in nanoseconds. Programs
// cannot set this time.
func ChangeTime(info fs.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Ctimespec.Nano() }

// ReadTime returns when a file was last read, as far as the system notes that.
func ReadTime(info fs.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Atimespec.Nano() }

//go:build unix

package localfile

import (
	"os"
	"syscall"
)

// IDOf returns the ID of an open file.
func IDOf(file *os.File) ID { return idFrom(file.Stat()) }

// IDAt returns the ID of the file, folder or link with a path.
func IDAt(path string) ID { return idFrom(os.Lstat(path)) }

func idFrom(info os.FileInfo, err error) ID {
	if err != nil {
		return ID{}
	}
	stat := info.Sys().(*syscall.Stat_t)
	return ID{uint64(stat.Dev), stat.Ino} // the type of Dev depends on the system
}

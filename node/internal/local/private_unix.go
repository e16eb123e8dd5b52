//go:build unix

package local

import (
	"io/fs"
	"os"
	"syscall"
)

// CreatePrivate creates a new file that only this user can access.
func CreatePrivate(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
}

func makePrivateDir(dir string) error { return os.Mkdir(dir, 0o700) }

func isPrivate(_ string, info fs.FileInfo) bool {
	stat, ok := info.Sys().(*syscall.Stat_t)
	return info.Mode().Perm()&0o077 == 0 && ok && int(stat.Uid) == os.Geteuid()
}

//go:build unix

package userpython

import (
	"os"
	"syscall"
)

const pythonName = "python3"

var programFolders = []string{"bin"}

// working returns the interpreter to use if this is the first on the PATH.
func working(first string) string { return first }

// isTrusted reports whether a folder belongs to this user or to root. Anybody can create /tmp/.venv.
func isTrusted(dir string) bool {
	var info syscall.Stat_t
	return syscall.Lstat(dir, &info) == nil && (info.Uid == 0 || int(info.Uid) == os.Getuid())
}

func ownGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

func interrupt(p *os.Process) error { return p.Signal(os.Interrupt) }

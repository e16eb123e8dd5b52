//go:build unix && !linux

package process

import (
	"io/fs"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const ioctlUnread = 0x4004667f // FIONREAD, on all BSDs

const polling = "" // memory is not limited on these systems

func sysProcAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

type orphanKiller struct{}

func (*orphanKiller) start(*Host) {}

func (*orphanKiller) stop() {}

type killOnExit struct{}

func newKillOnExit(int) (killOnExit, error) { return killOnExit{}, nil }

func (killOnExit) close() {}

func setIdlePolicy(int) {}

func interruptStopped(pid int) { syscall.Kill(pid, syscall.SIGINT) }

func ownNice() int {
	nice, _ := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	return nice
}

func isNoExec(path string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && fs.Flags&unix.MNT_NOEXEC != 0
}

// waitFor waits for a child to end, calls ended and returns its status.
func waitFor(pid int, used *syscall.Rusage, ended func()) (status syscall.WaitStatus) {
	for {
		if _, err := syscall.Wait4(pid, &status, 0, used); err != syscall.EINTR {
			ended()
			return status
		}
	}
}

// Without /proc, memory is not limited, processes that a call leaves behind run until their worker
// ends, and processes that outlive the node keep running.

// cpuTime returns 0, because only the end of a process tells its CPU time here.
func cpuTime(int) time.Duration { return 0 }

// members returns only pgid, because this system does not list the other processes of the group.
func members(pgid int) []int { return []int{pgid} }

func killLeftovers(string) {}

// changeTime returns when the content or the attributes of a file last changed, in nanoseconds. Programs
// cannot set this time.
func changeTime(info fs.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Ctimespec.Nano() }

// readTime returns when a file was last read, as far as the system notes that.
func readTime(info fs.FileInfo) int64 { return info.Sys().(*syscall.Stat_t).Atimespec.Nano() }

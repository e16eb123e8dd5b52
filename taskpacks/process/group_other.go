//go:build unix && !linux

package process

import (
	"errors"
	"syscall"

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

func ownNice() int {
	nice, _ := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	return nice
}

type autogroups struct{}

func newAutogroups() *autogroups { return nil }

func (*autogroups) addCalls(*Host, int) {}

func isNoExec(path string) bool {
	var fs unix.Statfs_t
	return unix.Statfs(path, &fs) == nil && fs.Flags&unix.MNT_NOEXEC != 0
}

// waitFor waits for a child to end, calls ended and returns its status.
func waitFor(pid int, ended func()) (status syscall.WaitStatus) {
	for {
		if _, err := syscall.Wait4(pid, &status, 0, nil); err != syscall.EINTR {
			ended()
			return status
		}
	}
}

// Without /proc, memory is not limited, processes that a call leaves behind run until their worker
// ends, and processes that outlive the node keep running.

func ownOOMScore() int { return 0 }

func (g *group) setIdle(bool) {}

// members returns only pgid, because this system does not list the other processes of the group.
func members(pgid int) []int { return []int{pgid} }

func killLeftovers(string) {}

func processesByGroup(map[int]*group, bool) map[*group][]int { return nil }

func ownMemory(int) int64 { return 0 }

func isBusy(int) bool { return false }

func threadTicks(int) map[int]int { return nil }

func resident(int) int64 { return 0 }

func usageOf(int) (usage, bool) { return usage{}, false }

func (h *Host) lastPID() int { return 0 }

// These systems have no cgroups, so all values of these types are nil.

type (
	cgroups struct{}
	cgroup  struct{}
)

func openCgroups(string, string) (*cgroups, error) {
	return nil, errors.New("this system has no cgroups")
}

func (*cgroups) create(int64, int) (*cgroup, error) { return nil, nil }

func (*cgroup) startIn(*syscall.SysProcAttr) {}

func (*cgroup) adopt(*group, string) error { return nil }

func (*cgroup) threadLimitHit() int { return 0 }

func (*cgroup) allowThreads(*cgroups, int) {}

func (*cgroup) closeDir() {}

func (*cgroup) kill() {}

func (*cgroup) procs() []int { return nil }

func (*cgroup) wasOverLimit() bool { return false }

func (*cgroup) remove() bool { return true }

func (*cgroup) reapOrphans() bool { return true }

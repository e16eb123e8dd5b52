//go:build unix && !linux

package procgroup

import (
	"syscall"
	"time"
)

const polling = "" // memory is not limited on these systems

func sysProcAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

type orphanKiller struct{}

func (*orphanKiller) start(*Owner) {}

func (*orphanKiller) stop() {}

type killOnExit struct{}

func newKillOnExit(int) (killOnExit, error) { return killOnExit{}, nil }

func (killOnExit) close() {}

func setIdlePolicy(int) {}

func interruptStopped(onlyLeader []int) { syscall.Kill(-onlyLeader[0], syscall.SIGINT) }

func ownNice() int {
	nice, _ := syscall.Getpriority(syscall.PRIO_PROCESS, 0)
	return nice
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

// CPUTime returns 0, because only the end of a process tells its CPU time here.
func CPUTime(int) time.Duration { return 0 }

// CanAdoptOrphans returns false.
func CanAdoptOrphans() bool { return false }

// AdoptsOrphans returns false.
func (*Owner) AdoptsOrphans() bool { return false }

func orphans() []int { return nil }

func lead(int) (end func()) { return func() {} }

// KillLeftovers does nothing.
func KillLeftovers(string) {}

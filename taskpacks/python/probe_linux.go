package python

import (
	"os/exec"
	"runtime"
	"syscall"
)

// runProbe is cmd.Run for a process that must end if the node is killed. It would otherwise go on
// writing to the data directory, and even create it again after it was deleted.
func runProbe(cmd *exec.Cmd) error {
	runtime.LockOSThread() // the kernel sends the signal when this thread ends
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}

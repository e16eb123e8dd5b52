//go:build unix

package commands

import (
	"cmp"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"

	"pytasks/cluster/disk"
)

// terminalDevice can be opened only if the process has a terminal.
const terminalDevice = "/dev/tty"

// thenCommand separates two commands in advice.
const thenCommand = "; "

func notifyResize(resized chan<- os.Signal) { signal.Notify(resized, syscall.SIGWINCH) }

// syncDir makes a new name in a folder survive a crash.
func syncDir(path string) error { return disk.SyncDir(path) }

// openInBrowser opens a file or a URL with a program. An empty one means the system's default.
func openInBrowser(program, target string) error {
	if program == "" && runtime.GOOS == "darwin" {
		program = "open"
	}
	cmd := exec.Command(cmp.Or(program, "xdg-open"), target)
	if err := cmd.Start(); err != nil {
		return err
	}
	return cmd.Process.Release()
}

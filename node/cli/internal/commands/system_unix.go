//go:build unix

package commands

import (
	"cmp"
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
)

// terminalDevice can be opened only if the process has a terminal.
const terminalDevice = "/dev/tty"

// thenCommand separates two commands in advice.
const thenCommand = "; "

func notifyResize(resized chan<- os.Signal) { signal.Notify(resized, syscall.SIGWINCH) }

// syncDir makes a new name in a folder survive a crash.
func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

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

package foreground

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
)

// Run runs a program on this console, which sends Ctrl-C to both. The program decides what that means.
func Run(ctx context.Context, program *exec.Cmd) error {
	signal.Reset(os.Interrupt, syscall.SIGTERM)
	signal.Notify(make(chan os.Signal, 1), os.Interrupt, syscall.SIGTERM)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return program.Run()
}

// ExitAs ends this process with the status of another one.
func ExitAs(state *os.ProcessState) { os.Exit(state.ExitCode()) }

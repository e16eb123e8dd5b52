// Package interrupt lets Ctrl-C and SIGTERM stop a program.
package interrupt

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// Context returns a context that the first signal ends. The second one ends the process with exitCode.
func Context(exitCode int) context.Context {
	ctx, stop := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		stop(fmt.Errorf("stopped by a signal: %s", <-signals))
		fmt.Fprintf(os.Stderr, "pytasks: %s again: stopping at once\n", <-signals)
		os.Exit(exitCode)
	}()
	return ctx
}

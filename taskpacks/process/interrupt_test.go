//go:build linux

package process

import (
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"pytasks/taskpacks/internal/procfs"
)

type onWrite func(text string)

func (f onWrite) Write(p []byte) (int, error) { f(string(p)); return len(p), nil }

// Python handles a signal only in its main thread, and only if it ends the system call in which that waits.
func TestInterruptOfAFrozenProgram(t *testing.T) {
	const start = `
import os, signal, threading, time
def start(target): threading.Thread(target=target, daemon=True).start()
signal.signal(signal.SIGINT, lambda *_: os._exit(7))
`
	const end = "\nos.write(1, b'%d' % os.getpid()); time.sleep(1000)"
	tests := map[string]string{
		"the main thread waits": `for _ in range(8): start(lambda: time.sleep(1000))`,
		"another thread takes the signal": `
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
start(lambda: (signal.sigwait([signal.SIGINT]), os._exit(7)))`,
	}
	found, err := exec.Command("python3", "-I", "-c", "import os, sys; print(os.path.realpath(sys.executable))").Output()
	if err != nil {
		t.Fatal(err)
	}
	python := strings.TrimSpace(string(found))
	for name, source := range tests {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, Config{Soft: time.Minute, Term: time.Second})
			for range 5 {
				ctx, cancel := context.WithCancel(t.Context())
				calls := 0
				out, err := h.RunStreams(ctx, Program{
					Argv: []string{python, "-I", "-c", start + source + end},
					Read: []string{filepath.Dir(filepath.Dir(python))},
				}, Streams{
					Stdout: onWrite(func(text string) {
						pid, _ := strconv.Atoi(text)
						for procfs.IsBusy(pid) { // until it sleeps
							time.Sleep(time.Millisecond)
						}
						cancel()
					}),
					BeforeInterrupt: func([]int) { calls++ },
				})
				if cancel(); !errors.Is(err, context.Canceled) || out.Exit != 7 || calls != 1 {
					t.Fatalf("got the status %d after %d calls, %q and %v; want 7 after one", out.Exit, calls, out.Stderr, err)
				}
			}
		})
	}
}

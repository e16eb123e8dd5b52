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
	python := realPython(t)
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

// The child blocks SIGINT, so each one that it gets from the node stays pending until it asks.
func TestInterruptReachesEachProcessOnce(t *testing.T) {
	const child = `
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM])
os.write(2, b"ready ")
while signal.sigwait([signal.SIGINT, signal.SIGTERM]) == signal.SIGINT: os.write(2, b"interrupted ")
`
	python := realPython(t)
	for name, before := range map[string]func([]int){"running": nil, "frozen": func([]int) {}} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			out, err := newHost(t, Config{Soft: time.Second, Term: time.Minute}).RunStreams(ctx, Program{
				Argv: []string{"/bin/sh", "-c", `trap : INT TERM; "$0" -I -c "$1"; exit 7`, python, child},
				Read: []string{filepath.Dir(filepath.Dir(python))},
			}, Streams{Stderr: onWrite(func(string) { cancel() }), BeforeInterrupt: before})
			if got, want := strings.TrimSpace(string(out.Stderr)), "ready interrupted"; got != want || out.Exit != 7 {
				t.Errorf("got %q, the status %d and %v; want %q and 7", got, out.Exit, err, want)
			}
		})
	}
}

func realPython(t *testing.T) string {
	t.Helper()
	found, err := exec.Command("python3", "-I", "-c", "import os, sys; print(os.path.realpath(sys.executable))").Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(found))
}

//go:build linux

package process

import (
	"context"
	"errors"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// eventually waits for a state that no event reports.
func eventually(t *testing.T, what string, reached func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !reached(); time.Sleep(2 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("still not true after a minute: %s", what)
		}
	}
}

func waitingStarts(h *Host) int {
	h.keeper.starts.mu.Lock()
	defer h.keeper.starts.mu.Unlock()
	return len(h.keeper.starts.waiting)
}

func TestStartGate(t *testing.T) {
	gate := newStartGate(2)
	turns := map[string]*turn{}
	for _, step := range []struct{ do, want string }{
		{"+a1", "a1"},
		{"+a2", "a1 a2"},
		{"+a3", "a1 a2"},
		{"+a4", "a1 a2"},
		{"+b1", "a1 a2 b1"}, // the first of an owner never waits
		{"+b2", "a1 a2 b1"},
		{"-a3", "a1 a2 b1"}, // it gives up
		{"-b1", "a1 a2 b2"},
		{"-a1", "a2 b2"},
		{"-b2", "a2 a4"},
	} {
		if name := step.do[1:]; step.do[0] == '+' {
			turns[name] = gate.request(name[0])
		} else {
			turns[name].end()
			turns[name].end()
			delete(turns, name)
		}
		for name, turn := range turns {
			granted := false
			select {
			case <-turn.granted:
				granted = true
			default:
			}
			if granted != strings.Contains(step.want, name) {
				t.Fatalf("after %s: %s may start: %t, want only %s", step.do, name, granted, step.want)
			}
		}
	}
}

// startImports makes five calls whose workers run a shell script instead of becoming ready, on a Host that
// starts two at a time. They end with the test, or when cancel is called.
func startImports(t *testing.T, script string) (h *Host, started func() int, cancel func()) {
	h = newHost(t, Config{})
	h.keeper.starts.limit = 2
	ctx, stop := context.WithCancel(t.Context())
	o, p := observe(ctx), h.NewPool(Program{Argv: []string{"/bin/sh", "-c", "echo importing; " + script}})
	var calls sync.WaitGroup
	for range 5 {
		calls.Go(func() {
			if _, err := p.Call(o, Request{}); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want that the call was cancelled", err)
			}
		})
	}
	cancel = func() { stop(); calls.Wait() }
	t.Cleanup(cancel)
	return h, func() int { return strings.Count(o.printed(), "importing") }, cancel
}

// TestBusyImports checks that few workers of a pack import at once, and that other packs need not wait for them.
func TestBusyImports(t *testing.T) {
	h, started, cancel := startImports(t, "while :; do :; done")
	eventually(t, "two workers import and three wait", func() bool { return started() == 2 && waitingStarts(h) == 3 })
	call(t, h.NewPool(testProgram(t, "worker")), "pid", nil)
	if _, err := h.RunOnce(t.Context(), testProgram(t, "once", "copy"), nil); err != nil {
		t.Error(err)
	}
	cancel()
	if n := waitingStarts(h); n != 0 {
		t.Errorf("%d starts wait after their calls have ended", n)
	}
}

// TestSleepingImports checks that workers which wait for something else do not hold up the others.
func TestSleepingImports(t *testing.T) {
	_, started, _ := startImports(t, "read -r line <&3")
	eventually(t, "all five workers import", func() bool { return started() == 5 })
}

// TestWaitForTurn checks that a call takes a worker that has become idle while it waited, and that the
// time for the start has not run out by then.
func TestWaitForTurn(t *testing.T) {
	h := newHost(t, Config{})
	h.keeper.starts.limit = 1
	p := h.NewPool(testProgram(t, "worker"))
	first := call(t, p, "pid", nil)
	busy, _ := p.take(kind{})
	h.keeper.workers.Ready = time.Nanosecond
	other := h.keeper.starts.request(p)
	answer := make(chan string)
	go func() {
		pid, err := p.Call(t.Context(), Request{Task: "pid"})
		if err != nil {
			t.Error(err)
		}
		answer <- string(pid)
	}()
	eventually(t, "the call waits", func() bool { return waitingStarts(h) == 1 })
	p.put(busy)
	other.end()
	if got := <-answer; got != first {
		t.Errorf("the call ran in worker %s, want %s, which was idle", got, first)
	}
}

// TestPriority checks that a task gets the CPU after the node.
func TestPriority(t *testing.T) {
	nice := func(thread int) int {
		raw, err := unix.Getpriority(unix.PRIO_PROCESS, thread)
		if err != nil {
			t.Fatal(err)
		}
		return 20 - raw
	}
	own := nice(os.Getpid())
	h := newHost(t, Config{})
	pid := call(t, h.NewPool(testProgram(t, "worker")), "pid", nil)
	want := min(own+5, 19)
	if leader, _ := strconv.Atoi(pid); nice(leader) != want || nice(os.Getpid()) != own {
		t.Errorf("the task is nice by %d and the node by %d, want %d and %d", nice(leader), nice(os.Getpid()), want, own)
	}
}

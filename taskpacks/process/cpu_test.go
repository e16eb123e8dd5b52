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
	h.starts.mu.Lock()
	defer h.starts.mu.Unlock()
	return len(h.starts.waiting)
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
	h.starts.limit = 2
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
	h.starts.limit = 1
	p := h.NewPool(testProgram(t, "worker"))
	first := call(t, p, "pid", nil)
	busy, _ := p.take(kind{})
	h.cfg.Start = time.Nanosecond
	other := h.starts.request(p)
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

func TestNiceFor(t *testing.T) {
	for busy, want := range map[int]int{0: 0, 8: 0, 9: 5, 24: 5, 25: 10, 200: 15, 10_000: 19} {
		if got := (&autogroups{crowd: 8}).niceFor(busy); got != want {
			t.Errorf("%d busy groups: got %d, want %d", busy, got, want)
		}
	}
}

// TestCountBusy checks that sleeping tasks are no crowd, and that the work of a child counts.
func TestCountBusy(t *testing.T) {
	h := newHost(t, Config{})
	ctx, cancel := context.WithCancel(t.Context())
	o := observe(ctx)
	var calls sync.WaitGroup
	defer calls.Wait()
	defer cancel()
	for _, work := range []string{"sleep 1000", "sleep 1000", "while :; do :; done"} {
		calls.Go(func() {
			h.RunOnce(o, Program{Argv: []string{"/bin/sh", "-c", "(echo works; " + work + ") & wait"}}, nil)
		})
	}
	eventually(t, "one of three groups is busy", func() bool {
		groups := map[int]*group{}
		h.mu.Lock()
		for g := range h.groups {
			groups[g.pid] = g
		}
		h.mu.Unlock()
		return strings.Count(o.printed(), "works") == 3 && len(groups) == 3 && countBusy(groups) == 1
	})
}

// TestCrowd checks that tasks get a smaller share of the CPUs while many of them are busy.
func TestCrowd(t *testing.T) {
	if _, err := os.Stat("/proc/self/autogroup"); err != nil {
		t.Skip("the kernel has no autogroups")
	}
	h := newHost(t, Config{})
	h.autogroups.crowd = 1
	pid := call(t, h.NewPool(testProgram(t, "worker")), "pid", nil)
	isNice := func(want string) func() bool {
		return func() bool {
			text, _ := os.ReadFile("/proc/" + pid + "/autogroup")
			return strings.HasSuffix(string(text), " nice "+want+"\n")
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	var calls sync.WaitGroup
	for range 2 {
		calls.Go(func() { h.RunOnce(ctx, Program{Argv: []string{"/bin/sh", "-c", "while :; do :; done"}}, nil) })
	}
	eventually(t, "the worker has a smaller share", isNice("5"))
	cancel()
	calls.Wait()
	eventually(t, "the worker has its full share again", isNice("0"))
}

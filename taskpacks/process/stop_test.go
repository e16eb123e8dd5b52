//go:build linux

package process

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/internal/scratch"
)

func TestSoftStop(t *testing.T) {
	h := newHost(t, Config{Soft: time.Hour})
	p := h.NewPool(testProgram(t, "worker"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	o := observe(ctx)
	go func() {
		<-o.progress
		cancel()
	}()
	_, err := p.Call(o, Request{Task: "wait"})
	var said *taskpacks.Error
	if !errors.Is(err, context.Canceled) || !errors.As(err, &said) || said.Traceback != "line 3" {
		t.Errorf("got %v, want ctx's error, and where the code was", err)
	}
}

func TestHardStop(t *testing.T) {
	h := newHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	o := observe(ctx)
	pids := make(chan string, 1)
	go func() {
		pids <- <-o.progress
		cancel()
	}()
	_, err := p.Call(o, Request{Task: "stubborn"})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
	pid, _ := strconv.Atoi(strings.TrimPrefix(<-pids, "0 "))
	if pid == 0 || alive(pid) {
		t.Errorf("the child %d of a stopped call is alive when the call returns", pid)
	}
}

func TestCallAfterItsEnd(t *testing.T) {
	h := newHost(t, Config{})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := h.NewPool(Program{}).Call(ctx, Request{}); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}

func TestLeftChildrenEnd(t *testing.T) {
	for name, argv := range map[string][]string{
		"child": {"sleep"}, "orphan": {"orphan"}, "bomb": {"bomb", "..."},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t, Config{})
			p := h.NewPool(testProgram(t, "worker"))
			worker, err := strconv.Atoi(call(t, p, "pid", nil))
			if err != nil {
				t.Fatal(err)
			}
			call(t, p, "spawn", arg{"argv": argv})
			isOther := func(pid int) bool { of, _ := syscall.Getpgid(pid); return of != worker || !alive(pid) }
			if left := slices.DeleteFunc(procfs.IDs("/proc"), isOther); len(left) > 0 {
				t.Errorf("after the call processes %v of the group %d are alive, want none", left, worker)
			}
			call(t, p, "pid", nil)
		})
	}
}

func TestWaitedForChildrenDoNotMatter(t *testing.T) {
	h := newHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	first := call(t, p, "pid", nil)
	call(t, p, "spawn", arg{"argv": []string{"nothing"}})
	if again := call(t, p, "pid", nil); again != first {
		t.Errorf("worker %s was replaced by %s, want that it stays: its child has ended", first, again)
	}
}

// startNode starts a process that acts as a node and runs a call that never ends. It returns the
// process, and the ids of the call's worker and of its child, which has a session of its own. See node for
// args.
func startNode(t *testing.T, args ...string) (node *exec.Cmd, worker, child int) {
	t.Helper()
	prog := testProgram(t, "node", args...)
	node = exec.Command(prog.Argv[0], prog.Argv[1:]...)
	node.Env = prog.Env
	out, err := node.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := fmt.Fscan(out, &worker, &child); err != nil || worker <= 1 || child <= 1 {
		t.Fatalf("worker %d, child %d, %v", worker, child, err)
	}
	t.Cleanup(func() {
		slay(worker)
		slay(child)
	})
	return node, worker, child
}

// waitEnd waits until a process that is no child of the test has ended.
func waitEnd(t *testing.T, what string, pid int) {
	t.Helper()
	for start := time.Now(); alive(pid); time.Sleep(time.Millisecond) {
		if time.Since(start) > 10*time.Second {
			t.Fatalf("the %s %d is alive after the node was killed", what, pid)
		}
	}
}

// TestNodeIsKilled checks what happens to processes after kill -9 of the node's process.
func TestNodeIsKilled(t *testing.T) {
	node, worker, child := startNode(t, t.TempDir())
	node.Process.Kill()
	node.Wait()
	waitEnd(t, "worker", worker)
	waitEnd(t, "worker's child", child)
}

// TestClearAfterKill checks that Clear also kills the orphanKiller of a killed node. If the orphanKiller is slow, it
// could otherwise kill processes of the next node in the same folder.
func TestClearAfterKill(t *testing.T) {
	dir := t.TempDir()
	node, worker, child := startNode(t, dir)
	killer := 0
	for _, pid := range procfs.IDs("/proc") {
		if slices.Contains(procfs.Environ(pid), "HOME="+dir+"/orphans/"+scratch.Prefix+"0") {
			killer = pid
		}
	}
	if killer == 0 {
		t.Fatal("the node has no orphanKiller")
	}
	defer slay(killer)
	if err := syscall.Kill(killer, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	node.Process.Kill()
	node.Wait()
	waitEnd(t, "worker", worker)
	if !alive(child) {
		t.Error("the child has ended without the orphanKiller, so this test proves nothing")
	}
	if err := Clear(dir); err != nil {
		t.Error(err)
	}
	if alive(child) || alive(killer) {
		t.Errorf("when the node is back, child %v and orphanKiller %v are alive, want neither", alive(child), alive(killer))
	}
}

func TestSetsidChild(t *testing.T) {
	h := newHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	o := observe(t.Context())
	_, err := p.Call(o, Request{Task: "spawn and exit", Args: args(t, arg{"n": 4, "setsid": true, "argv": []string{"chatter"}})})
	pid, _ := strconv.Atoi(strings.TrimPrefix(<-o.progress, "0 "))
	defer slay(pid)
	if err == nil || !strings.Contains(err.Error(), "exited with status 4") {
		t.Errorf("got %v, want that it exited with status 4", err)
	}
	if alive(pid) != (h.NewUser() == 0) {
		t.Errorf("child %d with a session of its own: alive %v, want it killed only if it has a user of its own", pid, alive(pid))
	}
}

func TestWorkers(t *testing.T) {
	h := newHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	want := func(what string, idle, busy int) {
		t.Helper()
		if i, b := p.Workers(); i != idle || b != busy {
			t.Errorf("%s: %d idle and %d busy workers, want %d and %d", what, i, b, idle, busy)
		}
	}
	want("before the first call", 0, 0)
	call(t, p, "pid", nil)
	want("after a call", 1, 0)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	o, ended := observe(ctx), make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = p.Call(o, Request{Task: "wait"})
	}()
	<-o.progress
	want("in a call", 0, 1)
	cancel()
	<-ended
	want("after a call that was ended", 0, 0)
	call(t, p, "pid", nil)
	if err := p.Close(); err != nil {
		t.Error(err)
	}
	want("after Close", 0, 0)
}

//go:build linux

package process

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"

	"pytasks/taskpacks"
	"pytasks/taskpacks/machine"
	"pytasks/taskpacks/sandbox"
)

// watched returns the groups that the watcher of h measures.
func watched(h *Host) map[int]*group {
	h.watcher.mu.Lock()
	defer h.watcher.mu.Unlock()
	return maps.Clone(h.watcher.groups)
}

// TestReservedMemory checks that memory counts only when it is used. Each thread reserves 8 MiB.
func TestReservedMemory(t *testing.T) {
	worker := testProgram(t, "worker")
	box, err := sandbox.Open(sandbox.Config{Read: worker.Argv, SameUser: true}) // the node may limit its own user
	if err != nil {
		t.Fatal(err)
	}
	p := openHost(t, Config{MaxMemory: 512 << 20, Sandbox: box}, t.TempDir()).NewPool(worker)
	if got := call(t, p, "reserve", arg{"n": 1 << 30}); got != `"<nil>"` {
		t.Errorf("reserving twice the limit: got %s, want no error", got)
	}
}

// TestSharedMemory checks that memory which processes share counts once.
func TestSharedMemory(t *testing.T) {
	const limit, shared, processes = 512 << 20, 128 << 20, 5
	h := openHost(t, Config{MaxMemory: limit}, t.TempDir())
	ctx, cancel := context.WithCancel(t.Context())
	o, ended := observe(ctx), make(chan error, 1)
	go func() {
		_, err := h.RunOnce(o, testProgram(t, "once", "share", strconv.Itoa(shared), strconv.Itoa(processes)), nil)
		ended <- err
	}()
	eventually(t, "all processes use the memory", func() bool {
		return strings.Count(o.printed(), "mapped") == processes || len(ended) > 0
	})
	groups := watched(h)
	h.watcher.killOverLimit(groups)
	for _, g := range groups {
		if g.overMemory.Load() != nil {
			t.Error("the processes were killed for their memory")
		}
	}
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want that it ran until it was cancelled", err)
	}
}

// fakeContainer returns a folder that looks like /proc in a container of 1 GiB, and a function that sets
// how much of it is in use.
func fakeContainer(t *testing.T) (proc string, use func(bytes int64)) {
	root, proc := t.TempDir(), t.TempDir()
	base := root + "/pod"
	writeFiles(t, proc, map[string]string{
		"self/mountinfo": "41 31 0:38 / " + root + " rw - cgroup2 cgroup2 rw\n", "self/cgroup": "0::/pod\n",
	})
	writeFiles(t, base, map[string]string{"cgroup.controllers": "", "memory.max": "1073741824\n"})
	return proc, func(bytes int64) {
		writeFiles(t, base, map[string]string{"memory.stat": fmt.Sprintln("active_anon", bytes)})
	}
}

// In a fakeContainer, nearlyFull is a little more than the watcher allows with large tasks, and full with any.
const nearlyFull, full = (1024 - 64 + 1) << 20, (1024 - 16 + 1) << 20

// hold starts a call that keeps some memory until it is ended, and returns where its error arrives.
func hold(t *testing.T, p *Pool, task string, a arg, asked int64) <-chan error {
	t.Helper()
	o, ended := observe(t.Context()), make(chan error, 1)
	c, _ := taskpacks.CallFrom(o)
	c.CPU, c.Memory = 1, asked
	request := Request{Task: task, Args: args(t, a)}
	go func() {
		_, err := p.Call(taskpacks.WithCall(o, c), request)
		ended <- err
	}()
	eventually(t, "the call has its memory", func() bool {
		return len(o.progress) > 0 || len(ended) > 0 || strings.Count(o.printed(), "holds") == 2
	})
	return ended
}

func wantNodeMemory(t *testing.T, err error) {
	t.Helper()
	got, ok := errors.AsType[*taskpacks.Error](err)
	if !ok || got.Reason != taskpacks.ReasonMemory || got.Type != "NodeMemory" ||
		!strings.Contains(got.Message, "its memory limit of 1 GiB, so it ended this task, which used") {
		t.Errorf("got %#v, want that the node was out of memory", err)
	}
}

// TestFullContainer checks that a node ends a task before the kernel ends the container.
func TestFullContainer(t *testing.T) {
	proc, use := fakeContainer(t)
	p := openHost(t, Config{}, proc).NewPool(testProgram(t, "worker"))
	ended := hold(t, p, "allocate and wait", arg{"n": 32 << 20}, 0)
	use(full)
	wantNodeMemory(t, <-ended)
	use(0)
	call(t, p, "pid", nil)
}

// TestOrderInFullContainer checks which processes end first.
func TestOrderInFullContainer(t *testing.T) {
	h := openHost(t, Config{}, t.TempDir())
	p, idle := h.NewPool(testProgram(t, "worker")), h.NewPool(testProgram(t, "worker"))
	order := []<-chan error{
		hold(t, p, "children allocate", arg{"n": 96 << 20, "setsid": true}, 0),
		hold(t, p, "allocate and wait", arg{"n": 96 << 20}, 0),
		hold(t, p, "allocate and wait", arg{"n": 8 << 20}, 0),
		hold(t, p, "allocate and wait", arg{"n": 256 << 20}, 1<<30), // the largest, but it has asked for that
	}
	proc, use := fakeContainer(t)
	w := &memoryWatcher{host: h, container: machine.FindMemoryLimits(proc)}
	measure := func(used int64) {
		use(used)
		h.mu.Lock()
		w.groups = map[int]*group{}
		for g := range h.groups {
			w.groups[g.pid] = g
		}
		h.mu.Unlock()
		w.protectNode(w.groups)
	}
	wantRunning := func(when string, calls []<-chan error) {
		t.Helper()
		h.mu.Lock()
		defer h.mu.Unlock()
		running := 0
		for g := range h.groups {
			if g.overMemory.Load() == nil {
				running++
			}
		}
		if running != len(calls) {
			t.Fatalf("%s: %d workers run, want %d", when, running, len(calls))
		}
	}

	call(t, idle, "pid", nil)
	sleeper := idle.idle[0]
	measure(nearlyFull - 2<<20)
	if n, _ := idle.Workers(); n != 1 {
		t.Error("the idle worker was ended although there was room")
	}
	measure(nearlyFull)
	<-sleeper.done
	wantRunning("after the idle worker has ended", order)
	measure(8 << 30)
	wantRunning("if other programs use the memory", order)
	for i, ended := range order {
		measure(nearlyFull)
		if i >= 2 {
			wantRunning("with only small tasks and those that have asked", order[i:])
			measure(full)
		}
		wantRunning("after a measurement", order[i+1:])
		err := <-ended
		wantNodeMemory(t, err)
		if asked := i == 3; strings.Contains(err.Error(), "memory= in @task") == asked {
			t.Errorf("got %v, want the advice to set memory= only for tasks without it", err)
		}
	}
}

//go:build linux

package process

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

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

// In a fakeContainer, full is a little more than the watcher allows.
const full = (1024 - 16 + 1) << 20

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

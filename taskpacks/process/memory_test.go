//go:build linux

package process

import (
	"context"
	"errors"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/tiers"
	"pytasks/taskpacks"
)

func TestMemory(t *testing.T) {
	// It fills gigabytes, and TestAskedMemory also reaches the limit.
	tiers.LeaveToCI(t)
	if raceDetector() {
		t.Skip("the race detector's own memory is beyond the limit")
	}
	const limit = 512 << 20
	h := openHost(t, Config{MaxMemory: limit}, t.TempDir())
	p := h.NewPool(testProgram(t, "worker"))
	for task, n := range map[string]int{
		"allocate and wait": limit,
		"children allocate": limit / 2, // each of two children
		"memory error":      0,         // Python's exception
	} {
		_, err := p.Call(t.Context(), Request{Task: task, Args: args(t, arg{"n": n})})
		wantLimit(t, task, err)
	}
	_, err := h.NewPool(testProgram(t, "no memory")).Call(t.Context(), Request{})
	if got := (*taskpacks.Error)(nil); !errors.As(err, &got) || got.Reason != taskpacks.ReasonMemory || got.Traceback != "line 1" {
		t.Errorf("an import without memory: got %#v, want the limit", err)
	}
	_, err = p.Call(t.Context(), Request{Task: "allocate and wait", Args: args(t, arg{"n": 8 * limit})})
	wantLimit(t, "8 times the limit at once", err)
}

// TestAskedMemory checks tasks that say how much memory they need.
func TestAskedMemory(t *testing.T) {
	if raceDetector() {
		t.Skip("the race detector's own memory is beyond the limit")
	}
	h := newHost(t, Config{MaxMemory: 512 << 20})
	p := h.NewPool(testProgram(t, "worker"))
	asks := func(memory int64) context.Context {
		return taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Memory: memory})
	}
	for asked, want := range map[int64]string{
		256e6: "the task used more than the 256 MB of memory that it asked for; raise memory= in @task, or --memory",
		4e9:   "the task used more than 512 MiB of memory (--task-max-memory)",
	} {
		_, err := p.Call(asks(asked), Request{Task: "allocate and wait", Args: args(t, arg{"n": min(asked, 512<<20)})})
		var got *taskpacks.Error
		if !errors.As(err, &got) || got.Reason != taskpacks.ReasonMemory || got.Message != want {
			t.Errorf("asked for %d: got %#v, want %s", asked, err, want)
		}
	}
	_, err := h.RunOnce(asks(256e6), testProgram(t, "child", "allocate", "256000000"), nil)
	if err == nil || !strings.Contains(err.Error(), "256 MB of memory that it asked for") {
		t.Errorf("a program: got %v, want the limit", err)
	}
}

// wantLimit checks the error of a call that used more than 512 MiB.
func wantLimit(t *testing.T, what string, err error) {
	t.Helper()
	var got *taskpacks.Error
	if !errors.As(err, &got) || got.Reason != taskpacks.ReasonMemory || got.Type != "MemoryLimit" ||
		got.Message != "the task used more than 512 MiB of memory (--task-max-memory)" {
		t.Errorf("%s: got %#v, want the limit", what, err)
	}
}

func TestMemoryBound(t *testing.T) {
	if by, err := openHost(t, Config{MaxMemory: 1 << 30}, t.TempDir()).MemoryLimiter(); by != "polling" || err == nil {
		t.Errorf("without cgroups: got %q, %v, want polling, and why", by, err)
	}
}

func raceDetector() bool {
	info, _ := debug.ReadBuildInfo()
	return slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}

func TestGrownWorkerIsReplaced(t *testing.T) {
	h := newHost(t, Config{MaxRSS: 512 << 20})
	p := h.NewPool(testProgram(t, "worker"))
	first := call(t, p, "pid", nil)
	if again := call(t, p, "pid", nil); again != first {
		t.Errorf("worker %s was replaced by %s, want that a small one stays", first, again)
	}
	call(t, p, "allocate", arg{"n": 512 << 20})
	if again := call(t, p, "pid", nil); again == first {
		t.Errorf("worker %s with more than 512 MiB ran again", first)
	}
}

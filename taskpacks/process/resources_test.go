//go:build linux

package process

import (
	"context"
	"encoding/json"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"pytasks/taskpacks"
)

// TestResources checks the environment of workers, and that only calls with the same resources share
// one.
func TestResources(t *testing.T) {
	h := newHost(t, Config{GPUs: 4})
	p := h.NewPool(testProgram(t, "worker"))
	run := func(call taskpacks.Call, task string) string {
		t.Helper()
		result, err := p.Call(taskpacks.WithCall(t.Context(), call), Request{Task: task})
		if err != nil {
			t.Fatal(err)
		}
		return string(result)
	}
	small, large := taskpacks.Call{CPU: 0.5}, taskpacks.Call{CPU: 2.5, GPUs: []string{"1", "3"}}
	for want, call := range map[string]taskpacks.Call{
		"OMP_NUM_THREADS=1 GOMAXPROCS=1 CUDA_VISIBLE_DEVICES=":    small,
		"OMP_NUM_THREADS=2 GOMAXPROCS=2 CUDA_VISIBLE_DEVICES=1,3": large,
	} {
		var env []string
		if err := json.Unmarshal([]byte(run(call, "env")), &env); err != nil {
			t.Fatal(err)
		}
		for variable := range strings.FieldsSeq(want) {
			if text := "\n" + strings.Join(env, "\n") + "\n"; !strings.Contains(text, "\n"+variable+"\n") {
				t.Errorf("%+v: the worker does not have %s: %s", call, variable, text)
			}
		}
	}
	first, other := run(small, "pid"), run(large, "pid")
	if first == other {
		t.Error("calls with other resources share a worker")
	}
	if again := run(taskpacks.Call{CPU: 1}, "pid"); again != first {
		t.Errorf("a call with one thread ran in worker %s, want %s, which has one, too", again, first)
	}
	if again := run(large, "pid"); again != other {
		t.Errorf("the next call with the same resources ran in worker %s, want %s", again, other)
	}
}

// TestVariablesOfPrograms checks the variables for threads and GPUs of programs that have no GPU.
func TestVariablesOfPrograms(t *testing.T) {
	task := taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 2})
	for name, tt := range map[string]struct {
		ctx      context.Context
		threads  int
		hideGPUs bool
		want     string
	}{
		"an installer":                 {t.Context(), 0, true, "unset unset"},
		"the import at install":        {t.Context(), 1, true, "1 unset"},
		"a task on a node with GPUs":   {task, 1, true, "2 "},
		"a task on a node of AMD GPUs": {task, 0, false, "2 unset"},
	} {
		h := newHost(t, Config{})
		h.starter.HideGPUs = tt.hideGPUs
		out, err := h.RunOnce(tt.ctx, Program{
			Argv:    []string{"/bin/sh", "-c", `printf "${OPENBLAS_NUM_THREADS-unset} ${CUDA_VISIBLE_DEVICES-unset}"`},
			Threads: tt.threads, Stdout: true,
		}, nil)
		if err != nil || string(out.Stdout) != tt.want {
			t.Errorf("%s: got %q, %v, want %q", name, out.Stdout, err, tt.want)
		}
	}
}

// TestOtherWorkersAreEnded checks that few idle workers stay if each call asks for different resources.
func TestOtherWorkersAreEnded(t *testing.T) {
	h := newHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	for i := range int64(2 * maxOthers) {
		ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Memory: 1<<30 + i})
		if _, err := p.Call(ctx, Request{Task: "pid"}); err != nil {
			t.Fatal(err)
		}
	}
	if idle, _ := p.Workers(); idle > maxOthers {
		t.Errorf("%d workers are idle, want at most %d", idle, maxOthers)
	}
}

// TestGPUIsFree checks that no idle process of another call keeps the memory of a GPU.
func TestGPUIsFree(t *testing.T) {
	h := newHost(t, Config{})
	run := func(p *Pool, gpus ...string) int {
		t.Helper()
		result, err := p.Call(taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, GPUs: gpus}), Request{Task: "pid"})
		if err != nil {
			t.Fatal(err)
		}
		pid, _ := strconv.Atoi(string(result))
		return pid
	}
	p, other := h.NewPool(testProgram(t, "worker")), h.NewPool(testProgram(t, "worker"))
	first, second, none := run(p, "0"), run(p, "1"), run(p)
	if again := run(p, "0"); again != first {
		t.Errorf("the next call with the same GPU ran in worker %d, want %d", again, first)
	}
	run(other, "2", "0")
	if err := syscall.Kill(first, 0); err != syscall.ESRCH {
		t.Errorf("the process that had the GPU before: got %v, want that it is gone", err)
	}
	if run(p, "1") != second || run(p) != none {
		t.Error("a worker with other GPUs was ended, too")
	}
}

// TestOOMScore checks which processes the kernel kills first if the machine runs out of memory.
func TestOOMScore(t *testing.T) {
	h := newHost(t, Config{})
	text, _ := os.ReadFile("/proc/self/oom_score_adj")
	own, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	for memory, more := range map[int64]int{0: 600, 1 << 30: 100} {
		want := strconv.Itoa(min(max(0, own)+more, 1000))
		p := h.NewPool(testProgram(t, "worker"))
		ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Memory: memory})
		for range 2 { // a new worker, and one that was idle
			got, err := p.Call(ctx, Request{Task: "oom score"})
			if err != nil || string(got) != want {
				t.Errorf("asked for %d: the score is %s, %v, want %s", memory, got, err, want)
			}
			pid, _ := p.Call(ctx, Request{Task: "pid"})
			eventually(t, "the score of the idle worker is 1000", func() bool {
				got, _ := os.ReadFile("/proc/" + string(pid) + "/oom_score_adj")
				return strings.TrimSpace(string(got)) == "1000"
			})
		}
	}
}

// TestWaiting checks that a call which waits for other tasks tells the node, and continues when it may.
func TestWaiting(t *testing.T) {
	h := newHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	var events []string
	ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Waiting: func() (func(), error) {
		events = append(events, "waits")
		return func() { events = append(events, "resumes") }, nil
	}})
	got, err := p.Call(ctx, Request{Task: "wait for tasks"})
	if err != nil || string(got) != `{"resumed":true}` || strings.Join(events, " ") != "waits resumes" {
		t.Errorf("got %s, %v and %q, want that the call waits and resumes", got, err, events)
	}
	refuse := &taskpacks.Error{Reason: taskpacks.ReasonMemory, Message: "too many"}
	ctx = taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, Waiting: func() (func(), error) { return nil, refuse }})
	if _, err := p.Call(ctx, Request{Task: "wait for tasks"}); err != error(refuse) {
		t.Errorf("got %v, want %v", err, refuse)
	}
}

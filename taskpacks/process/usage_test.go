//go:build linux

package process

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"testing"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procfs"
)

// measured returns the context for a call, and where that notes what the call has used.
func measured(t *testing.T) (context.Context, *taskpacks.Usage) {
	used := new(taskpacks.Usage)
	return taskpacks.WithCall(t.Context(), taskpacks.Call{Usage: used}), used
}

// usedBy returns what a call of a worker has used.
func usedBy(t *testing.T, p *Pool, task string, a arg) (taskpacks.Usage, error) {
	ctx, used := measured(t)
	_, err := p.Call(ctx, Request{Task: task, Args: args(t, a)})
	return *used, err
}

// moreThanNode returns a number of bytes above the peak of this process. The kernel reports a lower peak of a child
// only while that runs: see exitPeak.
func moreThanNode() int {
	kB, _ := procfs.Number(procfs.Read(os.Getpid(), "status"), "VmHWM")
	return int(kB<<10)*11/10 + 64<<20
}

// byGNUTime returns what a program uses without a node.
func byGNUTime(t *testing.T, p Program) (used taskpacks.Usage) {
	cmd := exec.Command("/usr/bin/time", append([]string{"-f", "%U %S %M"}, p.Argv...)...)
	cmd.Env = append(p.Env, "GORACE=atexit_sleep_ms=0")
	out, err := cmd.CombinedOutput()
	if errors.Is(err, os.ErrNotExist) {
		t.Skip("needs GNU time")
	}
	var user, system float64
	if _, scanErr := fmt.Sscan(string(out), &user, &system, &used.Memory); err != nil || scanErr != nil {
		t.Fatalf("GNU time printed %q: %v", out, errors.Join(err, scanErr))
	}
	// It cuts both times to hundredths of a second, which takes away one hundredth on average.
	return taskpacks.Usage{CPU: time.Duration((user + system + 0.01) * float64(time.Second)), Memory: used.Memory << 10}
}

// TestUsageAgreesWithGNUTime runs the same work as a program, as the child of one, and in a worker.
func TestUsageAgreesWithGNUTime(t *testing.T) {
	if raceDetector() {
		t.Skip("the race detector adds its own memory and CPU time")
	}
	const ms = 400
	h := newHost(t, Config{})
	for size, n := range map[string]int{"small": 8 << 20, "large": moreThanNode()} {
		t.Run(size, func(t *testing.T) {
			t.Parallel()
			program := testProgram(t, "child", "use", fmt.Sprint(n, ms))
			want := byGNUTime(t, program)
			check := func(how string, got taskpacks.Usage, err error) {
				t.Logf("%s: %v and %d KiB; GNU time: %v and %d KiB", how, got.CPU, got.Memory>>10, want.CPU, want.Memory>>10)
				cpu, memory := float64(got.CPU)/float64(want.CPU), float64(got.Memory)/float64(want.Memory)
				if err != nil || math.Abs(cpu-1) > 0.1 || math.Abs(memory-1) > 0.1 {
					t.Errorf("%s: got %.2f times the CPU time and %.2f times the memory, %v; want 0.9 to 1.1", how, cpu, memory, err)
				}
			}
			shell := program
			shell.Argv = append([]string{"/bin/sh", "-c", `"$@"; exit`, "sh"}, program.Argv...)
			for how, p := range map[string]Program{"program": program, "child of a shell": shell} {
				ctx, got := measured(t)
				_, err := h.RunOnce(ctx, p, nil)
				check(how, *got, err)
			}
			got, err := usedBy(t, h.NewPool(testProgram(t, "worker")), "use", arg{"n": n, "ms": ms})
			check("worker", got, err)
		})
	}
}

// TestUsageOfEachCall checks that a call gets what it has used itself, and nothing of the worker's earlier calls.
func TestUsageOfEachCall(t *testing.T) {
	if raceDetector() {
		t.Skip("the race detector adds its own memory and CPU time")
	}
	const long = 200 * time.Millisecond
	large, p := moreThanNode(), newHost(t, Config{}).NewPool(testProgram(t, "worker"))
	for i, tt := range []struct {
		task    string
		isLarge bool
		ms      int // of a small call
	}{
		{"use", true, 0}, {"use", false, 0}, {"use", false, 20},
		{"child uses", true, 0}, {"use", false, 20}, {"use and crash", false, 20},
		{"use and crash", true, 0},
	} {
		a := arg{"ms": tt.ms}
		if tt.isLarge {
			a = arg{"n": large, "ms": long.Milliseconds()}
		}
		got, err := usedBy(t, p, tt.task, a)
		if (err != nil) != (tt.task == "use and crash") {
			t.Fatalf("call %d, %s: %v", i, tt.task, err)
		}
		least := time.Duration(tt.ms) * time.Millisecond
		if got.CPU < least || (got.CPU >= long) != tt.isLarge || got.Memory == 0 || (got.Memory >= int64(large)) != tt.isLarge {
			t.Errorf("call %d, %s with %v: got %v and %d bytes", i, tt.task, a, got.CPU, got.Memory)
		}
	}
}

// TestReportedUsage checks that a worker's report is passed on, but cannot claim more time than the call has taken.
func TestReportedUsage(t *testing.T) {
	p := newHost(t, Config{}).NewPool(testProgram(t, "worker"))
	for _, report := range []string{
		`"import":1e300,"compute":1e300,"child_cpu":1e300`, `"import":-1,"compute":-1,"child_cpu":-1,"child_peak":-1`,
	} {
		began := time.Now()
		got, err := usedBy(t, p, "usage", arg{"text": `{"succeeded":3,"failed":1,` + report + `}`})
		took := time.Since(began)
		if err != nil || got.Succeeded != 3 || got.Failed != 1 || got.Import+got.Compute > took ||
			got.Import < 0 || got.Compute <= 0 || got.CPU < 0 || got.CPU > time.Hour || got.Memory < 0 {
			t.Errorf("%s: got %+v, %v after %v", report, got, err, took)
		}
	}
}

package python

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/taskpacks"
)

// TestDamage checks that the next call finds an unchanged process, or gets another one, whatever a
// call does to its process.
func TestDamage(t *testing.T) {
	p := mustOpen(t, "testdata/warm")
	state := func() (string, *call) {
		got := run(t.Context(), t, p, "state", `{}`, nil)
		return got.text(t), got
	}
	want, _ := state()
	for _, tt := range []struct {
		how      string
		replaced bool
	}{
		{"nothing", false},
		{"closed descriptors", false},
		{"redirected output", false},
		{"output that does not wait", false},
		{"replaced streams", false},
		{"environment", false},
		{"settings", os.Geteuid() != 0 || newHost(t).NewUser() != 0}, // only root can undo a lower priority
		{"signals", false},
		{"timeout of sockets", false},
		{"files", false},
		{"daemon", false},
		{"late print", false},
		{"woken pool", minorVersion(t) >= 14}, // there, a ThreadPool leaves the resource tracker behind, a process
		{"log of a daemon", false},            // last, because it keeps the CPU busy until the worker is replaced
		{"closed stream", true},
		{"wrapped stream", true},
		{"thread", true},
		{"timer", true},
		{"busy pool", true},
		{"idle pool", true},
		{"woken thread", true},
	} {
		t.Run(tt.how, func(t *testing.T) {
			for tries := 1; ; tries++ {
				damaged := run(t.Context(), t, p, "damage", fmt.Sprintf(`{"how":%q}`, tt.how), nil)
				if damaged.err != nil {
					t.Fatal(damaged.err)
				}
				got, told := state()
				if got != want {
					t.Errorf("the next call finds\n%s\nwant\n%s", got, want)
				}
				if log := told.log.String(); log != "print\nwrite\nchild\nfork id\nstderr\npool\n" || told.progress != nil {
					t.Errorf("the next call's log is %.200q, its progress %q", log, told.progress)
				}
				after := run(t.Context(), t, p, "pid", `{}`, nil)
				if (after.result != damaged.result) == tt.replaced {
					return
				}
				if tt.replaced || tries == 5 { // a worker is also replaced if a pool's thread gets no CPU for 10 ms
					t.Fatalf("the worker was %s and is %s, want a new one: %v", damaged.result, after.result, tt.replaced)
				}
			}
		})
	}
}

// TestTemporaryFiles checks that the next call still finds files that modules keep in TMPDIR, but
// that they do not pile up for ever.
func TestTemporaryFiles(t *testing.T) {
	p := mustOpen(t, "testdata/warm")
	for range 3 {
		if got := run(t.Context(), t, p, "keeps_folder", `{}`, nil); got.result != "true" {
			t.Fatalf("a folder that the pack keeps: there %s, %v", got.result, got.err)
		}
	}
	var pids []string
	for range 20 {
		pids = append(pids, run(t.Context(), t, p, "leaves_temporary", `{}`, nil).result)
	}
	if n := len(slices.Compact(pids)); n != 3 {
		t.Errorf("20 calls that left files had %d workers, want a new one after each 10", n)
	}
}

// TestThreadFinishes checks that a thread that is still running after its call gets a second to
// finish.
func TestThreadFinishes(t *testing.T) {
	dir := t.TempDir()
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	o := options(t, "testdata/warm")
	o.Host = newHost(t, dir)
	p, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "done")
	for range 5 { // if the machine is busy, a thread may not get the CPU in this second
		if got := run(t.Context(), t, p, "finishes", fmt.Sprintf(`{"path":%q}`, path), nil); got.err != nil {
			t.Fatal(got.err)
		}
		for start := time.Now(); time.Since(start) < 2*time.Second; time.Sleep(time.Millisecond) {
			if _, err = os.Stat(path); err == nil {
				return
			}
		}
	}
	t.Fatal(err)
}

// TestOneLoop checks that async functions can share what a pack keeps for them, in every call.
func TestOneLoop(t *testing.T) {
	p := mustOpen(t, "testdata/warm")
	for _, tt := range []struct{ name, args, want string }{
		{"shares", `{"x":1}`, `[2,2]`},
		{"shares", `{"x":2}`, `[4,4]`},
		{"cancels_itself", `{}`, `CancelledError`},
		{"exits", `{}`, `SystemExit`},
		{"shares", `{"x":3}`, `[6,6]`},
		{"runs_loops", `{}`, `null`},
		{"shares", `{"x":4}`, `[8,8]`},
		{"starts_ticks", `{}`, `null`},
		{"counts_ticks", `{}`, `[true,true,true]`},
		{"asks_for_loop", `{}`, `null`},
		{"runs_loops", `{}`, `null`},
		{"counts_ticks", `{}`, `[true,false,true]`}, // the task closed the loop
	} {
		got := run(t.Context(), t, p, tt.name, tt.args, nil)
		if got.err != nil {
			got.result = got.failure(t).Type
		}
		if got.result != tt.want {
			t.Errorf("%s(%s) = %s, %v; want %s", tt.name, tt.args, got.result, got.err, tt.want)
		}
		if tt.name == "counts_ticks" && (got.log.Len() > 0 || got.progress != nil) {
			t.Errorf("a task that an earlier call left prints %.100q and tells %q", got.log.String(), got.progress)
		}
	}
}

// TestStopAsync checks that an async function can clean up when it is stopped, and so can the
// asyncio tasks that it started.
func TestStopAsync(t *testing.T) {
	p := mustOpen(t, "testdata/warm")
	for _, how := range []string{"in its code", "in a child's code", "for a child", "for nothing"} {
		t.Run(how, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			got := run(ctx, t, p, "waits", fmt.Sprintf(`{"how":%q}`, how), cancel)
			if err := got.failure(t); !errors.Is(got.err, context.Canceled) || err.Type != "TaskStopped" {
				t.Errorf("it ended with %#v", err)
			}
			slices.Sort(got.progress)
			if told := strings.Join(got.progress, "|"); told != "0 waiting|1 child|1 cleaned up" {
				t.Errorf("progress %q", told)
			}
		})
	}
}

// TestCallEnv checks that each call gets its own environment variables, and not those of the call
// before it in the same process.
func TestCallEnv(t *testing.T) {
	p := mustOpen(t, "testdata/warm")
	for _, tt := range []struct {
		env  []string
		want string
	}{
		{[]string{"CALL_A=1", "CALL_B=x=\"y\"\n"}, `{"CALL_A":"1","CALL_B":"x=\"y\"\n"}`},
		{[]string{"CALL_A=2"}, `{"CALL_A":"2"}`},
		{nil, `{}`},
	} {
		ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{Env: tt.env})
		for i := range p.Funcs {
			if p.Funcs[i].Name != "warm.main.call_variables" {
				continue
			}
			if got, err := p.Funcs[i].Call(ctx, nil); string(got) != tt.want || err != nil {
				t.Errorf("the call got %s, %v, want %s", got, err, tt.want)
			}
		}
	}
}

// TestLatePriority lowers the priority of a worker after its import, as a busy node does.
func TestLatePriority(t *testing.T) {
	p := mustOpen(t, folder(t, "late", map[string]string{"main.py": `import os
from pytasks import task

def late_umask(mask, umask=os.umask):
    global lowered
    os.umask, lowered = umask, os.nice(1)
    return umask(mask)

os.umask = late_umask  # the runner's first call comes after it has read the settings

@task
def is_lowered() -> bool:
    return os.nice(0) >= lowered
`}))
	for range 2 {
		if got := run(t.Context(), t, p, "is_lowered", `{}`, nil); got.err != nil || string(got.result) != "true" {
			t.Fatalf("got %s and %v, want the lower priority", got.result, got.err)
		}
	}
}

//go:build linux

package procgroup

import (
	"fmt"
	"strings"
	"testing"

	"pytasks/taskpacks/machine"
)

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

// TestSharedMemory checks that memory which processes share counts once.
func TestSharedMemory(t *testing.T) {
	o := newOwner(t, Config{MaxMemory: 256 << 20})
	g := run(t, o, Spec{}, "python3", "-c", `
import os, time
held = b"x" * (64 << 20)
if all(os.fork() for _ in range(5)): print(flush=True)
time.sleep(1000)`)
	if room := o.watcher.killOverLimit(map[int]*Group{g.PID: g}); room > 192<<20 || room < 128<<20 || g.resting.room != room {
		t.Errorf("they have %d MiB left, want almost 192", room>>20)
	}
}

// hold starts a group that has asked for some bytes, and holds others. With inChild, those are in another session.
func hold(t *testing.T, o *Owner, asked, bytes int64, inChild bool) *Group {
	t.Helper()
	argv := []string{"python3", "-c", fmt.Sprintf("import time; b = b'x' * %d; print(flush=True); time.sleep(1000)", bytes)}
	if inChild {
		argv = append([]string{"sh", "-c", `setsid "$@" & wait`, "sh"}, argv...)
	}
	return run(t, o, Spec{Resources: Resources{Threads: 1, Memory: asked}}, argv...)
}

// TestOrderInFullContainer checks which processes end first.
func TestOrderInFullContainer(t *testing.T) {
	var idle []*Group
	o := newOwner(t, Config{EndIdle: func() (ended []*Group) { ended, idle = idle, nil; return ended }})
	order := []*Group{
		hold(t, o, 0, 192<<20, true),
		hold(t, o, 0, 96<<20, false),
		hold(t, o, 0, 8<<20, false),
		hold(t, o, 1<<30, 256<<20, false), // the largest, but it has asked for that
	}
	proc, use := fakeContainer(t)
	w := &memoryWatcher{owner: o, container: machine.FindMemoryLimits(proc)}
	measure := func(used int64) {
		use(used)
		w.groups = map[int]*Group{}
		for _, g := range o.Groups() {
			w.groups[g.PID] = g
		}
		w.protectNode(w.groups)
	}
	wantRunning := func(when string, calls []*Group) {
		t.Helper()
		running := 0
		for _, g := range o.Groups() {
			if g.overMemory.Load() == nil {
				running++
			}
		}
		if running != len(calls) {
			t.Fatalf("%s: %d workers run, want %d", when, running, len(calls))
		}
	}

	sleeper := shell(t, o, Spec{}, "exec sleep 1000")
	idle = append(idle, sleeper)
	measure(nearlyFull - 2<<20)
	if len(idle) != 1 {
		t.Error("the idle worker was ended although there was room")
	}
	measure(nearlyFull)
	<-sleeper.Done
	wantRunning("after the idle worker has ended", order)
	measure(8 << 30)
	wantRunning("if other programs use the memory", order)
	for i, g := range order {
		measure(nearlyFull)
		if i >= 2 {
			wantRunning("with only small tasks and those that have asked", order[i:])
			measure(full)
		}
		wantRunning("after a measurement", order[i+1:])
		err := g.CrashError("")
		if !strings.Contains(err.Error(), "its memory limit of 1 GiB, so it ended this task") {
			t.Errorf("got %v, want that the node was out of memory", err)
		}
		if asked := i == 3; strings.Contains(err.Error(), "memory= in @task") == asked {
			t.Errorf("got %v, want the advice to set memory= only for tasks without it", err)
		}
	}
}

// TestForksCountSharedPagesOnce has a template of 64 MiB, whose forks may each use 32.
func TestForksCountSharedPagesOnce(t *testing.T) {
	const table, limit, all = 64 << 20, 32 << 20, 1 << 30
	o := newOwner(t, Config{Memory: all})
	template := python(t, o, Spec{})
	template.ask(fmt.Sprintf("len(table := bytearray(b'x') * %d)", table))
	var p *process
	for range 4 {
		p = template.fork(Spec{Resources: Resources{Memory: limit}})
		p.SetIdle(true)
	}
	if used := all - o.SpareMemory(); used < table || used > 2*table {
		t.Errorf("they use %d MiB together, want a little more than the table", used>>20)
	}
	p.WatchMemory()
	defer p.UnwatchMemory()
	// A write copies a page, although the resident size stays the same.
	const write = "any(table.__setitem__(n, 0) for n in range(0, %d, 4096))"
	p.ask(fmt.Sprintf(write, limit/2))
	if size := p.Size(); size < limit/2 || p.IsLargerThan(limit) || p.WasOverMemory() {
		t.Errorf("a fork that has changed 16 MiB holds %d, and was killed: %t", size>>20, p.WasOverMemory())
	}
	eventually(t, "the watcher has measured it", func() bool {
		p.all.mu.Lock()
		defer p.all.mu.Unlock()
		return p.all.pids != nil
	})
	p.ask("0")
	fmt.Fprintf(p.input, write+"\n", table)
	eventually(t, "the fork that copies the table is killed", p.WasOverMemory)
}

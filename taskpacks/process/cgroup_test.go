//go:build linux

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"pytasks/taskpacks/internal/cgroup"
	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/internal/procgroup"
)

const cgroupLimit = 512 << 20

// cgroupHost returns a Host that limits memory to 512 MiB with cgroups. It skips the test if that
// is impossible.
func cgroupHost(t *testing.T, cfg Config) *Host {
	t.Helper()
	cfg.MaxMemory = cgroupLimit
	h := newHost(t, cfg)
	if by, err := h.MemoryLimiter(); by != "cgroup" {
		t.Skipf("the kernel does not bound memory here: %v", err)
	}
	return h
}

// cgroupsOf returns the cgroups of the Host with the scratch folder dir. They are next to those of
// h.
func cgroupsOf(t *testing.T, h *Host, dir string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(h.groups.Cgroups.Dir, procgroup.CgroupPrefix(dir)+"*"))
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// TestCgroupMemory needs its own cgroup of version 2 with the memory controller.
func TestCgroupMemory(t *testing.T) {
	h := cgroupHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	for name, a := range map[string]arg{
		"allocate and wait": {"n": cgroupLimit},
		"allocate":          {"n": 2 * cgroupLimit},
		"children allocate": {"n": cgroupLimit / 2},
		"memory error":      {},
	} {
		_, err := p.Call(t.Context(), Request{Task: name, Args: args(t, a)})
		wantLimit(t, name, err)
	}
	_, err := p.Call(t.Context(), Request{Task: "children allocate", Args: args(t, arg{"n": cgroupLimit / 2, "setsid": true})})
	wantLimit(t, "children with sessions of their own", err)

	_, err = h.RunOnce(t.Context(), testProgram(t, "child", "allocate", strconv.Itoa(cgroupLimit)), nil)
	wantLimit(t, "a program", err)
	_, err = h.RunOnce(t.Context(), testProgram(t, "once", "sh", "kill -KILL $$"), nil)
	if err == nil || !strings.Contains(err.Error(), "ended by signal 9") {
		t.Errorf("a killed program: got %v, want signal 9", err)
	}

	first := call(t, p, "pid", nil)
	call(t, p, "allocate", arg{"n": cgroupLimit / 4})
	if again := call(t, p, "pid", nil); again != first {
		t.Errorf("worker %s was replaced by %s, want that it stays: it is within the limit", first, again)
	}
	if left := cgroupsOf(t, h, h.cfg.Dir); len(left) != 1 {
		t.Errorf("cgroups %v are left, want that of the idle worker", left)
	}
	h.Close()
	if pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil); err != syscall.ECHILD {
		t.Errorf("after Close the node has a child left: %d, %v", pid, err)
	}
	if left := cgroupsOf(t, h, h.cfg.Dir); len(left) != 0 {
		t.Errorf("cgroups %v are left, want none", left)
	}
}

// TestCgroupOfChildren tests processes that have left the group of their worker.
func TestCgroupOfChildren(t *testing.T) {
	h := cgroupHost(t, Config{})
	p := h.NewPool(testProgram(t, "worker"))
	worker := call(t, p, "pid", nil)
	pid, _ := strconv.Atoi(call(t, p, "spawn", arg{"setsid": true, "argv": []string{"stubborn"}}))
	defer slay(pid)
	if pid == 0 || !gone(pid) {
		t.Errorf("the child %d of a call is alive after it", pid)
	}
	if again := call(t, p, "pid", nil); again == worker {
		t.Errorf("worker %s ran again, want that it ended with its child", worker)
	}
	once := testProgram(t, "once", "spawn", "setsid", "stubborn")
	once.Stdout = true
	out, err := h.RunOnce(t.Context(), once, nil)
	pid, _ = strconv.Atoi(string(out.Stdout))
	defer slay(pid)
	if err != nil || pid == 0 || !gone(pid) {
		t.Errorf("the child %d of a program is alive after it, %v", pid, err)
	}
}

// gone reports whether a process has ended. If this process is its new parent, gone also waits for
// it.
func gone(pid int) bool {
	if syscall.Getpid() == 1 {
		return syscall.Kill(pid, 0) != nil
	}
	return !alive(pid)
}

// TestCgroupOfKilledNode tests cgroups that are left over after kill -9 of the node's process.
func TestCgroupOfKilledNode(t *testing.T) {
	h := cgroupHost(t, Config{})
	dir := t.TempDir()
	node, _, _ := startNode(t, dir, strconv.Itoa(cgroupLimit))
	if before := cgroupsOf(t, h, dir); len(before) != 1 {
		t.Errorf("the node has cgroups %v, want one", before)
	}
	node.Process.Kill()
	node.Wait()
	if err := Clear(dir); err != nil {
		t.Error(err)
	}
	cgroupHost(t, Config{Dir: dir})
	if left := cgroupsOf(t, h, dir); len(left) > 0 {
		t.Errorf("cgroups %v are left when the node is back, want none", left)
	}
}

// fakeGroup returns a cgroup for 512 threads that is only the folder task1 in base.
func fakeGroup(t *testing.T, base string) *cgroup.Group {
	t.Helper()
	g, err := (&cgroup.Parent{Dir: base, Prefix: "task", Pids: 1024, CPUs: 1, Late: true}).Create(0, 1)
	if err != nil {
		t.Fatal(err)
	}
	g.CloseDir()
	return g
}

// TestLateCgroup checks a node that may not call clone3, and moves each process after its start.
func TestLateCgroup(t *testing.T) {
	base := t.TempDir()
	h := openHost(t, Config{}, t.TempDir())
	h.groups.Cgroups = &cgroup.Parent{Dir: base, Prefix: "pytasks-ab-", Pids: 99, Late: true}
	pid := call(t, h.NewPool(testProgram(t, "worker")), "pid", nil)
	wantFile(t, base+"/pytasks-ab-1/cgroup.procs", pid)
}

// TestAdoptChildren checks that children which were started before their parent was moved follow it, and that
// other processes stay.
func TestAdoptChildren(t *testing.T) {
	h := openHost(t, Config{}, t.TempDir())
	p := h.NewPool(testProgram(t, "worker"))
	stranger := call(t, h.NewPool(testProgram(t, "worker")), "pid", nil)
	o := observe(t.Context())
	h.groups.Go(func() { p.Call(o, Request{Task: "stubborn", Args: []byte(`{"setsid":true}`)}) })
	child := strings.TrimPrefix(<-o.progress, "0 ")
	pid, _ := strconv.Atoi(child)
	defer slay(pid)
	env, _ := os.ReadFile("/proc/" + strconv.Itoa(procfs.Parent("/proc", pid)) + "/environ")
	_, home, _ := strings.Cut(string(env), "\x00HOME=")
	home, _, _ = strings.Cut(home, "\x00")
	for name, tt := range map[string]struct {
		leader int
		home   string
	}{"by its parent": {procfs.Parent("/proc", pid), "/other"}, "by its environment": {1 << 30, home}} {
		base := t.TempDir()
		writeFiles(t, base, map[string]string{"pytasks-node/cgroup.procs": fmt.Sprintln(child, stranger, os.Getpid())})
		if err := fakeGroup(t, base).Adopt(tt.leader, tt.home, func(func()) {}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		wantFile(t, base+"/task1/cgroup.procs", child) // the last one that was moved
	}
}

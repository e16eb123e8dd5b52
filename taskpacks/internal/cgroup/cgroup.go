// Package cgroup limits the memory, the threads and the share of the CPU of processes, with cgroups of
// version 2. Open prepares the node's cgroup, and Parent.Create makes one below it for each process group.
//
// A node without cgroups has a nil *Parent, which creates nil *Groups, whose methods do nothing.
package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/machine"
)

const (
	// While all CPUs are busy, cgroups get time in proportion to their weight. A task has taskWeight for
	// each of its CPUs, and the node has the highest weight that there is.
	taskWeight, nodeWeight = 100, 10_000
	// minPids is how many processes and threads a task should be able to have for each of its CPUs.
	minPids = 512
	// maxTries is how often to repeat a step that fails while a cgroup has processes.
	maxTries = 50
)

// Parent is the node's cgroup, below which it creates others.
type Parent struct {
	Dir    string // the folder of the cgroup
	Prefix string // of the names; another Parent may use the same Dir
	Pids   int    // how many processes and threads the node and all its tasks may have
	CPUs   int    // of the node
	Late   bool   // processes cannot start in a cgroup, and are moved there after their start

	made atomic.Uint64
}

// Group holds the processes of one process group, even those that start their own session.
type Group struct {
	parent   *Parent
	path     string
	dir      *os.File     // open until the process has started
	isInside bool         // its process starts there
	pids     int          // how many processes and threads it may have
	refusals atomic.Int64 // how often the kernel had refused more of them at the last call of ThreadLimitHit
}

// Create returns a new cgroup for processes that may use this many bytes of memory, 0 for no limit, and
// this many CPUs. The caller must call CloseDir.
func (c *Parent) Create(memory int64, cpus int) (*Group, error) {
	if c == nil {
		return nil, nil
	}
	g := &Group{parent: c, pids: c.pidsFor(cpus)}
	g.path = filepath.Join(c.Dir, c.Prefix+strconv.FormatUint(c.made.Add(1), 10))
	err := os.Mkdir(g.path, 0o755)
	if err == nil {
		err = g.limitMemory(memory)
	}
	// These files are missing if the node may not use the controllers pids and cpu.
	g.write("pids.max", strconv.Itoa(g.pids))
	g.write("cpu.weight", strconv.Itoa(min(taskWeight*max(1, cpus), nodeWeight)))
	if err == nil {
		g.dir, err = os.Open(g.path)
	}
	if err != nil {
		g.Remove()
		return nil, fmt.Errorf("limit the memory of a process: %w", err)
	}
	return g, nil
}

// pidsFor returns how many processes and threads a task with this many CPUs may have: its share of
// all, with one share left for the node. On a machine with many CPUs, that would be too few for ordinary
// programs, so a task gets minPids for each CPU, up to half of all.
func (c *Parent) pidsFor(cpus int) int {
	cpus = min(max(1, cpus), max(1, c.CPUs))
	return max(c.Pids/(c.CPUs+1)*cpus, min(minPids*cpus, c.Pids/2))
}

// AllowThreads raises the limit for a worker that may need a thread for each of so many calls. A quarter of all
// stays for the node and other tasks.
func (g *Group) AllowThreads(calls int) {
	if g != nil {
		g.pids = max(g.pids, min(g.pids+calls, g.parent.Pids/4*3))
		g.write("pids.max", strconv.Itoa(g.pids))
	}
}

func (g *Group) limitMemory(limit int64) error {
	// Also without a limit of its own: if the kernel killed only one process of a task, the others might
	// wait for it for ever.
	if err := g.write("memory.oom.group", "1"); err != nil || limit == 0 {
		return err
	}
	if err := g.write("memory.max", strconv.FormatInt(limit, 10)); err != nil {
		return err
	}
	// This file is missing if the kernel does not support swap.
	err := g.write("memory.swap.max", "0")
	if _, absent := os.Stat(filepath.Join(g.path, "memory.swap.max")); errors.Is(absent, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (g *Group) write(file, text string) error {
	return os.WriteFile(filepath.Join(g.path, file), []byte(text), 0o644)
}

// StartIn makes a process start in the cgroup, so that it never runs outside.
func (g *Group) StartIn(attr *syscall.SysProcAttr) {
	if g != nil && !g.parent.Late {
		setCgroup(attr, g.dir)
		g.isInside = true
	}
}

// Adopt moves the processes of a group that has just started to the cgroup, unless it has started there.
// home is the group's HOME. whileRunning calls its argument unless the leader has ended, and keeps other
// processes from getting its id meanwhile.
func (g *Group) Adopt(leader int, home string, whileRunning func(func())) (err error) {
	if g == nil || g.isInside {
		return nil
	}
	moved := map[int]bool{}
	move := func(pid int) {
		moved[pid] = true
		if e := g.write("cgroup.procs", strconv.Itoa(pid)); e != nil && !errors.Is(e, unix.ESRCH) {
			err = fmt.Errorf("move the process to its cgroup: %w", e)
		}
	}
	whileRunning(func() { move(leader) })
	// The processes that it has started until now are in the node's cgroup. The kernel lets no process
	// fork while it moves one, so when none is found there, all later ones start inside.
	node := &Group{path: filepath.Join(g.parent.Dir, nodeCgroup)}
	for found := true; found && err == nil; {
		found = false
		for _, pid := range node.Procs() {
			if !moved[pid] && startedBy(pid, leader, home) {
				found = true
				move(pid)
			}
		}
	}
	return err
}

// startedBy reports whether a process comes from the leader of a session with this HOME. A daemon has
// left the session and lost its parent, but still has the environment.
func startedBy(pid, leader int, home string) bool {
	for p := pid; p > 1 && p != os.Getpid(); p = procfs.Parent("/proc", p) {
		if session, err := unix.Getsid(p); err == nil && session == leader {
			return true
		}
	}
	return slices.Contains(procfs.Environ(pid), "HOME="+home)
}

// CloseDir must be called after the process has started or failed to start.
func (g *Group) CloseDir() {
	if g != nil {
		g.dir.Close()
	}
}

// Kill ends all processes, even if they start new ones at the same time.
func (g *Group) Kill() {
	if g != nil {
		g.write("cgroup.kill", "1")
	}
}

// Procs returns the running processes.
func (g *Group) Procs() []int {
	if g == nil {
		return nil
	}
	pids, _ := readProcs(g.path)
	return pids
}

// WasOverLimit reports whether the kernel killed processes because the cgroup reached its limit.
// The event oom_kill alone is not enough: it also counts kills because the machine or the whole
// node ran out of memory.
func (g *Group) WasOverLimit() bool {
	if g == nil {
		return false
	}
	text, _ := os.ReadFile(filepath.Join(g.path, "memory.events"))
	events := map[string]bool{}
	for line := range strings.SplitSeq(string(text), "\n") {
		name, count, _ := strings.Cut(line, " ")
		events[name] = count != "0"
	}
	return events["oom"] && (events["oom_kill"] || events["oom_group_kill"])
}

// ThreadLimitHit returns the limit for processes and threads if the kernel has refused to start one since
// the last call, and otherwise 0.
func (g *Group) ThreadLimitHit() int {
	if g == nil {
		return 0
	}
	text, _ := os.ReadFile(filepath.Join(g.path, "pids.events"))
	var refusals int64
	fmt.Sscanf(string(text), "max %d", &refusals)
	if refusals <= g.refusals.Swap(refusals) {
		return 0
	}
	return g.pids
}

// Remove removes the cgroup and any cgroups that its processes created inside. It returns false if
// there are still processes.
func (g *Group) Remove() bool { return g == nil || !errors.Is(removeCgroup(g.path), unix.EBUSY) }

func removeCgroup(path string) error {
	err := unix.Rmdir(path)
	if err != unix.EBUSY {
		return err
	}
	entries, _ := os.ReadDir(path)
	for _, e := range entries {
		if e.IsDir() {
			removeCgroup(filepath.Join(path, e.Name()))
		}
	}
	return unix.Rmdir(path)
}

// removeLeftovers kills the processes in the cgroups of an earlier Parent with the same prefix, and
// removes the cgroups.
func (c *Parent) removeLeftovers() {
	entries, _ := os.ReadDir(c.Dir)
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), c.Prefix) {
			continue
		}
		g := &Group{path: filepath.Join(c.Dir, e.Name())}
		g.Kill()
		for range maxTries {
			if g.Remove() {
				break
			}
			time.Sleep(10 * time.Millisecond) // the processes are not our children, so there is nothing to wait for
		}
	}
}

// readProcs returns the processes in a cgroup. Processes that this one cannot see are listed as 0.
func readProcs(path string) (pids []int, err error) {
	text, err := os.ReadFile(filepath.Join(path, "cgroup.procs"))
	for _, line := range strings.Fields(string(text)) {
		pid, _ := strconv.Atoi(line)
		pids = append(pids, pid)
	}
	return pids, err
}

// nodeCgroup is the name of the cgroup to which the node moves itself. This is necessary because a
// cgroup that contains processes cannot limit the cgroups below it.
const nodeCgroup = "pytasks-node"

// Open prepares the node's cgroup for limits: it moves the node to a cgroup below it, and
// removes what an earlier Parent with the same prefix has left. This only works if no other
// processes use the node's cgroup. proc is "/proc" except in tests. The error says what the node
// lacks.
func Open(proc, prefix string) (*Parent, error) {
	base, _, err := machine.Cgroup(proc, "")
	if err != nil {
		return nil, err
	}
	if filepath.Base(base) == nodeCgroup { // an earlier Open has moved the node, or the node was started there
		base = filepath.Dir(base)
	}
	if err := delegated(base); err != nil {
		return nil, err
	}
	c := &Parent{Dir: base, Prefix: prefix, Pids: machine.Processes(proc), CPUs: machine.CPUs()}
	moved, err := c.moveNode(proc)
	if err == nil {
		c.removeLeftovers()
		err = c.check()
	}
	if err != nil {
		if moved {
			c.moveNodeBack()
		}
		return nil, err
	}
	return c, nil
}

// delegated returns an error unless the node may limit the memory of the cgroups in base.
func delegated(base string) error {
	controllers, err := os.ReadFile(filepath.Join(base, "cgroup.controllers"))
	if err != nil {
		return fmt.Errorf("read the node's cgroup: %w", err)
	}
	if !slices.Contains(strings.Fields(string(controllers)), "memory") {
		return fmt.Errorf("the cgroup %s does not have the memory controller: delegate it to the node "+
			"(systemd: Delegate=memory)", base)
	}
	// Root can write to all cgroups. But if a systemd unit is not delegated, systemd may remove its
	// controllers at any time, and the limits with them. Other users can only write to cgroups that
	// they own.
	isUnit := slices.Contains([]string{".service", ".scope", ".slice"}, filepath.Ext(base))
	if os.Geteuid() != 0 || !isUnit {
		return nil
	}
	for _, name := range []string{"trusted.delegate", "user.delegate"} {
		var value [1]byte
		if n, err := unix.Getxattr(base, name, value[:]); err == nil && string(value[:n]) == "1" {
			return nil
		}
	}
	return fmt.Errorf("systemd has not delegated the cgroup %s: add Delegate=memory to the node's unit", base)
}

// moveNode moves the node from base to nodeCgroup, and enables memory limits for the cgroups in
// base.
func (c *Parent) moveNode(proc string) (moved bool, err error) {
	base, leaf := &Group{path: c.Dir}, &Group{path: filepath.Join(c.Dir, nodeCgroup)}
	for range maxTries {
		var pids []int
		if pids, err = readProcs(c.Dir); err != nil {
			return moved, fmt.Errorf("read the node's cgroup: %w", err)
		}
		for _, pid := range pids {
			if !isOwn(proc, pid) {
				return moved, fmt.Errorf("the cgroup %s also contains process %d, which is not part of the node: "+
					"start the node in its own cgroup", c.Dir, pid)
			}
		}
		if len(pids) > 0 {
			if err := os.Mkdir(leaf.path, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
				return moved, fmt.Errorf("move the node to a cgroup: %w", err)
			}
			moved = true
		}
		for _, pid := range pids {
			if err := leaf.write("cgroup.procs", strconv.Itoa(pid)); err != nil && !errors.Is(err, unix.ESRCH) {
				return moved, fmt.Errorf("move the node to a cgroup: %w", err)
			}
		}
		err = base.write("cgroup.subtree_control", "+memory")
		if !errors.Is(err, unix.EBUSY) { // EBUSY means that the node has started another process in base
			break
		}
	}
	if err != nil {
		return moved, fmt.Errorf("enable memory limits below the cgroup %s: %w", c.Dir, err)
	}
	// These are optional. They come last, because from now on no process can enter base and make them fail.
	base.write("cgroup.subtree_control", "+pids")
	base.write("cgroup.subtree_control", "+cpu")
	leaf.write("cpu.weight", strconv.Itoa(nodeWeight))
	return moved, nil
}

// moveNodeBack reverts moveNode.
func (c *Parent) moveNodeBack() {
	base, leaf := &Group{path: c.Dir}, &Group{path: filepath.Join(c.Dir, nodeCgroup)}
	for _, controller := range []string{"pids", "cpu", "memory"} {
		base.write("cgroup.subtree_control", "-"+controller)
	}
	for _, pid := range leaf.Procs() {
		base.write("cgroup.procs", strconv.Itoa(pid))
	}
	leaf.Remove()
}

// check tests every operation that starting a process needs. It tries to start a program that does
// not exist.
func (c *Parent) check() error {
	g, err := c.Create(1<<30, 1)
	if err != nil {
		return err
	}
	defer g.Remove()
	defer g.CloseDir()
	attr := new(syscall.SysProcAttr)
	g.StartIn(attr)
	absent := filepath.Join(g.path, "absent")
	_, err = syscall.ForkExec(absent, []string{absent}, &syscall.ProcAttr{Sys: attr})
	if errors.Is(err, unix.ENOSYS) {
		// This takes clone3. Docker and systemd's RestrictNamespaces= forbid it, because a filter cannot
		// read its flags.
		c.Late = true
	} else if !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("start a process in a cgroup: %w", err)
	}
	if err := g.write("cgroup.kill", "1"); err != nil {
		return fmt.Errorf("kill the processes of a cgroup (requires Linux 5.14): %w", err)
	}
	return nil
}

// isOwn reports whether a process is this one or one of its descendants.
func isOwn(proc string, pid int) bool {
	for pid > 1 && pid != os.Getpid() {
		pid = procfs.Parent(proc, pid)
	}
	return pid == os.Getpid()
}

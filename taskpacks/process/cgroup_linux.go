package process

import (
	"bytes"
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
)

const (
	// While all CPUs are busy, cgroups get time in proportion to their weight. A task has taskWeight for
	// each of its CPUs, and the node has the highest weight that there is.
	taskWeight, nodeWeight = 100, 10_000
	// minPids is how many processes and threads a task should be able to have for each of its CPUs.
	minPids = 512
)

// cgroups creates a cgroup for each process group of a Host, so that the kernel limits what the group
// uses. A nil *cgroups creates none.
type cgroups struct {
	base   string // the parent cgroup
	prefix string // of the names; another Host may use the same parent
	pids   int    // how many processes and threads the node and all its tasks may have
	cpus   int    // of the node
	late   bool   // processes cannot start in a cgroup, and are moved there after their start
	made   atomic.Uint64
}

// cgroup holds the processes of one group, even those that start their own session. A nil *cgroup
// does nothing.
type cgroup struct {
	path     string
	dir      *os.File     // open until the process has started
	late     bool         // see cgroups.late
	pids     int          // how many processes and threads it may have
	refusals atomic.Int64 // how often the kernel had refused more of them at the last call of threadLimitHit
}

// create returns a new cgroup for processes that may use this many bytes of memory, 0 for no limit, and
// this many CPUs. The caller must call closeDir.
func (c *cgroups) create(memory int64, cpus int) (*cgroup, error) {
	if c == nil {
		return nil, nil
	}
	g := &cgroup{path: filepath.Join(c.base, c.prefix+strconv.FormatUint(c.made.Add(1), 10))}
	g.late, g.pids = c.late, c.pidsFor(cpus)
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
		g.remove()
		return nil, fmt.Errorf("limit the memory of a process: %w", err)
	}
	return g, nil
}

// pidsFor returns how many processes and threads a task with this many CPUs may have: its share of
// all, with one share left for the node. On a machine with many CPUs, that would be too few for ordinary
// programs, so a task gets minPids for each CPU, up to half of all.
func (c *cgroups) pidsFor(cpus int) int {
	cpus = min(max(1, cpus), max(1, c.cpus))
	return max(c.pids/(c.cpus+1)*cpus, min(minPids*cpus, c.pids/2))
}

// allowThreads raises the limit for a worker that may need a thread for each of so many calls. A quarter of all
// stays for the node and other tasks.
func (g *cgroup) allowThreads(of *cgroups, calls int) {
	if g != nil {
		g.pids = max(g.pids, min(g.pids+calls, of.pids/4*3))
		g.write("pids.max", strconv.Itoa(g.pids))
	}
}

func (g *cgroup) limitMemory(limit int64) error {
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

func (g *cgroup) write(file, text string) error {
	return os.WriteFile(filepath.Join(g.path, file), []byte(text), 0o644)
}

// startIn makes a process start in the cgroup, so that it never runs outside.
func (g *cgroup) startIn(attr *syscall.SysProcAttr) {
	if g != nil && !g.late {
		attr.UseCgroupFD, attr.CgroupFD = true, int(g.dir.Fd())
	}
}

// adopt moves the processes of a group that has just started to the cgroup, unless it has started there.
// home is the group's HOME.
func (g *cgroup) adopt(of *group, home string) (err error) {
	if g == nil || !g.late {
		return nil
	}
	moved := map[int]bool{}
	move := func(pid int) {
		moved[pid] = true
		if e := g.write("cgroup.procs", strconv.Itoa(pid)); e != nil && !errors.Is(e, unix.ESRCH) {
			err = fmt.Errorf("move the process to its cgroup: %w", e)
		}
	}
	of.whileRunning(func() { move(of.pid) })
	// The processes that it has started until now are in the node's cgroup. The kernel lets no process
	// fork while it moves one, so when none is found there, all later ones start inside.
	node := &cgroup{path: filepath.Join(filepath.Dir(g.path), nodeCgroup)}
	for found := true; found && err == nil; {
		found = false
		for _, pid := range node.procs() {
			if !moved[pid] && startedBy(pid, of.pid, home) {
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
	for p := pid; p > 1 && p != os.Getpid(); p = parentOf("/proc", p) {
		if session, err := unix.Getsid(p); err == nil && session == leader {
			return true
		}
	}
	return slices.Contains(strings.Split(string(readProc(pid, "environ")), "\x00"), "HOME="+home)
}

// closeDir must be called after the process has started or failed to start.
func (g *cgroup) closeDir() {
	if g != nil {
		g.dir.Close()
	}
}

// kill ends all processes, even if they start new ones at the same time.
func (g *cgroup) kill() {
	if g != nil {
		g.write("cgroup.kill", "1")
	}
}

// procs returns the running processes.
func (g *cgroup) procs() []int {
	if g == nil {
		return nil
	}
	pids, _ := readProcs(g.path)
	return pids
}

// wasOverLimit reports whether the kernel killed processes because the cgroup reached its limit.
// The event oom_kill alone is not enough: it also counts kills because the machine or the whole
// node ran out of memory.
func (g *cgroup) wasOverLimit() bool {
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

// threadLimitHit returns the limit for processes and threads if the kernel has refused to start one since
// the last call, and otherwise 0.
func (g *cgroup) threadLimitHit() int {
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

// remove removes the cgroup and any cgroups that its processes created inside. It returns false if
// there are still processes.
func (g *cgroup) remove() bool { return g == nil || !errors.Is(removeCgroup(g.path), unix.EBUSY) }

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

// reapOrphans waits for orphans from the removed cgroup, and reports whether none are left. If the
// node is process 1 of its container, nobody else does that, and there is no other way to find
// orphans that started their own session.
func (g *cgroup) reapOrphans() bool {
	if g == nil || os.Getpid() != 1 {
		return true
	}
	name := []byte("/" + filepath.Base(g.path))
	none := true
	eachProcess(func(pid int) {
		_, rest, ok := bytes.Cut(readProc(pid, "cgroup"), name)
		if !ok || rest[0] >= '0' && rest[0] <= '9' {
			return
		}
		if _, err := syscall.Wait4(pid, nil, syscall.WNOHANG, nil); err == nil {
			none = false // it is about to end, or it has ended and may have left children
		}
	})
	return none
}

// removeLeftovers kills the processes in the cgroups of an earlier Host with the same prefix, and
// removes the cgroups.
func (c *cgroups) removeLeftovers() {
	for _, path := range entriesOf(c.base, c.prefix) {
		g := &cgroup{path: path}
		g.kill()
		for range maxKillChecks {
			if g.remove() {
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

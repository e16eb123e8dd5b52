package process

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/machine"
)

// nodeCgroup is the name of the cgroup to which the node moves itself. This is necessary because a
// cgroup that contains processes cannot limit the cgroups below it.
const nodeCgroup = "pytasks-node"

// openCgroups prepares the node's cgroup for limits: it moves the node to a cgroup below it, and
// removes what an earlier Host with the same scratch folder has left. This only works if no other
// processes use the node's cgroup. proc is "/proc" except in tests. The error says what the node
// lacks.
func openCgroups(proc, scratch string) (*cgroups, error) {
	base, _, err := machine.Cgroup(proc, "")
	if err != nil {
		return nil, err
	}
	if filepath.Base(base) == nodeCgroup { // an earlier Host has moved the node, or the node was started there
		base = filepath.Dir(base)
	}
	if err := delegated(base); err != nil {
		return nil, err
	}
	c := &cgroups{base: base, prefix: cgroupPrefix(scratch), pids: machine.Processes(proc), cpus: machine.CPUs()}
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

// cgroupPrefix returns the start of the names of a Host's cgroups. It depends on the Host's scratch
// folder.
func cgroupPrefix(scratch string) string {
	sum := sha256.Sum256([]byte(scratch))
	return fmt.Sprintf("pytasks-%x-", sum[:4])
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
func (c *cgroups) moveNode(proc string) (moved bool, err error) {
	base, leaf := &cgroup{path: c.base}, &cgroup{path: filepath.Join(c.base, nodeCgroup)}
	for range maxKillChecks {
		var pids []int
		if pids, err = readProcs(c.base); err != nil {
			return moved, fmt.Errorf("read the node's cgroup: %w", err)
		}
		for _, pid := range pids {
			if !isOwn(proc, pid) {
				return moved, fmt.Errorf("the cgroup %s also contains process %d, which is not part of the node: "+
					"start the node in its own cgroup", c.base, pid)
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
		return moved, fmt.Errorf("enable memory limits below the cgroup %s: %w", c.base, err)
	}
	// These are optional. They come last, because from now on no process can enter base and make them fail.
	base.write("cgroup.subtree_control", "+pids")
	base.write("cgroup.subtree_control", "+cpu")
	leaf.write("cpu.weight", strconv.Itoa(nodeWeight))
	return moved, nil
}

// moveNodeBack reverts moveNode.
func (c *cgroups) moveNodeBack() {
	base, leaf := &cgroup{path: c.base}, &cgroup{path: filepath.Join(c.base, nodeCgroup)}
	for _, controller := range []string{"pids", "cpu", "memory"} {
		base.write("cgroup.subtree_control", "-"+controller)
	}
	for _, pid := range leaf.procs() {
		base.write("cgroup.procs", strconv.Itoa(pid))
	}
	leaf.remove()
}

// check tests every operation that starting a process needs. It tries to start a program that does
// not exist.
func (c *cgroups) check() error {
	g, err := c.create(1<<30, 1)
	if err != nil {
		return err
	}
	defer g.remove()
	defer g.closeDir()
	attr := sysProcAttr()
	g.startIn(attr)
	absent := filepath.Join(g.path, "absent")
	_, err = syscall.ForkExec(absent, []string{absent}, &syscall.ProcAttr{Sys: attr})
	if errors.Is(err, unix.ENOSYS) {
		// This takes clone3. Docker and systemd's RestrictNamespaces= forbid it, because a filter cannot
		// read its flags.
		c.late = true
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
		pid = parentOf(proc, pid)
	}
	return pid == os.Getpid()
}

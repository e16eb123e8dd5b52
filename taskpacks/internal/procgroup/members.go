package procgroup

import (
	"bytes"
	"errors"
	"maps"
	"runtime"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/procfs"
)

// search returns the running descendants of some leaders that match, with the leaders. isOurs says which orphans may
// come from them. It looks at the whole machine only if the node does not adopt orphans.
func (o *Owner) search(leaders []int, isOurs, match func(pid int) bool) (found []int) {
	seen := map[int]bool{}
	add := func(pids []int) {
		for _, pid := range pids {
			if !seen[pid] && match(pid) {
				seen[pid], found = true, append(found, pid)
			}
		}
	}
	if !o.AdoptsOrphans() {
		add(procfs.IDs("/proc"))
		return found
	}
	for _, leader := range leaders {
		add(procfs.Family(leader))
	}
	// A process that has ended meanwhile has left its children to the node. And the kernel may skip a child while
	// another one is removed. So look at least twice, and go on while there are new orphans but no result.
	asked := map[int]bool{}
	for round, before := 0, 0; round < 2 || len(found) == 0 && len(asked) > before; round++ {
		before = len(asked)
		for _, orphan := range orphans() {
			if !asked[orphan] && isOurs(orphan) {
				add(procfs.Family(orphan))
			}
			asked[orphan] = true
		}
	}
	return found
}

// find is search for one group.
func (g *Group) find(match func(pid int) bool) []int {
	return g.owner.search([]int{g.PID}, func(orphan int) bool { return sessionOf(orphan) == g.PID || match(orphan) }, match)
}

func sessionOf(pid int) int {
	session, _ := unix.Getsid(pid)
	return session
}

// processes returns the running processes of the process group. Without /proc, that is only the leader.
func (g *Group) processes() []int {
	if runtime.GOOS != "linux" {
		return []int{g.PID}
	}
	return g.find(g.inGroup)
}

// inGroup reports whether a running process is in the process group.
func (g *Group) inGroup(pid int) bool {
	of, err := syscall.Getpgid(pid)
	return err == nil && of == g.PID && !procfs.IsZombie(pid)
}

// has reports whether a running process belongs to the group. One that has left it counts only if there is a user.
func (g *Group) has(pid int) bool {
	switch {
	case g.spec.User == 0:
		return g.inGroup(pid)
	case g.spec.SharesUser:
		return g.hasMarked(pid)
	}
	return g.spec.User.Has(pid)
}

// hasMarked is has for a group whose user runs others, too.
func (g *Group) hasMarked(pid int) bool {
	return (sessionOf(pid) == g.PID || markOf(pid) == g.PID) && g.spec.User.Has(pid)
}

// markOf returns the mark of a process: see Spec.SharesUser.
func markOf(pid int) int {
	_, rest, _ := bytes.Cut(procfs.Read(pid, "limits"), []byte("\nMax file locks"))
	soft, _, _ := bytes.Cut(bytes.TrimSpace(rest), []byte(" "))
	mark, _ := strconv.Atoi(string(soft))
	return mark
}

// checkFork returns an error unless a process may lead the group. Its id comes from the code of a task.
func (g *Group) checkFork(pid int) error {
	switch user := g.spec.User; {
	case !slices.Contains(append(orphans(), orphans()...), pid): // twice, as in search
		return errors.New("the fork is not a new child of the node")
	case sessionOf(pid) != pid || user != 0 && !user.Has(pid):
		return errors.New("the fork has no session of its own, or the wrong user")
	case user != 0 && g.spec.SharesUser && markOf(pid) != pid:
		return errors.New("the fork has not set RLIMIT_LOCKS to its id")
	}
	return nil
}

// IsAlone reports whether the call has left no other processes than helper, which may be 0.
func (g *Group) IsAlone(helper int) bool {
	before := g.forks
	if _, g.forks = g.owner.load(); g.forks != 0 && g.forks == before {
		return true // no process has started on the machine, as during most short calls
	}
	isLeft := func(pid int) bool { return pid != g.PID && pid != helper }
	var left []int
	if g.Cgroup != nil {
		left = slices.DeleteFunc(g.Cgroup.Procs(), func(pid int) bool { return !isLeft(pid) })
	} else {
		left = g.find(func(pid int) bool { return isLeft(pid) && g.has(pid) })
	}
	if len(left) > 0 {
		g.owner.log.Debug("a call left processes behind: they and their worker are ended", "processes", len(left))
	}
	return len(left) == 0
}

// processesByGroup returns the processes of some groups, which are given by their ids. With strays, it
// also finds descendants that have left their group.
func (o *Owner) processesByGroup(groups map[int]*Group, strays bool) map[*Group][]int {
	found := map[*Group][]int{}
	isOurs := func(orphan int) bool { return groups[sessionOf(orphan)] != nil }
	o.search(slices.Collect(maps.Keys(groups)), isOurs, func(pid int) bool {
		for ancestor := pid; ancestor > 1; ancestor = procfs.Parent("/proc", ancestor) {
			if id, err := syscall.Getpgid(ancestor); err == nil && groups[id] != nil {
				found[groups[id]] = append(found[groups[id]], pid)
				return true
			}
			if !strays {
				break
			}
		}
		return false
	})
	return found
}

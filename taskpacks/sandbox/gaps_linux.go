package sandbox

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// Gaps says in sentences without a full stop what tasks can do although they should not, or cannot
// do although they should, and how to change that.
func (s *Sandbox) Gaps() []string {
	if s == nil {
		return nil
	}
	return s.gaps
}

func (s *Sandbox) addGap(format string, args ...any) {
	s.gaps = append(s.gaps, fmt.Sprintf(format, args...))
}

// findGaps fills s.gaps. noUsers says why tasks have no users of their own, and noUVM that loadUVM
// has failed.
func (s *Sandbox) findGaps(noUsers error, noUVM bool) {
	switch {
	case s.account != nil:
		s.findAccountGaps()
	case !s.users.enabled():
		s.findSameUserGaps(noUsers)
	case s.landlock.version == 0:
		s.addGap("tasks can read files that all users of the machine may read, because %s", s.landlock.missing())
	case !s.usesLandlock(true):
		s.addGap("tasks can read files that all users of the machine may read, including the code of other packs, " +
			"and write where all may write, because the Landlock of this kernel would forbid renaming files between folders: " +
			"use Linux 5.19 or later, or --isolation require to use Landlock anyway")
	}
	for _, file := range s.replaceable() {
		s.addGap("tasks can delete or replace %s, because it is in a folder of --task-write: move it elsewhere", file)
	}
	restricted := s.usesLandlock(!s.tasksShareUser())
	if restricted && s.landlock.blocksRenames() {
		s.addGap("tasks cannot rename or link files from one folder to another (Invalid cross-device link), " +
			"because the Landlock of this kernel forbids it: use Linux 5.19 or later, " +
			"or run the node as root, without --task-user, --task-read and --isolation require")
	}
	if noUVM {
		s.addGap("tasks cannot use CUDA, because /dev/nvidia-uvm is missing and the node cannot load its module: " +
			"run `nvidia-modprobe -u -c=0` as root after each boot, before the node starts")
	}
	if s.cfg.GPUs && restricted && s.couldChangeKernel() {
		s.addGap("tasks cannot use CUDA, because it writes to /proc, and as root they could change the kernel's " +
			"settings there: run the node as another user, or give it all capabilities")
	}
}

// replaceable returns the private files that are inside a folder of Config.Write. Open accepts
// that if tasks have users of their own, because they cannot read such a file.
func (s *Sandbox) replaceable() (files []string) {
	for _, path := range s.cfg.Private {
		folder := s.resolve(filepath.Dir(path))
		info, err := os.Stat(folder)
		isShared := slices.ContainsFunc(s.cfg.Write, func(write string) bool { return contains(s.resolve(write), folder) })
		if err == nil && isShared && info.Mode()&os.ModeSticky == 0 {
			files = append(files, path)
		}
	}
	return files
}

// findSameUserGaps finds the gaps of tasks that run as the node's user.
func (s *Sandbox) findSameUserGaps(noUsers error) {
	if !errors.Is(noUsers, errNotRoot) {
		s.addGap("tasks run as root, without its privileges, because %v", noUsers)
	}
	switch {
	case s.landlock.version == 0:
		s.addGap("tasks can read the files of the node, including the cluster's secret, because %s", s.landlock.missing())
	case !s.seccomp && s.landlock.ignoresTruncate():
		s.addGap("tasks can stop the node and empty its files, because the kernel has no seccomp filters")
	case !s.seccomp:
		s.addGap("tasks can stop the node, because the kernel has no seccomp filters")
	case s.landlock.scoped&unix.LANDLOCK_SCOPE_SIGNAL == 0:
		s.addGap("tasks can stop the node and each other: use Linux 6.12 with its latest fixes, or run the node as root")
	}
	for _, socket := range s.openSockets(uint32(os.Geteuid()), unix.Access) {
		s.addGap("tasks can use %s like the user who runs the node, and start programs outside of the sandbox with it: "+
			"run the node as a service or in a container", socket)
	}
}

// findAccountGaps finds the gaps of tasks that run as the account of Config.User.
func (s *Sandbox) findAccountGaps() {
	a := s.account
	switch {
	case s.landlock.version == 0:
		s.addGap("tasks can use all files and processes of the account %s, including those of other tasks, because %s",
			a.name, s.landlock.missing())
	case !s.seccomp:
		s.addGap("tasks can stop the processes of the account %s and empty its files, "+
			"because the kernel has no seccomp filters", a.name)
	case s.landlock.scoped&unix.LANDLOCK_SCOPE_SIGNAL == 0:
		s.addGap("tasks can stop each other and the other processes of the account %s: "+
			"use Linux 6.12 with its latest fixes, or do without --task-user", a.name)
	}
	for _, socket := range s.openSockets(a.uid, a.access) {
		s.addGap("tasks can use %s like the account %s, and start programs outside of the sandbox with it: "+
			"give --task-user an account that cannot use this socket", socket, a.name)
	}
}

// openSockets returns sockets through which the tasks of a user can control other programs. access
// checks the rights of that user.
func (s *Sandbox) openSockets(uid uint32, access func(path string, mode uint32) error) (found []string) {
	if s.landlock.version >= landlockSockets {
		return nil
	}
	for _, socket := range []string{
		fmt.Sprintf("/run/user/%d/bus", uid), fmt.Sprintf("/run/user/%d/systemd/private", uid),
		"/run/docker.sock", "/run/podman/podman.sock", "/run/containerd/containerd.sock",
	} {
		if access(socket, unix.W_OK) == nil {
			found = append(found, socket)
		}
	}
	return found
}

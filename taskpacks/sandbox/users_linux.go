package sandbox

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// User runs a single process and its children, and owns their files. 0 is the node's own user.
// A User from NewUser is a user id; one from NewTaskUser may not be.
type User uint32

// The ids of our users. Nothing else uses this range, according to systemd's list of ids. It is so
// large that no two processes get the same user, even if several nodes run on one machine.
const firstUser, lastUser = 0x70000000, 0x7ffeffff

// sharedGroup is a group of all these users. It owns the folders to which all tasks may write.
const sharedGroup = firstUser - 1

// neededCaps are the privileges that a node needs in order to run and to control processes of other
// users.
var neededCaps = map[int]string{
	unix.CAP_SETUID: "SETUID", unix.CAP_SETGID: "SETGID", unix.CAP_KILL: "KILL", unix.CAP_CHOWN: "CHOWN",
	unix.CAP_DAC_OVERRIDE: "DAC_OVERRIDE", unix.CAP_FOWNER: "FOWNER", unix.CAP_SYS_ADMIN: "SYS_ADMIN",
}

// users gives each process a user of its own.
type users struct {
	count  uint32 // 0 if the node cannot do that
	next   atomic.Uint32
	groups []uint32 // of all these users
	files  namespace
}

func (u *users) enabled() bool { return u.count > 0 }

// errNotRoot means that only root can give processes users of their own.
var errNotRoot = errors.New("the node is not root")

// open prepares the users. The error says why the node cannot have them.
func (u *users) open() error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	if missing := missingCaps(); missing != "" {
		return fmt.Errorf("the node lacks the capabilities %s", missing)
	}
	if !mapped("/proc/self/uid_map", lastUser) || !mapped("/proc/self/gid_map", lastUser) {
		return errors.New("its container has too few users")
	}
	u.files.isOpen = u.canEnter
	if err := u.files.open(); err != nil {
		return err
	}
	u.count = lastUser - firstUser + 1
	u.next.Store(rand.Uint32N(u.count)) // another node on this machine starts elsewhere
	u.groups = append(deviceGroups(), sharedGroup)
	return nil
}

// new returns a user that no process has. It is used again only after all others.
func (u *users) new() User {
	if !u.enabled() {
		return 0
	}
	return User(firstUser + u.next.Add(1)%u.count)
}

// IsUser reports whether a user id is one that a Sandbox gives to processes.
func IsUser(id uint32) bool { return id >= firstUser && id <= lastUser }

// canEnter reports whether a folder is open to these users, or belongs to one of them.
func (u *users) canEnter(folder string) bool {
	var info unix.Stat_t
	if err := unix.Stat(folder, &info); err != nil {
		return true // there is nothing to cover
	}
	return info.Mode&0o001 != 0 || info.Mode&0o010 != 0 && slices.Contains(u.groups, info.Gid) || IsUser(info.Uid)
}

// missingCaps lists the privileges from neededCaps that this process lacks.
func missingCaps() string {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var data [2]unix.CapUserData
	if err := unix.Capget(&header, &data[0]); err != nil {
		return err.Error()
	}
	var missing []string
	for bit, name := range neededCaps {
		if data[bit/32].Effective&(1<<(bit%32)) == 0 {
			missing = append(missing, name)
		}
	}
	slices.Sort(missing)
	return strings.Join(missing, ", ")
}

// mapped reports whether an id exists in this container. The file lists ranges: their first id
// inside, their first id outside, and their length.
func mapped(file string, id uint32) bool {
	text, err := os.ReadFile(file)
	if err != nil {
		return true // a kernel without containers
	}
	for line := range strings.Lines(string(text)) {
		var inside, outside, length uint64
		if _, err := fmt.Sscan(line, &inside, &outside, &length); err == nil &&
			uint64(id) >= inside && uint64(id) < inside+length {
			return true
		}
	}
	return false
}

// deviceGroups returns the groups that may use GPUs.
func deviceGroups() (groups []uint32) {
	for _, pattern := range append([]string{nvidiaDevices}, otherDevices...) {
		files, _ := filepath.Glob(pattern)
		for _, file := range files {
			info, err := os.Stat(file)
			if err != nil {
				continue
			}
			group := info.Sys().(*syscall.Stat_t).Gid
			if group != 0 && info.Mode().Perm()&0o060 == 0o060 && !slices.Contains(groups, group) {
				groups = append(groups, group)
			}
		}
	}
	return groups
}

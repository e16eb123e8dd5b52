package sandbox

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/procfs"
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
		for _, device := range devices(pattern) {
			info, err := os.Stat(device.path)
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

// marked is a bit of a User. Its processes run as the account of Config.User, which they share with
// each other and with programs that are not ours. The rest of the User is then the id of a
// supplementary group that only they have. Leaving a group takes a privilege, so the group identifies
// them as reliably as a user id.
const marked User = 1 << 31

// id returns the user id, or the group id, that only the processes of u have.
func (u User) id() uint32 { return uint32(u &^ marked) }

// NewTaskUser returns the user for a process that runs the code of a pack. It is like NewUser, but
// the process runs as the account of Config.User if there is one. Such a User is not a user id: see
// Owner and Processes.
func (s *Sandbox) NewTaskUser() User {
	user := s.NewUser()
	if user != 0 && s.account != nil {
		user |= marked
	}
	return user
}

// Owner returns who must own the folders and pipes of a user's processes. The files that they create
// have this uid, too. user must not be 0.
func (s *Sandbox) Owner(user User) (uid, gid int) {
	if user&marked != 0 {
		return int(s.account.uid), int(user.id())
	}
	return int(user), int(user)
}

// UserOf is the reverse of Owner. It returns 0 for the owner of any other file.
func UserOf(uid, gid uint32) User {
	switch {
	case IsUser(uid):
		return User(uid)
	case IsUser(gid):
		return User(gid) | marked
	}
	return 0
}

// Processes returns the running processes of a user, and never other processes of the same account.
// It returns nothing for 0.
func (u User) Processes() (pids []int) {
	if u == 0 {
		return nil
	}
	if u&marked == 0 {
		if _, err := unix.Getpriority(unix.PRIO_USER, int(u)); err == unix.ESRCH {
			return nil // there are none; this takes a microsecond, and listing all processes much longer
		}
	}
	for _, pid := range procfs.IDs("/proc") {
		if u.runs(pid) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// Has reports whether a running process or thread belongs to a user. It returns false for 0.
func (u User) Has(pid int) bool { return u != 0 && u.runs(pid) }

// runs reports whether a process belongs to u and has not ended.
func (u User) runs(pid int) bool {
	// Reading the status is slow, so leave out as many as possible. The folder belongs to the user or,
	// if the process hides its memory, to root. Threads of the kernel have no group.
	var info unix.Stat_t
	folder := "/proc/" + strconv.Itoa(pid)
	if err := unix.Stat(folder, &info); err != nil || u&marked == 0 && info.Uid != u.id() && info.Uid != 0 {
		return false
	}
	if group, err := unix.Getpgid(pid); err != nil || group == 0 {
		return false
	}
	status, _ := os.ReadFile(folder + "/status")
	state, ids := statusLine(status, "State"), statusLine(status, "Groups")
	if len(state) == 0 || state[0] == "X" || state[0] == "Z" && slices.Equal(statusLine(status, "Threads"), []string{"1"}) {
		return false // a zombie with more threads has only lost its first one
	}
	if u&marked == 0 {
		ids = statusLine(status, "Uid")
	}
	return slices.Contains(ids, strconv.Itoa(int(u.id())))
}

// statusLine returns the words of a line in /proc/PID/status.
func statusLine(status []byte, name string) []string {
	_, rest, _ := bytes.Cut(status, []byte("\n"+name+":"))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	return strings.Fields(string(line))
}

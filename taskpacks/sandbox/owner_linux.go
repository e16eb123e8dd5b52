package sandbox

import (
	"bytes"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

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
	proc, err := os.Open("/proc")
	if err != nil {
		return nil
	}
	defer proc.Close()
	names, _ := proc.Readdirnames(-1)
	for _, name := range names {
		if pid, err := strconv.Atoi(name); err == nil && u.runs(pid) {
			pids = append(pids, pid)
		}
	}
	return pids
}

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
func statusLine(status []byte, name string) (words []string) {
	_, rest, _ := bytes.Cut(status, []byte("\n"+name+":"))
	line, _, _ := bytes.Cut(rest, []byte("\n"))
	for word := range bytes.FieldsSeq(line) {
		words = append(words, string(word))
	}
	return words
}

package sandbox

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// lookupTimeout limits a question to the machine's directory of users, which may be on the network.
const lookupTimeout = 30 * time.Second

// account is the user of the machine that tasks run as: see Config.User.
type account struct {
	name     string // as the operator wrote it, without the group
	named    bool   // the machine knows a name for it
	uid, gid uint32
	groups   []uint32 // supplementary
	files    namespace
}

// findAccount looks up NAME or UID, with an optional :GROUP or :GID.
func findAccount(text string) (*account, error) {
	name, group, hasGroup := strings.Cut(text, ":")
	if name == "" || name[0] == '-' || hasGroup && (group == "" || group[0] == '-') {
		return nil, errors.New("use NAME, UID or UID:GID, such as ann or 1000:1000")
	}
	a := &account{name: name}
	uid, isNumber := parseID(name)
	if entry := lookup("passwd", name, isNumber); len(entry) > 3 {
		a.named = true
		a.uid, _ = parseID(entry[2])
		a.gid, _ = parseID(entry[3])
		var err error
		if a.groups, err = groupsOf(entry[0], entry[3]); err != nil {
			return nil, fmt.Errorf("list its groups: %w", err)
		}
	} else if !isNumber {
		return nil, errors.New("this machine has no such user; create it, or use UID:GID")
	} else if !hasGroup {
		return nil, fmt.Errorf("this machine has no such user, so its group is unknown; use %s:GID", name)
	} else {
		a.uid = uid
	}
	if hasGroup {
		if a.gid, isNumber = parseID(group); !isNumber {
			entry := lookup("group", group, false)
			if len(entry) < 3 {
				return nil, fmt.Errorf("this machine has no group %q; create it, or use its number", group)
			}
			a.gid, _ = parseID(entry[2])
		}
	}
	switch {
	case a.uid == 0:
		return nil, errors.New("tasks must not run as root; use an ordinary account")
	case a.gid == 0 || slices.Contains(a.groups, 0):
		return nil, errors.New("tasks must not be in the group root; use an account that is not")
	case IsUser(a.uid) || IsUser(a.gid):
		return nil, fmt.Errorf("the node uses the ids from %d to %d itself; use another account", firstUser, lastUser)
	}
	return a, nil
}

// parseID parses the id of a user or a group. The largest number means "unchanged" to the kernel.
func parseID(text string) (id uint32, ok bool) {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil || n == math.MaxUint32 {
		return 0, false
	}
	return uint32(n), true
}

// lookup returns the first fields of an entry in the database passwd or group, or nil. It asks
// getent first: without cgo, package user reads only the files in /etc, and knows nothing of LDAP.
func lookup(database, key string, isNumber bool) []string {
	if line, err := output(lookupTimeout, "getent", database, key); err == nil {
		fields := strings.Split(line, ":")
		if isNumber || strings.Trim(key, "+0123456789 ") != "" { // getent cuts off numbers that are too large
			return fields
		}
		return nil
	}
	if database == "group" {
		if g, err := user.LookupGroup(key); err == nil {
			return []string{g.Name, "", g.Gid}
		}
		return nil
	}
	find := user.Lookup
	if isNumber {
		find = user.LookupId
	}
	if u, err := find(key); err == nil {
		return []string{u.Username, "", u.Uid, u.Gid}
	}
	return nil
}

// groupsOf returns the groups that a user gets when logging in.
func groupsOf(name, gid string) (groups []uint32, err error) {
	line, err := output(lookupTimeout, "id", "-G", name)
	ids := strings.Fields(line)
	if err != nil {
		if ids, err = (&user.User{Username: name, Gid: gid}).GroupIds(); err != nil {
			return nil, err
		}
	}
	for _, text := range ids {
		if id, ok := parseID(text); ok {
			groups = append(groups, id)
		}
	}
	return groups, nil
}

// output runs a program of the system, without the secrets in the node's environment.
func output(timeout time.Duration, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.WaitDelay = []string{"PATH=" + os.Getenv("PATH")}, time.Second
	out, err := cmd.Output()
	return strings.TrimSpace(string(out)), err
}

// openAccount makes tasks run as an account. noUsers is the result of openUsers.
func (s *Sandbox) openAccount(text string, noUsers error) error {
	a, err := findAccount(text)
	switch {
	case err != nil:
		return err
	case errors.Is(noUsers, errNotRoot):
		return errors.New("only a node that runs as root can change the user of tasks; " +
			"start the node as root, or as that account and without this option")
	case noUsers != nil:
		return fmt.Errorf("this node cannot change the user of tasks, because %w; "+
			"start it as that account and without this option", noUsers)
	case !mapped("/proc/self/uid_map", a.uid) || !mapped("/proc/self/gid_map", a.gid):
		return errors.New("the node's container has no such user or group; use ids that it has")
	}
	for _, path := range s.cfg.Private {
		var info unix.Stat_t
		if unix.Stat(path, &info) == nil && info.Mode&unix.S_IFMT == unix.S_IFDIR && info.Uid == a.uid {
			return fmt.Errorf("the account owns %s, which tasks must not change; run: chown -R root: %s", path, quote(path))
		}
	}
	a.groups = append(a.groups, s.users.groups...) // for GPUs, and for files of tasks that ran without an account
	a.files.isOpen = func(folder string) bool { return a.access(folder, unix.X_OK) == nil }
	if err := a.files.open(); err != nil {
		return err
	}
	s.account = a
	return nil
}

// do calls f with the account's rights to files. They may be more than those of root: NFS usually
// treats root as nobody.
func (a *account) do(f func() error) error {
	return runOnNewThread(func() error {
		groups := make([]int, len(a.groups))
		for i, group := range a.groups {
			groups[i] = int(group)
		}
		// Unlike those of package syscall, these functions change only the current thread.
		if err := errors.Join(unix.Setgroups(groups), unix.Setfsgid(int(a.gid)), unix.Setfsuid(int(a.uid))); err != nil {
			return fmt.Errorf("act as %s: %w", a.name, err)
		}
		return f()
	})
}

// orAsAccount calls f, and once more with the account's rights if those of the node are not enough.
// a may be nil.
func (a *account) orAsAccount(f func() error) error {
	err := f()
	if a != nil && errors.Is(err, os.ErrPermission) {
		return a.do(f)
	}
	return err
}

// access returns an error unless the account may use a file or folder as in access(2). The folders
// around it do not count, because the namespace opens a way through them.
func (a *account) access(path string, mode uint32) error {
	var f *os.File
	err := a.orAsAccount(func() (err error) {
		f, err = os.OpenFile(path, unix.O_PATH, 0)
		return err
	})
	if err != nil {
		return err
	}
	defer f.Close()
	return a.do(func() error {
		err := unix.Faccessat2(int(f.Fd()), "", mode, unix.AT_EACCESS|unix.AT_EMPTY_PATH)
		if err == unix.ENOSYS { // before Linux 5.8; at least find out whether it can enter a folder
			if _, err = os.Stat(fmt.Sprintf("/proc/self/fd/%d/.", f.Fd())); errors.Is(err, unix.ENOTDIR) {
				return nil
			}
		}
		return err
	})
}

// reach makes sure that the account's processes can reach a file or folder, if it exists.
func (a *account) reach(path string, final bool) error {
	var real string
	err := a.do(func() (err error) {
		real, err = realPath(path)
		return err
	})
	if err == nil {
		a.files.noteTmp(path, real)
	}
	if errors.Is(err, os.ErrPermission) {
		return a.files.reach(path, final)
	}
	return nil
}

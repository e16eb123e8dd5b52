package sandbox

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// This file implements Access.Show and Access.ReadOnly. A root node mounts on the thread that starts the process. Any
// other node needs a user namespace, which a program with threads cannot enter. So it starts itself in one, as a helper
// that mounts, applies Landlock, and then becomes the process.

const (
	helperName = "pytasks-show-folder"
	// maxBeside limits the entries of a folder that must be covered, because each needs a mount of its own.
	maxBeside  = 1000
	trialLasts = 5 * time.Second
)

// view has the folders that a process sees at other paths.
type view struct {
	Folders []viewed // each comes before those inside of it
	Needed  []string // what the process must still be able to use
	owner   *idMap   // unless it is nil, the mounts are mapped

	// Only for the helper:
	UID, GID int
	WorkDir  string
	Ruleset  int  // a descriptor, or -1
	Forks    bool // the process is a template
	Stays    bool // see Entrance.openHelper
}

// viewed is a folder of a view.
type viewed struct {
	Shown
	IsReadOnly bool
}

// viewedIn returns the folders of a view.
func viewedIn(a *Access) (folders []viewed) {
	if a.Show != "" {
		folders = append(folders, viewed{Shown{a.Show, a.ShowAt}, false})
	}
	for _, folder := range a.ReadOnly {
		folders = append(folders, viewed{folder, true})
	}
	slices.SortStableFunc(folders, func(a, b viewed) int { return cmp.Compare(a.At, b.At) })
	return folders
}

// paths returns where the folders appear.
func (v *view) paths() (all []string) {
	for _, f := range v.Folders {
		all = append(all, f.At)
	}
	return all
}

// This is the only init of the project. Every program that can run a node must also be the helper, and that includes
// tests and the binaries of users, whose main functions are not ours.
func init() {
	if len(os.Args) == 1 && os.Args[0] == mapperName {
		os.Exit(0)
	}
	if len(os.Args) < 2 || os.Args[0] != helperName {
		return
	}
	var v view
	err := json.Unmarshal([]byte(os.Args[1]), &v)
	if err == nil {
		err = v.becomeProcess(os.Args[2:])
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "pytasks: show the folder at %s: %v\n", strings.Join(v.paths(), ", "), err)
		os.Exit(126)
	}
	os.Exit(0)
}

// becomeProcess is the helper. Without argv, it only tries the mounts.
func (v *view) becomeProcess(argv []string) error {
	// The node cannot write these files, because it hides its memory, and so does its child until it runs a program.
	for _, file := range [][2]string{
		{"setgroups", "deny"}, {"uid_map", fmt.Sprintf("%d %[1]d 1", v.UID)}, {"gid_map", fmt.Sprintf("%d %[1]d 1", v.GID)},
	} {
		if err := os.WriteFile("/proc/self/"+file[0], []byte(file[1]), 0); err != nil {
			return err
		}
	}
	if err := v.mount(func(dir string) bool { return unix.Access(dir, unix.X_OK) == nil }); err != nil {
		return err
	}
	drop := dropCaps
	switch {
	case v.Stays:
		return stay()
	case len(argv) == 0:
		return nil
	case v.Forks:
		drop = keepChroot
	}
	if err := errors.Join(os.Chdir(v.WorkDir), drop()); err != nil {
		return err
	}
	if v.Ruleset >= 0 {
		if err := errors.Join(restrict(v.Ruleset), unix.Close(v.Ruleset)); err != nil {
			return err
		}
	}
	return syscall.Exec(argv[0], argv, os.Environ())
}

// startHelper is syscall.ForkExec through the helper.
func (v view) startHelper(argv []string, attr syscall.ProcAttr, ruleset int) (pid int, err error) {
	v.UID, v.GID, v.WorkDir, v.Ruleset = os.Geteuid(), os.Getegid(), attr.Dir, -1
	if ruleset >= 0 {
		v.Ruleset, attr.Files = len(attr.Files), append(slices.Clip(attr.Files), uintptr(ruleset))
	}
	attr.Dir = "/"
	attr.Sys.Cloneflags |= unix.CLONE_NEWUSER | unix.CLONE_NEWNS
	attr.Sys.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_SYS_CHROOT}
	text, _ := json.Marshal(v) // cannot fail
	return syscall.ForkExec("/proc/self/exe", slices.Concat([]string{helperName, string(text)}, argv), &attr)
}

// planView sets p.view if the kernel and the node's folders allow it.
func (p *Plan) planView(a *Access) {
	v := &view{Folders: viewedIn(a)}
	for _, place := range systemPlaces("/etc", false) {
		v.Needed = append(v.Needed, place.path)
	}
	for _, path := range slices.Concat(v.Needed, a.Read, a.Write) {
		real, links, _ := follow(path)
		v.Needed = slices.AppendSeq(append(v.Needed, real), maps.Keys(links))
	}
	slices.Sort(v.Needed)
	v.Needed = slices.Compact(v.Needed)
	hidesNeeded := func(at string) bool {
		return slices.ContainsFunc(v.Needed, func(path string) bool { return path != at && contains(at, path) })
	}
	var err error
	switch {
	case slices.ContainsFunc(v.paths(), hidesNeeded):
		return // such as the node's own Python, in the same project
	case p.user != 0:
		for _, at := range v.paths() {
			if len(p.mounts) > 0 && p.mounts[0].where == "/tmp" && contains("/tmp", at) {
				err = errors.Join(err, makeMountPoint(cmp.Or(a.Tmp, a.Home)+strings.TrimPrefix(at, "/tmp"), true))
			}
		}
		err = errors.Join(err, runOnNewThread(func() error { return p.enterFiles(v) }))
	case os.Geteuid() == 0 || p.s.noUserNamespaces.Load():
		return
	default:
		err = p.s.tryHelper(v)
	}
	if err == nil {
		p.view = v
	}
}

// trial is the last success of tryHelper. Each command is a new process, and a trial would double its start.
type trial struct {
	paths []string
	until time.Time
}

func (s *Sandbox) tryHelper(v *view) error {
	if last := s.lastTrial.Load(); last != nil && slices.Equal(last.paths, v.paths()) && time.Now().Before(last.until) {
		return nil
	}
	pid, err := v.startHelper(nil, syscall.ProcAttr{Sys: &syscall.SysProcAttr{}}, -1)
	if err != nil {
		s.noUserNamespaces.Store(err == unix.EPERM || err == unix.ENOSPC || err == unix.EINVAL)
		return err
	}
	helper, _ := os.FindProcess(pid) // cannot fail on this system
	if state, err := helper.Wait(); err != nil || !state.Success() {
		return errors.Join(err, errors.ErrUnsupported)
	}
	s.lastTrial.Store(&trial{v.paths(), time.Now().Add(trialLasts)})
	return nil
}

// enterFiles gives the current thread the files of a process that does not run as the node's user. v may be nil.
func (p *Plan) enterFiles(v *view) error {
	n := p.files()
	if err := n.enter(p.mounts...); err != nil || v == nil && p.mapped == nil {
		return err
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if p.mapped != nil {
		if err := p.mapped.mount(func(string) bool { return true }); err != nil || v == nil {
			return err
		}
	}
	return v.mount(n.isOpen) // its copies of those mounts are mapped, too
}

// mount changes the mount namespace of the current thread, which no other process has. isOpen reports whether the
// process can enter a folder.
func (v *view) mount(isOpen func(dir string) bool) error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return err
	}
	if v.UID != 0 { // this is the helper
		if err := copySSHSettings(); err != nil {
			return err
		}
	}
	var mounts []int
	for _, f := range v.Folders { // first, because a cover may hide them
		fd, err := unix.OpenTree(unix.AT_FDCWD, f.Dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		if v.owner != nil {
			if err := v.owner.apply(fd); err != nil {
				return err
			}
		}
		mounts = append(mounts, fd)
	}
	for i, f := range v.Folders {
		err := v.makeWay(f.At, isOpen)
		if err == nil {
			err = unix.MoveMount(mounts[i], "", unix.AT_FDCWD, f.At, unix.MOVE_MOUNT_F_EMPTY_PATH)
		}
		if err == nil && f.IsReadOnly {
			err = makeReadOnly(f.At)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// makeReadOnly changes the mount at a path. mount_setattr would need Linux 5.12.
func makeReadOnly(path string) error {
	var info unix.Statfs_t
	if err := unix.Statfs(path, &info); err != nil {
		return err
	}
	const flags = unix.MS_REMOUNT | unix.MS_BIND | unix.MS_RDONLY | unix.MS_NOSUID | unix.MS_NODEV
	return unix.Mount("", path, "", flags|uintptr(info.Flags&unix.MS_NOEXEC), "") // the helper may not drop a flag
}

// makeWay makes sure that there is a folder at a path, and that the process can get there.
func (v *view) makeWay(at string, isOpen func(dir string) bool) error {
	around := "/"
	for name := range strings.SplitSeq(at[1:], "/") {
		next := filepath.Join(around, name)
		info, err := os.Lstat(next)
		if err == nil && !info.IsDir() {
			return fmt.Errorf("%s is no folder on this node", next)
		}
		if err != nil || next != at && !isOpen(next) {
			if err := v.cover(around, name); err != nil {
				return err
			}
			return makeMountPoint(at, true)
		}
		around = next
	}
	return nil
}

// cover replaces a folder with one in memory, which has the same entries but one.
func (v *view) cover(dir, without string) error {
	entries, err := os.ReadDir(dir)
	switch {
	case err != nil:
		return err
	case isInside(v.Needed, dir): // Landlock's rule for it would be hidden, too
		return fmt.Errorf("tasks need all of %s", dir)
	case isInside(v.paths(), dir): // new files would go to the cover
		return fmt.Errorf("%s lacks the folder %s", dir, without)
	case len(entries) > maxBeside:
		return fmt.Errorf("%s has more than %d entries", dir, maxBeside)
	}
	cover, err := newTmpfs()
	if err != nil {
		return err
	}
	defer unix.Close(cover)
	mounts := map[string]int{}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		if target, err := os.Readlink(path); err == nil {
			_ = unix.Symlinkat(target, cover, e.Name()) // like other entries that fail, it is left out
			continue
		}
		const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_RECURSIVE | unix.AT_NO_AUTOMOUNT
		if fd, err := unix.OpenTree(unix.AT_FDCWD, path, flags); err == nil {
			defer unix.Close(fd)
			if e.Name() != without && makeIn(cover, e.Name(), e.IsDir()) == nil {
				mounts[e.Name()] = fd
			}
		}
	}
	if err := unix.MoveMount(cover, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return err
	}
	for name, fd := range mounts {
		_ = unix.MoveMount(fd, "", cover, name, unix.MOVE_MOUNT_F_EMPTY_PATH) // it may just have been removed
	}
	if dir == "/" { // a process keeps its root, whatever is mounted there
		return errors.Join(unix.Fchdir(cover), unix.Chroot("."))
	}
	return nil
}

// newTmpfs returns an empty file system in memory that is not mounted yet.
func newTmpfs() (int, error) {
	settings, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(settings)
	err = errors.Join(unix.FsconfigSetString(settings, "mode", "755"), unix.FsconfigSetString(settings, "size", "1m"))
	if err = errors.Join(err, unix.FsconfigCreate(settings)); err != nil {
		return -1, err
	}
	return unix.Fsmount(settings, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_NOSUID|unix.MOUNT_ATTR_NODEV)
}

func makeIn(dir int, name string, isDir bool) error {
	if isDir {
		return unix.Mkdirat(dir, name, 0o755)
	}
	return unix.Mknodat(dir, name, unix.S_IFREG|0o600, 0)
}

// Shows reports whether the process will see Access.Show and all of Access.ReadOnly at their other paths.
func (p *Plan) Shows() bool { return p != nil && p.view != nil }

// SharedUser returns the user id of all tasks. ok is false if each has its own.
func (s *Sandbox) SharedUser() (uid int, ok bool) {
	if s != nil && s.account != nil {
		return int(s.account.uid), true
	}
	return os.Geteuid(), s == nil || !s.users.enabled()
}

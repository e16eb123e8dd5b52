package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file lets processes that do not run as the node's user own files that others have, too. Such files belong to root
// on the disk, and an ID-mapped mount shows them as the process's own. That needs Linux 5.12, and a file system such as
// ext4, XFS or Btrfs.

// mapperName is the name of a process that only exists so that its user namespace does.
const mapperName = "pytasks-map-user"

// idMap is a user namespace that turns root into another user and group.
type idMap struct {
	uid, gid uint32
	file     *os.File // the garbage collector closes it
}

// MapsOwners reports whether a process with a User other than 0 owns the files of root in Access.Show, in the folder of
// Access.Read around that, and in Access.ReadOnly, with or without Plan.Shows. Then everything in them must belong to
// the user and the group root. The outermost folder must have the mode 0700: without the mapping, a file that the
// process has made is one of root, and a link to a file of root would become its own.
func (s *Sandbox) MapsOwners() bool { return s != nil && s.users.enabled() && s.noMapping == nil }

// tryMapping returns why the folders in dir cannot have mapped mounts.
func (s *Sandbox) tryMapping(dir string) error {
	owner, err := (&Plan{s: s, user: s.NewUser()}).idMap()
	if err != nil {
		return err
	}
	mount, err := unix.OpenTree(unix.AT_FDCWD, cmp.Or(dir, os.TempDir()), unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	return owner.apply(mount)
}

// idMap returns the map for the process. Its folders and its cache share one, and so do processes of one user that
// start in a row.
func (p *Plan) idMap() (*idMap, error) {
	ids, _ := p.credential()
	if last := p.s.lastMap.Load(); last != nil && last.uid == ids.Uid && last.gid == ids.Gid {
		return last, nil
	}
	// To write the maps, Go would need a full fork, which takes longer the more memory the node has.
	pid, err := syscall.ForkExec("/proc/self/exe", []string{mapperName}, &syscall.ProcAttr{
		Sys: &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER | unix.CLONE_VM | unix.CLONE_VFORK},
	})
	if err != nil {
		return nil, err
	}
	mapper, _ := os.FindProcess(pid) // cannot fail on this system
	_ = mapper.Kill()                // its namespace stays until Wait
	defer mapper.Wait()
	dir := fmt.Sprintf("/proc/%d/", pid)
	for file, id := range map[string]uint32{"uid_map": ids.Uid, "gid_map": ids.Gid} {
		if err := os.WriteFile(dir+file, fmt.Appendf(nil, "0 %d 1", id), 0); err != nil {
			return nil, cmp.Or(errors.Unwrap(err), err)
		}
	}
	m := &idMap{uid: ids.Uid, gid: ids.Gid}
	if m.file, err = os.Open(dir + "ns/user"); err != nil {
		return nil, err
	}
	p.s.lastMap.Store(m)
	return m, nil
}

// apply maps a mount that is not attached yet.
func (m *idMap) apply(mount int) error {
	defer runtime.KeepAlive(m)
	return unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH, &unix.MountAttr{
		Attr_set: unix.MOUNT_ATTR_IDMAP | unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV, Userns_fd: uint64(m.file.Fd()),
	})
}

// planMapping sets p.mapped. It shows each folder at its own path, which must have no links.
func (p *Plan) planMapping(a *Access) (err error) {
	p.mapped = &view{}
	if top, ok := strings.CutSuffix(a.Show, a.ShowAt); ok && slices.Contains(a.Read, top) {
		p.mapped.Folders = []viewed{{Shown{top, top}, true}}
	}
	for _, f := range viewedIn(a) {
		p.mapped.Folders = append(p.mapped.Folders, viewed{Shown{f.Dir, f.Dir}, f.IsReadOnly})
	}
	p.mapped.owner, err = p.idMap()
	return err
}

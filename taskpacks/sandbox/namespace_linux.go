package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// namespace is how processes with users of their own see the file system. Other users cannot enter
// many folders that such processes need, such as the node's data directory or an interpreter in
// /root. In the namespace, an empty folder covers each of those, and contains only what was given
// to reach.
type namespace struct {
	file *os.File

	// isOpen reports whether the processes can enter a folder.
	isOpen func(folder string) bool

	mu      sync.Mutex
	shown   map[string]shown  // what was mounted in covered folders, by path; guarded by mu
	links   map[string]string // the symbolic links in covered folders, and their targets; guarded by mu
	covered map[string]uint64 // the closed folders, and the devices of their covers; guarded by mu
	needTmp bool              // processes need something inside of /tmp; guarded by mu
}

// shown is a file or folder that was mounted in a covered folder.
type shown struct {
	info  fs.FileInfo
	final bool // the node itself decides who may enter the folders inside of it
}

// open creates the namespace, or replaces it with a new one.
func (n *namespace) open() error {
	n.shown, n.links, n.covered, n.needTmp = map[string]shown{}, map[string]string{}, map[string]uint64{}, false
	return runOnNewThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("create a mount namespace: %w", err)
		}
		// Later mounts of the machine appear here as well, but not the other way round.
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return fmt.Errorf("prepare a mount namespace: %w", err)
		}
		var err error
		n.file, err = os.Open("/proc/thread-self/ns/mnt")
		return err
	})
}

// runOnNewThread runs f on a thread that ends after it, and waits.
func runOnNewThread(f func() error) error {
	done := make(chan error)
	OnNewThread(func() { done <- f() })
	return <-done
}

// mount shows a file or folder at another place.
type mount struct{ what, where string }

// enter moves the current thread to the namespace, for good. Only this thread and its processes see
// the mounts.
func (n *namespace) enter(mounts ...mount) error {
	err := unix.Unshare(unix.CLONE_FS) // a thread that shares its working directory cannot enter
	if err == nil {
		err = unix.Setns(int(n.file.Fd()), unix.CLONE_NEWNS)
	}
	if err == nil && len(mounts) > 0 {
		err = unix.Unshare(unix.CLONE_NEWNS)
	}
	for _, m := range mounts {
		if err == nil {
			if err = unix.Mount(m.what, m.where, "", unix.MS_BIND, ""); err != nil {
				err = fmt.Errorf("show %s at %s: %w", m.what, m.where, err)
			}
		}
	}
	if err != nil {
		return fmt.Errorf("enter the mount namespace for tasks: %w", err)
	}
	return nil
}

// usesTmp reports whether processes need something inside of /tmp.
func (n *namespace) usesTmp() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.needTmp
}

// noteTmp records that processes need these paths.
func (n *namespace) noteTmp(paths ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.needTmp = n.needTmp || slices.ContainsFunc(paths, func(path string) bool { return contains("/tmp", path) })
}

// reach makes sure that processes can reach a file or folder in the namespace, if it exists. With
// final, later calls leave everything inside of it alone.
func (n *namespace) reach(path string, final bool) error {
	real, links, err := follow(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		n.noteTmp(append(slices.Collect(maps.Keys(links)), real)...)
		n.mu.Lock()
		defer n.mu.Unlock()
		err = n.show(real, final)
	}
	for link, target := range links {
		if err == nil {
			err = n.showLink(link, target)
		}
	}
	if err != nil {
		return fmt.Errorf("let tasks reach %s: %w", path, err)
	}
	return nil
}

// maxLinks is how many symbolic links Linux follows in one path.
const maxLinks = 40

// follow resolves an absolute path. It also returns the symbolic links on the way, with their
// targets. If a part is missing, real is where the path would lead.
func follow(path string) (real string, links map[string]string, err error) {
	real, links = "/", map[string]string{}
	for rest, followed := strings.Split(path, "/"), 0; len(rest) > 0; {
		next := filepath.Join(real, rest[0])
		rest = rest[1:]
		target, err := os.Readlink(next)
		switch {
		case errors.Is(err, unix.EINVAL): // not a link
			real = next
			continue
		case err != nil:
			return filepath.Join(next, filepath.Join(rest...)), nil, err
		case followed == maxLinks:
			return next, nil, unix.ELOOP
		case filepath.IsAbs(target):
			real = "/"
		}
		followed++
		links[next] = filepath.Join(real, target) // the namespace may lack the folders before a ".."
		rest = append(strings.Split(target, "/"), rest...)
	}
	return real, links, nil
}

// obstacle returns the folder around path that hides it from processes, or "". That is a covered
// folder, or one that they cannot enter. mu is held.
func (n *namespace) obstacle(path string) (folder string) {
	for i := range path {
		if i == 0 || path[i] != '/' {
			continue
		}
		around := path[:i]
		if s, ok := n.shown[around]; ok && s.final {
			return ""
		} else if ok {
			folder = "" // the real folders begin again
		}
		if _, covered := n.covered[around]; folder == "" && (covered || !n.isOpen(around)) {
			folder = around
		}
	}
	return folder
}

// change covers a closed folder, and then calls f in the namespace. mu is held.
func (n *namespace) change(closed string, f func() error) error {
	return runOnNewThread(func() error {
		if err := n.enter(); err != nil {
			return err
		}
		if err := n.cover(closed); err != nil {
			return err
		}
		return f()
	})
}

// cover makes sure that an empty file system covers a closed folder, so that the node does not change
// the real files there. A cover moves away with its folder if somebody renames that. The thread is in
// the namespace, and mu is held.
func (n *namespace) cover(closed string) error {
	var stat unix.Stat_t
	if device, ok := n.covered[closed]; ok && unix.Stat(closed, &stat) == nil && uint64(stat.Dev) == device {
		return nil
	}
	n.forget(closed)
	if err := unix.Mount("pytasks", closed, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755,size=1m"); err != nil {
		return err
	}
	if err := unix.Stat(closed, &stat); err != nil {
		return err
	}
	n.covered[closed] = uint64(stat.Dev)
	return nil
}

// forget drops the records of everything inside of a folder that a new mount hides. mu is held.
func (n *namespace) forget(folder string) {
	inside := func(path string) bool { return path != folder && contains(folder, path) }
	maps.DeleteFunc(n.shown, func(path string, _ shown) bool { return inside(path) })
	maps.DeleteFunc(n.links, func(path, _ string) bool { return inside(path) })
	maps.DeleteFunc(n.covered, func(path string, _ uint64) bool { return contains(folder, path) })
}

// showLink repeats a symbolic link in the namespace, if it is hidden. mu is held.
func (n *namespace) showLink(path, target string) error {
	closed := n.obstacle(path)
	if closed == "" || n.links[path] == target {
		return nil
	}
	return n.change(closed, func() error {
		if err := makeMountPoint(filepath.Dir(path), true); err != nil {
			return err
		}
		if err := os.Remove(path); err != nil && !os.IsNotExist(err) {
			return err
		}
		n.links[path] = target
		return os.Symlink(target, path)
	})
}

// show puts a copy of the mount of path into the namespace, if it is hidden or has been replaced.
// mu is held.
func (n *namespace) show(path string, final bool) error {
	closed := n.obstacle(path)
	if closed == "" {
		return nil
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	old, wasShown := n.shown[path]
	if wasShown && os.SameFile(old.info, info) && (old.final || !final) {
		return nil
	}
	mount, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	return n.change(closed, func() error {
		if wasShown {
			_ = unix.Unmount(path, unix.MNT_DETACH) // the kernel may have done it when the file was removed
		}
		if err := makeMountPoint(path, info.IsDir()); err != nil {
			return err
		}
		if err := unix.MoveMount(mount, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return err
		}
		// Otherwise, covering a folder inside of the copy would cover it for the whole machine.
		if err := unix.Mount("", path, "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return errors.Join(err, unix.Unmount(path, unix.MNT_DETACH))
		}
		n.forget(path)
		delete(n.links, path)
		n.shown[path] = shown{info, final}
		return nil
	})
}

// makeMountPoint creates an empty file or folder. The mode of the folders around it must not depend
// on the node's umask.
func makeMountPoint(path string, isDir bool) error {
	for i := range path + "/" {
		if i > 0 && (i == len(path) && isDir || i < len(path) && path[i] == '/') {
			if err := os.Mkdir(path[:i], 0o755); err == nil {
				if err := os.Chmod(path[:i], 0o755); err != nil {
					return err
				}
			} else if !os.IsExist(err) {
				return err
			}
		}
	}
	if isDir {
		return nil
	}
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY, 0o600) // never truncates
	if err != nil {
		return err
	}
	return file.Close()
}

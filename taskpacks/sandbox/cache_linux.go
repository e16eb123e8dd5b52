package sandbox

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file implements Access.Cache for processes that do not run as the node's user. Each has another user, but must
// own what earlier ones have written. So it gets a mapped mount: see owners_linux.go.

// mountCache returns a mount of a cache that is not attached yet.
func (p *Plan) mountCache(dir string) (*os.File, error) {
	fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("mount the cache of a task: %w", err)
	}
	mount := os.NewFile(uintptr(fd), dir)
	if !p.s.noMappedMounts.Load() {
		var owner *idMap
		if owner, err = p.idMap(); err == nil {
			err = owner.apply(fd)
		}
		p.s.noMappedMounts.Store(err == unix.EINVAL || err == unix.ENOSYS || err == unix.EPERM || err == unix.ENOSPC)
	}
	var top unix.Stat_t
	switch {
	case p.s.noMappedMounts.Load():
		// The group of all tasks is the next best. Only a file that a running process keeps to itself is out of reach.
		err = changeAll(dir, func(f *os.File, mode fs.FileMode, gid uint32) error {
			shared := mode | mode&0o700>>3
			if mode.IsDir() {
				shared |= fs.ModeSetgid
			}
			if gid == sharedGroup && shared == mode {
				return nil
			}
			return errors.Join(f.Chown(-1, sharedGroup), f.Chmod(shared))
		})
	case err == nil && unix.Stat(dir, &top) == nil && top.Gid == sharedGroup: // from a time without mapped mounts
		err = changeAll(dir, func(f *os.File, _ fs.FileMode, _ uint32) error { return f.Chown(0, 0) })
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("give a task its cache: %w", err), mount.Close())
	}
	return mount, nil
}

// changeAll calls change for a folder, and for the files and folders in it. Tasks may be changing them, so it skips
// what it cannot open, and no link leads it out of the folder.
func changeAll(dir string, change func(f *os.File, mode fs.FileMode, gid uint32) error) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return fs.WalkDir(root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() && !d.Type().IsRegular() {
			return nil
		}
		f, err := root.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			return nil
		}
		info, err := f.Stat()
		if err == nil {
			err = change(f, info.Mode(), info.Sys().(*syscall.Stat_t).Gid)
		}
		return cmp.Or(err, f.Close())
	})
}

// attachCache shows the cache to the current thread, which enterFiles has prepared.
func (p *Plan) attachCache() (err error) {
	if p.cache == nil {
		return nil
	}
	if len(p.mounts) == 0 { // it is still in the namespace of all tasks
		err = unix.Unshare(unix.CLONE_NEWNS)
	}
	if err == nil {
		err = unix.MoveMount(int(p.cache.Fd()), "", unix.AT_FDCWD, p.cacheAt, unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	if err != nil {
		return fmt.Errorf("show a task its cache: %w", err)
	}
	return nil
}

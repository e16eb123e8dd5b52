package folders

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// cursor opens the folders of a tree without following links. It keeps the last one open.
type cursor struct {
	tree *tree
	dir  string
	file *os.File // nil for the root

	unlocks bool // stat lets the owner read a file, and change a folder, as the caller can when they are back
}

func (t *tree) cursor() *cursor { return &cursor{tree: t, dir: "."} }

func (c *cursor) close() {
	c.file.Close()
	c.dir, c.file = ".", nil
}

func (c *cursor) fd() int {
	if c.file == nil {
		return int(c.tree.root.Fd())
	}
	return int(c.file.Fd())
}

// at returns the folder that has a path, until the next call, and the name in there. With create, it adds folders.
func (c *cursor) at(name string, create bool) (dir int, base string, err error) {
	want := path.Dir(name)
	if c.dir != "." && !isInside(want, c.dir) {
		c.close()
	}
	for c.dir != want {
		part, _, _ := strings.Cut(strings.TrimPrefix(want, c.dir+"/"), "/")
		next, err := openAt(c.fd(), part, unix.O_DIRECTORY)
		if create && errors.Is(err, fs.ErrNotExist) && c.tree.mkdir(c.fd(), part, 0o755) == nil {
			next, err = openAt(c.fd(), part, unix.O_DIRECTORY)
		}
		if err != nil {
			return 0, "", err
		}
		c.file.Close()
		c.dir, c.file = path.Join(c.dir, part), next
	}
	return c.fd(), path.Base(name), nil
}

// stat describes a path, and returns its kind. That is kindNone for what cannot travel, such as a socket.
func (c *cursor) stat(name string, info *unix.Stat_t) (kind byte, err error) {
	dir, base, err := c.at(name, false)
	if err == nil {
		err = unix.Fstatat(dir, base, info, unix.AT_SYMLINK_NOFOLLOW)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP):
		return kindNone, nil
	case err != nil:
		return kindNone, fmt.Errorf("%s: %w", name, err)
	}
	switch info.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		return kindFile, c.unlock(base, info, 0o400)
	case unix.S_IFDIR:
		return kindFolder, c.unlock(base, info, 0o700)
	case unix.S_IFLNK:
		return kindLink, nil
	}
	return kindNone, nil
}

// unlock adds rights to something in the current folder. Only a node that is not root may have to use its name.
func (c *cursor) unlock(base string, info *unix.Stat_t, rights uint32) error {
	mode := uint32(info.Mode)&0o777 | rights
	if !c.unlocks || uint32(info.Mode)&rights == rights {
		return nil
	}
	file, err := openAt(c.fd(), base, os.O_RDONLY)
	if errors.Is(err, fs.ErrPermission) && c.tree.user == 0 {
		return unix.Fchmodat(c.fd(), base, mode, 0)
	} else if err != nil {
		return err
	}
	defer file.Close()
	if err := unix.Fstat(int(file.Fd()), info); err != nil || int(info.Uid) != c.tree.uid {
		return err
	}
	return file.Chmod(fs.FileMode(mode))
}

// walk calls visit for everything below a folder, except for data. The root is ".".
func (c *cursor) walk(folder string, visit func(name string, info *unix.Stat_t) error) error {
	dir, _, err := c.at(folder+"/x", false)
	if err != nil {
		return err
	}
	file, err := openAt(dir, ".", unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	names, err := file.Readdirnames(-1)
	file.Close()
	for i := 0; i < len(names) && err == nil; i++ {
		var info unix.Stat_t
		var kind byte
		name := path.Join(folder, names[i])
		if slices.Contains(c.tree.data.roots, c.tree.path+"/"+name) {
			continue
		}
		if kind, err = c.stat(name, &info); kind != kindNone {
			err = visit(name, &info)
		}
		if kind == kindFolder && err == nil {
			err = c.walk(name, visit)
		}
	}
	return err
}

package folders

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/sandbox"
)

// layout is a data folder on the node's disk. It never changes: other content gets another layout.
type layout struct {
	data   *version     // the first one that has used it
	parent *version     // the last version that has; guarded by the shelf's mu
	user   sandbox.User // unless it is 0, only this one can enter; constant while it has users
	users  int          // guarded by the shelf's mu

	mu    sync.Mutex // held while it is built or detached
	files *tree      // one without a worker; nil until it is built
	dir   string     // the root of files, which may have moved
}

// holdLayout returns the shared layout of a data folder for a process of a user. The caller must call releaseLayout, also after
// an error.
func (sh *shelf) holdLayout(ctx context.Context, parent, data *version, user sandbox.User) (l *layout, err error) {
	if sh.store.cfg.Sandbox.MapsOwners() { // then each process sees itself as the owner
		user = 0
	}
	sh.mu.Lock()
	at := slices.IndexFunc(sh.layouts, func(l *layout) bool {
		return l.data.id == data.id && (l.user == user || l.users == 0)
	})
	if at < 0 {
		at, sh.layouts = len(sh.layouts), append(sh.layouts, &layout{data: data})
	}
	if l = sh.layouts[at]; l.users == 0 {
		l.user = user
	}
	l.parent, l.users = parent, l.users+1
	sh.mu.Unlock()
	sh.removeLayouts()

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.files != nil {
		return l, l.files.handTo(user)
	}
	return l, l.build(ctx, sh)
}

func (l *layout) build(ctx context.Context, sh *shelf) error {
	t, err := makeTree(sh, "/"+path.Base(l.data.head.Root))
	if err != nil {
		return err
	}
	t.isBlind = false // detach makes the copies, and only if there are no mounts either
	if err := t.start(ctx, &version{head: head{Dir: t.path}, pages: l.data.pages}, l.user); err != nil {
		t.remove()
		return err
	}
	l.files, l.dir = t, t.top+t.path
	return nil
}

// detach prepares a layout for a process that neither a mount nor a trap keeps from writing. Copies protect the shelf, their
// modes stop an ordinary write, and isIntact finds any other.
func (l *layout) detach() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	t, c := l.files, l.files.cursor()
	defer c.close()
	if t.blind() {
		return nil
	}
	return errors.Join(t.loseSight(), t.root.Chmod(0o555), c.walk(".", func(name string, info *unix.Stat_t) error {
		if file, err := openAt(c.fd(), path.Base(name), os.O_RDONLY); err == nil { // links have no mode
			return errors.Join(file.Chmod(fs.FileMode(info.Mode)&0o555), file.Close())
		}
		return nil
	}), t.resetClock())
}

// isIntact reports whether a layout is as detach has left it.
func (l *layout) isIntact() bool {
	c := l.files.cursor()
	defer c.close()
	check := func(_ string, info *unix.Stat_t) error {
		if info.Ctim.Nano() > l.files.since.Nano() {
			return fs.ErrInvalid
		}
		return nil
	}
	var root unix.Stat_t
	return errors.Join(unix.Lstat(l.dir, &root), check(".", &root), c.walk(".", check)) == nil
}

func (sh *shelf) releaseLayout(l *layout) {
	sh.mu.Lock()
	l.users--
	sh.mu.Unlock()
	sh.removeLayouts()
}

// removeLayouts removes the unused layouts that a later one of the same folder has replaced, or whose version is gone.
func (sh *shelf) removeLayouts() {
	var kept, unwanted []*layout
	sh.mu.Lock()
	for i, l := range sh.layouts {
		replaces := func(later *layout) bool { return later.data.head.Root == l.data.head.Root }
		if l.users > 0 || sh.versions[l.parent.id] != nil && !slices.ContainsFunc(sh.layouts[i+1:], replaces) {
			kept = append(kept, l)
		} else if l.files != nil {
			unwanted = append(unwanted, l)
		}
	}
	sh.layouts = kept
	sh.mu.Unlock()
	for _, l := range unwanted {
		l.files.remove()
	}
}

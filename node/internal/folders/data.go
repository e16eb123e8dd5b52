package folders

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/sandbox"
)

// This file gives a tree the data folders of its version. At the place of each, it has an empty folder for a mount. If its
// process gets no mounts, it has a layout of its own there: programs such as find would silently skip a link to the shared
// one. Those places are the same for its whole life, and no version or call changes them.

// dataList is a file in the top of a tree. It has the dataRefs, so that a process can pass its data on without reading it.
const dataList = "/.pytasks-data"

// treeData is what a tree knows about its data folders. It changes only while the tree has no process.
type treeData struct {
	roots   []string        // on the caller's machine
	layouts []*layout       // the shared one for each root; nil while the tree is idle
	places  []sandbox.Shown // likewise
	points  []unix.Stat_t   // the empty folder for each mount in the tree
	own     []*layout       // one for each root, at its place; nil unless a process has had no mounts
}

// holdData must follow start. Release and remove give the layouts back.
func (t *tree) holdData(ctx context.Context) error {
	if len(t.version.data) == 0 {
		return nil
	}
	isCurrent := t.data.own != nil
	for i, data := range t.version.data {
		l, err := t.shelf.holdLayout(ctx, t.version, data, t.user)
		if t.data.layouts = append(t.data.layouts, l); err != nil {
			return fmt.Errorf("%s: %w", data.head.Root, err)
		}
		t.data.places = append(t.data.places, sandbox.Shown{Dir: l.dir, At: data.head.Root})
		isCurrent = isCurrent && t.data.own[i].data.id == data.id && t.data.own[i].user == l.user
	}
	text, _ := json.Marshal(t.version.head.Data) // cannot fail
	err := errors.Join(os.WriteFile(t.top+dataList, text, 0o644), os.Chmod(t.top+dataList, 0o644))
	if isCurrent {
		return err
	}
	t.closeOwnData()
	t.data.points = make([]unix.Stat_t, len(t.data.roots))
	return errors.Join(err, t.placeData(func(i int, dir string) error {
		if isInside(t.data.roots[i], t.path) {
			return errors.Join(os.Mkdir(dir, 0o755), os.Chmod(dir, 0o755), unix.Lstat(dir, &t.data.points[i]))
		}
		return os.Symlink(t.data.roots[i], dir) // for a working directory outside of the tree
	}))
}

func (t *tree) releaseData() {
	for _, l := range t.data.layouts {
		t.shelf.releaseLayout(l)
	}
	t.data.layouts, t.data.places = nil, nil
}

// closeOwnData forgets the tree's own layouts. Their files stay in the tree.
func (t *tree) closeOwnData() {
	for _, l := range t.data.own {
		l.files.remove()
	}
	t.data.own = nil
}

// Data returns the shared layouts, and their paths on the caller's machine. Package launch needs that.
func (t *tree) Data() []sandbox.Shown { return t.data.places }

// OwnData prepares the tree for a process that gets no mounts.
func (t *tree) OwnData() (err error) {
	if t.data.own == nil {
		err = t.placeData(func(i int, dir string) error {
			l := &layout{data: t.version.data[i], user: t.data.layouts[i].user}
			if err := l.build(t.shelf.store.base, t.shelf); err != nil {
				return err
			}
			t.data.own, l.dir = append(t.data.own, l), dir
			return os.Rename(l.files.top+l.files.path, dir)
		})
	}
	if err == nil && t.blind() {
		err = t.detachData()
	}
	t.isBroken = t.isBroken || err != nil
	return err
}

// placeData empties the place of each data folder, and lets put fill it. No process uses the tree.
func (t *tree) placeData(put func(i int, dir string) error) (err error) {
	c := t.cursor()
	defer c.close()
	for i := 0; i < len(t.data.roots) && err == nil; i++ {
		root := t.data.roots[i]
		if name, isInTree := strings.CutPrefix(root, t.path+"/"); isInTree {
			_, _, err = c.at(name, true) // it refuses links on the way
		} else if parent := path.Dir(root); parent != "/" {
			err = errors.Join(t.makeAround(parent), os.Chmod(t.top+parent, 0o755))
			defer os.Chmod(t.top+parent, 0o555)
		}
		if err == nil {
			err = removeAll(t.top + root)
		}
		if err == nil {
			err = put(i, t.top+root)
		}
	}
	return err
}

// isOfData reports whether a name in the tree is in a data folder, or on the way to one.
func (t *tree) isOfData(name string) bool {
	return slices.ContainsFunc(t.data.roots, func(root string) bool { return overlap(t.path+"/"+name, root) })
}

// changesData reports whether a system call would change a data folder, or move it away.
func (t *tree) changesData(a access) bool {
	own := strings.TrimPrefix(a.path, t.top)
	isMounted := own == a.path && t.data.own == nil // then the kernel refuses it, and the helper must make the mount point
	return a.mark != 0 && a.path != "" && slices.ContainsFunc(t.data.places, func(place sandbox.Shown) bool {
		return isInside(a.path, place.Dir) || isInside(own, place.At) && !isMounted ||
			a.mark == renamed && isInside(place.At, own)
	})
}

// detachData runs when a tree becomes blind, and before the process of a blind tree starts.
func (t *tree) detachData() (err error) {
	for _, l := range t.data.own {
		err = errors.Join(err, l.detach())
	}
	return err
}

// checkData finds in a blind tree what the trap would have refused.
func (t *tree) checkData() error {
	c := t.cursor()
	defer c.close()
	for i := range t.data.places {
		isIntact, info := t.data.own == nil || t.data.own[i].isIntact(), new(unix.Stat_t)
		if name, isInTree := strings.CutPrefix(t.data.roots[i], t.path+"/"); isInTree && t.data.own == nil {
			kind, _ := c.stat(name, info)
			isIntact = kind == kindFolder && info.Ino == t.data.points[i].Ino // a mount moves with its parent
		}
		if !isIntact {
			return fmt.Errorf("%s is in data=, but a call on this node has changed or moved it", t.data.roots[i])
		}
	}
	return nil
}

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

	"pytasks/taskpacks"
)

// This file gives a tree the data folders of its version. At the place of each, it has an empty folder for a mount, or
// else a link to the layout. Those places are the same for its whole life, and no version or call changes them.

// dataList is a file in the top of a tree. It has the dataRefs, so that a process can pass its data on without reading it.
const dataList = "/.pytasks-data"

// treeData is what a tree knows about its data folders. It changes only while the tree has no process.
type treeData struct {
	roots    []string              // on the caller's machine
	layouts  []*layout             // one for each root; nil while the tree is idle
	places   []taskpacks.DataPlace // likewise
	isLinked bool                  // the process has no mounts
}

// holdData must follow start. Release and remove give the layouts back.
func (t *tree) holdData(ctx context.Context) error {
	list := slices.Clone(t.version.head.Data)
	if len(list) == 0 {
		return nil
	}
	for i, data := range t.version.data {
		l, err := t.shelf.holdLayout(ctx, t.version, data, t.user)
		if t.data.layouts = append(t.data.layouts, l); err != nil {
			return fmt.Errorf("%s: %w", data.head.Root, err)
		}
		list[i].Dir, t.data.places = l.dir(), append(t.data.places, taskpacks.DataPlace{Dir: l.dir(), At: data.head.Root})
	}
	text, _ := json.Marshal(list) // cannot fail
	return errors.Join(os.WriteFile(t.top+dataList, text, 0o644), os.Chmod(t.top+dataList, 0o644), t.placeData(false))
}

func (t *tree) releaseData() {
	for _, l := range t.data.layouts {
		t.shelf.releaseLayout(l)
	}
	t.data.layouts, t.data.places, t.data.isLinked = nil, nil, false
}

// LinkData prepares the tree for a process that gets no mounts. Package launch needs that.
func (t *tree) LinkData() error {
	if err := t.placeData(true); err != nil || !t.blind() {
		return err
	}
	return t.detachData()
}

func (t *tree) placeData(isLinked bool) (err error) {
	c := t.cursor()
	defer c.close()
	t.data.isLinked = isLinked
	for _, place := range t.data.places {
		e := &entry{kind: kindLink, target: place.Dir}
		if !isLinked { // a link outside of the tree serves a working directory there
			e = &entry{kind: kindFolder, mode: 0o755, target: place.At}
		}
		if name, isInTree := strings.CutPrefix(place.At, t.path+"/"); isInTree {
			err = errors.Join(err, t.put(c, name, nil), t.put(c, name, e))
			continue
		}
		parent := path.Dir(place.At)
		if err = errors.Join(err, t.makeAround(parent)); parent != "/" {
			err = errors.Join(err, os.Chmod(t.top+parent, 0o755))
			defer os.Chmod(t.top+parent, 0o555)
		}
		os.Remove(t.top + place.At)
		err = errors.Join(err, os.Symlink(e.target, t.top+place.At))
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
	isMounted := own == a.path && !t.data.isLinked // then the kernel refuses it, and the helper must make the mount point
	return a.mark != 0 && a.path != "" && slices.ContainsFunc(t.data.places, func(place taskpacks.DataPlace) bool {
		return isInside(a.path, place.Dir) || isInside(own, place.At) && !isMounted ||
			a.mark == renamed && isInside(place.At, own)
	})
}

// detachData runs when a tree becomes blind, and before the process of a blind tree starts.
func (t *tree) detachData() (err error) {
	for i := 0; i < len(t.data.layouts) && t.data.isLinked && err == nil; i++ {
		err = t.data.layouts[i].detach()
	}
	return err
}

// checkData finds in a blind tree what the trap would have refused.
func (t *tree) checkData() error {
	c := t.cursor()
	defer c.close()
	for i, l := range t.data.layouts {
		isIntact := !t.data.isLinked || l.isIntact()
		if name, isInTree := strings.CutPrefix(t.data.roots[i], t.path+"/"); isInTree {
			kind, _ := c.stat(name, new(unix.Stat_t))
			isIntact = isIntact && kind != kindNone && (kind == kindLink) == t.data.isLinked
		}
		if !isIntact {
			return fmt.Errorf("%s is in data=, but a call on this node has changed or moved it", t.data.roots[i])
		}
	}
	return nil
}

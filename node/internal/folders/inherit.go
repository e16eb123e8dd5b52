package folders

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"

	"pytasks/taskpacks"
)

// A program that runs after others starts with their files. These become own entries of its tree, as those of an earlier
// call would. So they are no changes of this program, and its saves do not repeat them.

// optunaJournal begins a file whose lines count the earlier ones, so that those of two writers cannot be joined.
const optunaJournal = `{"op_code"`

// heir applies the saves of earlier programs to a tree.
type heir struct {
	*tree
	at        *cursor
	had       map[string]bool // each path, followed by a content that it has had in the tree
	conflicts map[string]bool
}

// Inherit implements taskpacks.WholeSaver.
func (t *tree) Inherit(ctx context.Context, saves [][]taskpacks.File) error {
	_, call := useOf(ctx)
	h := &heir{tree: t, at: t.cursor(), had: map[string]bool{}, conflicts: map[string]bool{}}
	defer h.at.close()
	t.isBroken = true
	for _, save := range saves {
		err := readSave(call.Files, save, func(head *programHead, e *entry, in *saveReader) error {
			return cmp.Or(h.apply(head, e, in), ctx.Err())
		})
		if err != nil {
			return asDiskFull(err)
		}
	}
	for e := range t.version.entries() { // the user has added it to a folder that a program has removed
		if dir := path.Dir(e.path); t.own[e.path] == nil && t.own[dir] != nil && !t.lookup(dir).isFolder() {
			h.conflicts[e.path] = true
		}
	}
	if len(h.conflicts) > 0 {
		return taskpacks.Permanent(fmt.Errorf("they have changed %.300q, but so has somebody else, or it is in --data. "+
			"Attach to their runs, choose your files, and submit without --after", slices.Sorted(maps.Keys(h.conflicts))))
	}
	waitForForks()
	t.isBroken = false
	return t.resetClock()
}

// apply makes one change, unless it would replace content that its program has not seen.
func (h *heir) apply(head *programHead, e *entry, in *saveReader) (err error) {
	now := h.lookup(e.path)
	content := string(now.appendContent(nil))
	h.had[e.path+content] = true
	oldSize, hasGrown := head.Grown[e.path]
	switch isData := h.isOfData(e.path); {
	case !isData && content == string(in.base):
		err = h.restoreEntry(h.at, e, in)
	case !isData && hasGrown && h.had[e.path+string(in.base)] && now != nil && now.kind == kindFile:
		err = h.join(now, e, oldSize, in)
	default: // if the user has fetched the files, the folder has what this program or a later one has left
		if err = in.blocks(e, nil); hasSameContent(now, e) {
			delete(h.conflicts, e.path)
		} else {
			h.conflicts[e.path] = true
		}
		return err
	}
	h.noteInode(h.at, e.path)
	delete(h.conflicts, e.path)
	if h.own[e.path] = (&ownEntry{entry: e}); e.kind == kindNone {
		h.own[e.path].entry = nil
	}
	return err
}

// join adds the new end of e to a file that another program has changed, too. Then e describes the result. The file is
// no link to the shelf, because this tree has written it.
func (h *heir) join(now, e *entry, oldSize int64, in *saveReader) error {
	dir, base, err := h.at.at(e.path, false)
	if err != nil {
		return err
	}
	file, err := openAt(dir, base, os.O_RDWR|os.O_APPEND)
	if err != nil {
		return err
	}
	defer file.Close()
	if head, _ := io.ReadAll(io.LimitReader(file, int64(len(optunaJournal)))); string(head) == optunaJournal {
		return fmt.Errorf("two of them have added trials to %.200q; use pytasks.optuna.Storage", e.path)
	}
	e.mode, e.size = now.mode, now.size+e.size-oldSize
	err = in.blocks(e, func(b block, content []byte) error {
		_, err := file.Write(content[min(max(0, oldSize), int64(len(content))):])
		oldSize -= b.size
		return err
	})
	if err == nil {
		e.blocks, err = cut(file, 0, e.size, nil, nil)
	}
	return errors.Join(err, setTime(dir, base, e.mtime))
}

package folders

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// A save has all that a submitted program has changed so far, in the format of changes.go. Any node must be able to
// continue from it, and any machine to fetch it weeks later. So each file is whole, and refers to no other.

const (
	// quietAfter is how long after its last write an open file counts as complete.
	quietAfter = time.Second
	// maxListed limits the names in wire.ProgramFilesName.
	maxListed = 1000
)

// programHead is what a save adds to changesHead.
type programHead struct {
	// Grown has the sizes that files had before the program, if it has only appended to them.
	Grown map[string]int64 `json:"grown"`
}

// Save implements taskpacks.FolderSaver.
func (t *tree) Save(ctx context.Context, pids []int, mayWait bool) ([]taskpacks.File, error) {
	u, call := useOf(ctx)
	marks, err := t.peekMarks()
	if err != nil {
		return nil, err
	}
	w := &changesWriter{tree: t, cursor: t.cursor(), marks: marks, entries: map[string]*entry{}}
	w.program = &programHead{Grown: map[string]int64{}}
	defer w.cursor.close()
	if isWriting := w.isWriting(pids); isWriting && mayWait {
		return nil, taskpacks.ErrBeingWritten
	}
	maps.DeleteFunc(marks, func(name string, m mark) bool {
		return strings.Contains("/"+name, "/.pytasks-") || t.isUnchanged(w.cursor, name, m)
	})
	list, state := w.planSave()
	switch {
	case len(marks) == 0:
		u.changes = nil
	case state != u.savedState || u.changes == nil:
		files, err := saveParts(call.Files, min(partSize, t.shelf.store.cfg.MaxFile), w.write)
		if err != nil {
			return nil, asDiskFull(err)
		}
		text, _ := json.Marshal(list) // cannot fail
		file, err := call.Files.Save(bytes.NewReader(text), wire.ProgramFilesName, "")
		if err != nil {
			return nil, err
		}
		u.changes, u.savedState = append(files, file), state
	}
	return u.changes, nil
}

// peekMarks is takeMarks for a process that goes on: the marks and its hard links stay.
func (t *tree) peekMarks() (map[string]mark, error) {
	if err := t.markChanged(); err != nil {
		return nil, err
	}
	t.mu.Lock()
	marks := maps.Clone(t.marks)
	t.mu.Unlock()
	return t.completeMarks(marks)
}

// isWriting reports whether one of some processes is in the middle of a file. It also makes their writes through mapped
// memory change the times of the files from now on.
func (w *changesWriter) isWriting(pids []int) (found bool) {
	for _, pid := range pids {
		handles, _ := w.tree.handles(pid)
		for _, h := range handles {
			var info unix.Stat_t
			if !h.canWrite || h.isUnlinked || w.marks[h.name]&written == 0 {
				continue
			}
			if file, err := w.tree.openFile(w.cursor, h.name, &info); err == nil {
				if found = found || time.Since(time.Unix(info.Ctim.Unix())) < quietAfter; h.info == "" {
					_ = file.Sync()
				}
				file.Close()
			}
		}
	}
	return found
}

// planSave orders the changes, and returns their list for people, and a digest that differs after any further change.
// Old files come first, so that the first parts of the stream stay the same, and need not be copied again.
func (w *changesWriter) planSave() (list wire.ProgramFiles, state Hash) {
	list.Root, list.Dir = w.tree.path, w.tree.version.head.Dir
	w.order = slices.Sorted(maps.Keys(w.marks))
	sum, turns := sha256.New(), map[string]int64{}
	for _, name := range w.order {
		var info unix.Stat_t
		kind, _ := w.cursor.stat(name, &info) // writing reports the error
		was := w.tree.lookup(name)
		switch {
		case kind == kindFile:
			turns[name] = max(1, info.Mtim.Nano())
			w.noteGrown(name, was)
			if list.Count, list.Bytes = list.Count+1, list.Bytes+info.Size; list.Count <= maxListed {
				list.Files = append(list.Files, wire.ProgramFile{Path: name, Size: info.Size})
			}
			if time.Since(time.Unix(info.Ctim.Unix())) < racyFor { // the next write may get the same time
				fmt.Fprint(sum, time.Now())
			}
		case was == nil: // otherwise, it may be in the way of a file
			turns[name] = math.MaxInt64
		}
		fmt.Fprint(sum, w.slotOf(name, &info))
	}
	slices.SortStableFunc(w.order, func(a, b string) int { return cmp.Compare(turns[a], turns[b]) })
	return list, Hash(sum.Sum(nil))
}

func (w *changesWriter) noteGrown(name string, was *entry) {
	var info unix.Stat_t
	if w.marks[name]&^altered != appended {
		return
	}
	if file, err := w.tree.openFile(w.cursor, name, &info); err == nil {
		defer file.Close()
		old := cmp.Or(was, &entry{kind: kindFile})
		if w.hasOnlyGrown(file, old, &entry{mode: fs.FileMode(info.Mode).Perm(), size: info.Size}, appended) {
			w.program.Grown[name] = old.size
		}
	}
}

// slotOf returns a slot that stays the same as long as a file does.
func (w *changesWriter) slotOf(name string, info *unix.Stat_t) slot {
	sum := sha256.Sum256(fmt.Append(nil, w.tree.id, name, info.Ino, info.Mode, info.Size, info.Mtim, info.Ctim))
	return slot(sum[:])
}

// Restore implements taskpacks.FolderSaver.
func (t *tree) Restore(ctx context.Context, save []taskpacks.File) (grown []string, err error) {
	u, call := useOf(ctx)
	var parts []io.Reader
	for _, f := range save[:len(save)-1] {
		part, err := call.Files.Open(f)
		if err != nil {
			return nil, err
		}
		defer part.Close()
		parts = append(parts, part)
	}
	in, c := &saveReader{Reader: bufio.NewReader(io.MultiReader(parts...))}, t.cursor()
	defer c.close()
	head := changesHead{Program: &programHead{}}
	if err := json.Unmarshal(in.take(in.number(4)), &head); err != nil || head.Program == nil {
		return nil, invalid("its save has no head")
	}
	t.isBroken = true
	for in.number(1) != endOfAll {
		e := in.entry()
		if err := cmp.Or(in.err, ctx.Err()); err != nil {
			return nil, err
		}
		if err := t.restoreEntry(c, e, in); err != nil {
			return nil, fmt.Errorf("%s: %w", e.path, asDiskFull(err))
		}
		t.noteInode(c, e.path)
		if _, ok := head.Program.Grown[e.path]; ok { // no process has started, so the marks need no lock
			t.marks[e.path], grown = appended, append(grown, e.path)
		} else {
			t.marks[e.path] = replaced
		}
	}
	waitForForks()
	t.isBroken, u.changes = false, save
	return grown, t.resetClock()
}

func (t *tree) restoreEntry(c *cursor, e *entry, in *saveReader) error {
	switch e.kind {
	case kindFolder, kindLink:
		return t.put(c, e.path, e)
	case kindNone:
		return t.put(c, e.path, nil)
	}
	dir, base, err := c.at(e.path, true)
	if err != nil {
		return err
	}
	if err := cmp.Or(t.shelf.store.needDisk(e.size+fileCost), t.unlink(dir, base, e.path)); err != nil {
		return err
	}
	file, err := openAt(dir, base, os.O_WRONLY|os.O_CREATE|os.O_EXCL)
	for err == nil && in.number(1) == fromHere {
		in.take(int64(len(Hash{})))
		_, err = io.CopyN(file, in, in.number(4))
	}
	return errors.Join(err, in.err, t.give(file, e.mode), file.Close(), setTime(dir, base, e.mtime))
}

// saveReader reads a save, which an invited node may have made. After an error, it returns zeros.
type saveReader struct {
	*bufio.Reader
	err error
}

func (r *saveReader) take(size int64) []byte {
	b := make([]byte, min(size, partSize))
	if r.err == nil {
		_, r.err = io.ReadFull(r, b)
	}
	return b
}

func (r *saveReader) number(size int64) int64 {
	return int64(binary.BigEndian.Uint64(append(make([]byte, 8-size), r.take(size)...)))
}

// entry reads a change between its operation and its blocks.
func (r *saveReader) entry() *entry {
	r.take(int64(len(new(entry).appendContent(nil))))
	length := r.number(2)
	e := &entry{kind: byte(r.number(1)), mode: fs.FileMode(r.number(2)).Perm(), mtime: r.number(8), size: r.number(8)}
	r.take(int64(len(e.slot)))
	targetLength := r.number(4)
	e.path, e.target = string(r.take(length)), string(r.take(targetLength))
	if r.err == nil && (!filepath.IsLocal(e.path) || path.Clean(e.path) != e.path || e.path == ".") {
		r.err = invalid("the entry %.80q is wrong", e.path)
	}
	return e
}

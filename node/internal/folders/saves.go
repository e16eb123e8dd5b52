package folders

import (
	"bufio"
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

	"pytasks/taskpacks"
)

// A save has all that a submitted program has changed so far, in the format of changes.go. Any node must be able to
// continue from it, and any machine to fetch it weeks later. So each file is whole, and refers to no other.

// programHead is what a save adds to changesHead.
type programHead struct {
	// Grown has the sizes that files had before the program, if it has only appended to them.
	Grown map[string]int64 `json:"grown"`
	// Aside is the folder for unfinished files. A restart gets them under their real names.
	Aside string `json:"aside,omitempty"`
}

// Save implements taskpacks.FolderSaver.
func (t *tree) Save(ctx context.Context, pids []int, mayWait bool) ([]taskpacks.File, error) {
	writes, _ := t.Look(pids)
	if mayWait && len(writes.Open) > 0 {
		return nil, taskpacks.ErrBeingWritten
	}
	files, _, err := t.SaveWhole(ctx, pids, writes)
	return files, err
}

// SaveWhole implements taskpacks.WholeSaver.
func (t *tree) SaveWhole(ctx context.Context, pids []int, writes taskpacks.Writes) ([]taskpacks.File, []string, error) {
	u, call := useOf(ctx)
	marks, err := t.peekMarks()
	if err != nil {
		return nil, nil, err
	}
	w := &changesWriter{tree: t, cursor: t.cursor(), marks: marks, entries: map[string]*entry{}}
	w.program = &programHead{Grown: map[string]int64{}}
	defer w.cursor.close()
	w.syncMapped(pids)
	maps.DeleteFunc(marks, func(name string, m mark) bool {
		return strings.Contains("/"+name, "/.pytasks-") || t.isUnchanged(w.cursor, name, m)
	})
	if len(marks) == 0 {
		u.changes = nil
		return nil, nil, nil
	}
	unsure := w.findUnsure(writes)
	if writes.ForRestart {
		if err := w.checkRestart(unsure, len(pids) > 0); err != nil {
			return nil, nil, err
		}
	}
	if len(unsure) > 0 {
		w.program.Aside = w.freeName(asideFolder)
	}
	state := w.planSave(unsure)
	if state == u.savedState && u.changes != nil {
		return u.changes, nil, nil
	}
	var aside []string
	w.rest = func() (err error) {
		aside, err = w.writeUnsure(unsure, call.Files, u.changes)
		return err
	}
	files, err := saveParts(ctx, call.Files, min(partSize, t.shelf.store.cfg.MaxFile), w.write)
	if err != nil {
		return nil, nil, asDiskFull(err)
	}
	if err := u.saveList(call.Files, files, w.list(files)); err != nil {
		return nil, nil, err
	}
	u.savedState = state
	return u.changes, aside, nil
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

// syncMapped makes the writes of some processes through mapped memory change the times of the files from now on.
func (w *changesWriter) syncMapped(pids []int) {
	for _, pid := range pids {
		handles, _ := w.tree.handles(pid)
		for _, h := range handles {
			if !h.canWrite || h.info != "" {
				continue
			}
			if file, err := w.tree.openFile(w.cursor, h.name, new(unix.Stat_t)); err == nil {
				_ = file.Sync()
				file.Close()
			}
		}
	}
}

// planSave orders the changes, and returns a digest that differs after any further change.
// Old files come first, so that the first parts of the stream stay the same, and need not be copied again.
func (w *changesWriter) planSave(unsure map[string]doubt) (state Hash) {
	sum, turns := sha256.New(), map[string]int64{}
	for _, name := range slices.Sorted(maps.Keys(w.marks)) {
		var info unix.Stat_t
		kind, _ := w.cursor.stat(name, &info) // writing reports the error
		fmt.Fprint(sum, w.slotOf(name, &info), unsure[name])
		if kind == kindFile && time.Since(time.Unix(info.Ctim.Unix())) < tickOf(info.Ctim) {
			fmt.Fprint(sum, time.Now())
		}
		switch was := w.tree.lookup(name); {
		case unsure[name] != 0:
			continue
		case kind == kindFile:
			turns[name] = max(1, info.Mtim.Nano())
			w.noteGrown(name, was)
		case was == nil: // otherwise, it may be in the way of a file
			turns[name] = math.MaxInt64
		}
		w.order = append(w.order, name)
	}
	slices.SortStableFunc(w.order, func(a, b string) int { return cmp.Compare(turns[a], turns[b]) })
	return Hash(sum.Sum(nil))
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
	c := t.cursor()
	defer c.close()
	t.isBroken = true
	err = readSave(call.Files, save, func(head *programHead, e *entry, in *saveReader) error {
		name, isAside := strings.CutPrefix(e.path, head.Aside+"/")
		if e.kind != kindFile && (isAside || e.path == head.Aside) {
			return nil
		}
		if e.path = name; isAside && !t.blind() { // it stays unfinished, unless the program opens it again
			t.openings.all[name] = &opening{isCut: true, isLog: true}
		}
		if err := cmp.Or(t.restoreEntry(c, e, in), ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", e.path, asDiskFull(err))
		}
		t.noteInode(c, e.path)
		if _, ok := head.Grown[e.path]; ok && !isAside { // no process has started, so the marks need no lock
			t.marks[e.path], grown = appended, append(grown, e.path)
		} else {
			t.marks[e.path] = written | restored
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	waitForForks()
	t.isBroken, u.changes = false, save
	return grown, t.resetClock()
}

// readSave calls visit for each change of a save. visit must read the blocks of a file.
func readSave(store taskpacks.Files, save []taskpacks.File, visit func(*programHead, *entry, *saveReader) error) error {
	var parts []io.Reader
	for _, f := range save[:len(save)-1] {
		part, err := store.Open(f)
		if err != nil {
			return err
		}
		defer part.Close()
		parts = append(parts, part)
	}
	in := &saveReader{Reader: bufio.NewReaderSize(io.MultiReader(parts...), 64<<10)}
	head := changesHead{Program: &programHead{}}
	if err := json.Unmarshal(in.take(in.number(4)), &head); err != nil || head.Program == nil {
		return invalid("its save has no head")
	}
	for in.operation = byte(in.number(1)); in.operation != endOfAll; in.operation = byte(in.number(1)) {
		e := in.entry()
		if in.err != nil {
			return in.err
		}
		if err := visit(head.Program, e, in); err != nil {
			return err
		}
	}
	return nil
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
	if err == nil {
		err = in.blocks(e, func(_ block, content []byte) error {
			_, err := file.Write(content)
			return err
		})
	}
	return errors.Join(err, t.give(file, e.mode), file.Close(), setTime(dir, base, e.mtime))
}

// saveReader reads a save, which an invited node may have made. After an error, it returns zeros.
type saveReader struct {
	*bufio.Reader
	operation byte   // of the current change
	base      []byte // what entry.appendContent has returned for its path before the program
	err       error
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
	r.base = r.take(int64(len(new(entry).appendContent(nil))))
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

// blocks reads what follows an entry, and sets its blocks. It shows each to visit, which may be nil.
func (r *saveReader) blocks(e *entry, visit func(block, []byte) error) (err error) {
	for e.kind == kindFile && err == nil && r.number(1) == fromHere {
		b := block{Hash(r.take(int64(len(Hash{})))), r.number(4)}
		e.blocks = append(e.blocks, b)
		if content := r.take(b.size); visit != nil && r.err == nil {
			err = visit(b, content)
		}
	}
	return cmp.Or(err, r.err)
}

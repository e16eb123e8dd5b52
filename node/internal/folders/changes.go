package folders

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// The changes of a call are one stream, cut into files. It begins with the length of a changesHead and its JSON. Each
// change is an operation, what entry.appendContent returns for the state before the call, and the new entry. For a
// file, blocks follow: a source, the hash, the size in four bytes, and what the source needs. One byte ends each list.
const (
	opReplace = 'r' // another file, a folder or a link has taken the name
	opWrite   = 'w' // the file has other content, or another mode or time
	opAppend  = 'a' // the blocks have only the new end
	opDelete  = 'x'

	fromHere = 'h' // the bytes follow
	fromFile = 'f' // the caller had them: an offset in eight bytes, the length of a path in two, and the path
	endOfAll = '.'
)

const (
	// partSize is the size of the files of the stream, in bytes. The caller keeps one at a time.
	partSize = 64 << 20
	// racyFor is how long after a write the next one may get the same time.
	racyFor = 50 * time.Millisecond
	// clockSlack is how far the clock of a file system may be from that of the node.
	clockSlack = time.Minute
)

type changesHead struct {
	Tree   string `json:"tree"`
	Serial int    `json:"serial"`
	Top    string `json:"top"` // a file that has this path has not been written for the caller's machine
	// After has the tasks whose changes these continue, by their serial numbers. The caller applies those first.
	After map[int]string `json:"after"`
	// Resumed says that the attempt has continued from a checkpoint, without the files of the one that saved it.
	Resumed bool `json:"resumed,omitempty"`
	// Missed has the files that were open for reading when the call wrote them. Those readers have the old content.
	Missed []string `json:"missed,omitempty"`
	// Program is nil unless these changes are a save.
	Program *programHead `json:"program,omitempty"`
}

// End implements taskpacks.FolderCopy.
func (t *tree) End(ctx context.Context, pid int, outcome error) error {
	if outcome != nil {
		t.shelf.mu.Lock()
		t.version.hasFailed = true
		t.shelf.mu.Unlock()
	}
	if err := t.end(ctx, pid, outcome); err != nil {
		t.isBroken = true
		return &taskpacks.Error{
			Reason: taskpacks.ReasonError, Type: "FileError", Aborted: true,
			Message: "cannot return the files that the task has written: " + asDiskFull(err).Error(),
		}
	}
	return nil
}

func (t *tree) end(ctx context.Context, pid int, outcome error) error {
	t.mu.Lock()
	isUntouched := len(t.marks) == 0 && !t.isBlind
	t.mu.Unlock()
	u, call := useOf(ctx)
	isResumed := u.task.Saved != nil
	noteReads := func(w *changesWriter) {
		if u.task.Resume != nil && pid != 0 {
			t.noteOpenReads(pid)
			taskpacks.UsageFrom(ctx).Reads = t.describeReads(u, w, u.counts(outcome))
		}
	}
	if isUntouched && !isResumed {
		noteReads(&changesWriter{})
		return nil
	}
	t.open = t.openFiles(pid)
	marks, err := t.takeMarks()
	if err != nil {
		return err
	}
	w := &changesWriter{tree: t, cursor: t.cursor(), marks: marks, entries: map[string]*entry{}, sources: map[Hash]source{}}
	defer w.cursor.close()
	maps.DeleteFunc(marks, func(name string, m mark) bool { return t.isUnchanged(w.cursor, name, m) })
	if w.isResumed = isResumed; len(marks) == 0 && !isResumed {
		noteReads(&changesWriter{})
		return nil
	}
	for name := range marks { // the caller must notice if a journal is for another database than theirs
		var info unix.Stat_t
		if main := mainFile(name); main != name && !strings.HasSuffix(name, "-shm") && t.isDatabase(w.cursor, main) {
			if kind, _ := w.cursor.stat(name, &info); kind == kindFile && info.Size > 0 {
				marks[main] |= written
			}
		}
	}
	if u.task.Graph.GetRemakes() == nil { // otherwise, the caller has the files of the first time
		t.serial, w.order, w.isKept = t.serial+1, slices.Sorted(maps.Keys(marks)), u.task.Resume != nil
		size := min(partSize, t.shelf.store.cfg.MaxFile)
		if u.changes, err = saveParts(context.WithoutCancel(ctx), call.Files, size, w.write); err != nil {
			return err
		}
	}
	if noteReads(w); !u.counts(outcome) || u.changes == nil {
		return errors.Join(t.restore(ctx, slices.Sorted(maps.Keys(marks))), t.resetClock())
	}
	t.tasks[call.ID] = true
	for name, e := range w.entries {
		t.own[name] = &ownEntry{entry: e, task: call.ID, serial: t.serial, isRacy: e != nil && isRacy(e.mtime)}
	}
	return nil
}

func isRacy(mtime int64) bool {
	return mtime%1e9 == 0 || time.Since(time.Unix(0, mtime)).Abs() < racyFor
}

// tickOf returns how long after a write with this time the next one may get the same. Some disks count only every
// second, and FAT every other one.
func tickOf(stamp unix.Timespec) time.Duration {
	if stamp.Nsec == 0 {
		return 2*time.Second + racyFor
	}
	return racyFor
}

// storedTime gives a file of the node a time, and returns what the disk has made of that.
func storedTime(file string, mtime int64) (int64, error) {
	var info unix.Stat_t
	err := errors.Join(setTime(unix.AT_FDCWD, file, mtime), unix.Stat(file, &info))
	return info.Mtim.Nano(), err
}

// hasTime reports whether a file has the time that it gets from an entry on this disk.
func (t *tree) hasTime(info *unix.Stat_t, e *entry) bool {
	if info.Mtim.Nano() == e.mtime {
		return true
	}
	stored, err := storedTime(t.top, e.mtime)
	return err == nil && info.Mtim.Nano() == stored
}

// isUnchanged reports whether a path with a mark is still what lookup says.
func (t *tree) isUnchanged(c *cursor, name string, m mark) bool {
	var info unix.Stat_t
	was, own := t.lookup(name), t.own[name]
	kind, err := c.stat(name, &info)
	switch mode := fs.FileMode(info.Mode).Perm(); {
	case err != nil:
		return false
	case was == nil: // a file that the worker has opened for later calls is not their work
		return kind == kindNone || kind == kindFile && info.Size == 0 && t.open[name] && m&^appended == 0
	case kind != was.kind:
		return false
	case kind == kindFolder:
		return mode|0o700 == was.mode
	case kind == kindLink:
		target, err := t.readLink(c, name)
		return err == nil && target == was.target
	case info.Size != was.size || mode != was.mode || !t.hasTime(&info, was):
		return false
	case m == appended:
		return true
	case info.Mtim.Nsec == 0 && t.startedAt.Sub(time.Unix(0, was.mtime)) < clockSlack:
		// A write may have got that second, too, so only the content can tell.
	case m&^(appended|written) == 0 && (own == nil || !own.isRacy):
		return true
	}
	file, err := t.openFile(c, name, &info)
	if err != nil {
		return false
	}
	defer file.Close()
	if own != nil {
		own.isRacy = isRacy(was.mtime)
	}
	blocks, err := cut(file, 0, was.size, was.blocks, nil)
	return err == nil && slices.Equal(blocks, was.blocks)
}

// readLink returns the target of a link, as a path of the caller.
func (t *tree) readLink(c *cursor, name string) (string, error) {
	dir, base, err := c.at(name, false)
	if err != nil {
		return "", err
	}
	var target [unix.PathMax]byte
	n, err := unix.Readlinkat(dir, base, target[:])
	return strings.TrimPrefix(string(target[:max(n, 0)]), t.top), err
}

// cut returns the blocks of a file between two offsets, and shows each to visit, which may be nil. It keeps the
// boundaries between the old blocks, as the client does.
func cut(file *os.File, offset, end int64, old []block, visit func(block, []byte) error) (blocks []block, err error) {
	buf := make([]byte, min(end-offset, maxBlock))
	for offset < end && err == nil {
		content := buf[:min(end-offset, maxBlock)]
		if i := len(blocks); i < len(old)-1 {
			content = content[:min(int64(len(content)), old[i].size)]
		}
		if _, err := file.ReadAt(content, offset); err != nil {
			return nil, fmt.Errorf("it has changed after the call: %w", err)
		}
		b := block{sha256.Sum256(content), int64(len(content))}
		if blocks, offset = append(blocks, b), offset+b.size; visit != nil {
			err = visit(b, content)
		}
	}
	return blocks, err
}

// changesWriter writes the changes of one call.
type changesWriter struct {
	tree    *tree
	cursor  *cursor
	out     *bufio.Writer
	flushed counter // what out has passed on
	marks   map[string]mark
	sources map[Hash]source   // the blocks that these paths had before, so that a renamed file need not travel
	entries map[string]*entry // what they have now

	order     []string     // the keys of marks
	program   *programHead // nil unless it writes a save
	listed    []listedFile // of a save
	rest      func() error // writes what follows the paths in order; may be nil
	isResumed bool
	isKept    bool // a named run may need the changes weeks later, so they refer to nothing that only this node has
}

type source struct {
	path   string
	offset int64
}

func (w *changesWriter) write(to io.Writer) error {
	t := w.tree
	head := changesHead{Tree: t.id, Serial: t.serial, Top: t.top, After: map[int]string{}, Resumed: w.isResumed}
	head.Program = w.program
	for _, name := range w.order {
		if t.swapOf(name) == missed {
			head.Missed = append(head.Missed, name)
		}
		if w.program != nil {
			continue
		}
		if own := t.own[name]; own != nil && own.serial > t.version.head.Applied[t.id] {
			head.After[own.serial] = own.task
		}
		was := t.version.lookup(name)
		if was != nil && hasSameContent(was, t.lookup(name)) || !w.isKept && t.own[name].isStored(t) {
			for _, p := range t.lookup(name).parts() {
				w.sources[p.hash] = source{name, p.offset}
			}
		}
	}
	text, _ := json.Marshal(head) // cannot fail
	w.out = bufio.NewWriterSize(io.MultiWriter(to, &w.flushed), 64<<10)
	w.out.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...))
	for _, name := range w.order {
		if err := w.writeChange(name, w.marks[name]); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	if w.rest != nil {
		if err := w.rest(); err != nil {
			return err
		}
	}
	w.out.WriteByte(endOfAll)
	return w.out.Flush()
}

// isStored reports whether the shelf has the file, so that the caller can get its blocks if it has lost them.
func (own *ownEntry) isStored(t *tree) bool {
	if own == nil || own.entry == nil {
		return false
	}
	t.shelf.mu.Lock()
	defer t.shelf.mu.Unlock()
	return t.shelf.objects[own.entry.slot] != nil
}

func (w *changesWriter) writeChange(name string, m mark) (err error) {
	var info unix.Stat_t
	was, e := w.tree.lookup(name), &entry{path: name}
	if e.kind, err = w.cursor.stat(name, &info); err != nil {
		return err
	}
	op := byte(opReplace)
	switch e.mode, w.entries[name] = fs.FileMode(info.Mode).Perm()|0o700, e; e.kind {
	case kindFile:
		return w.writeFile(name, was, e, m)
	case kindLink:
		e.mode = 0o777
		e.target, err = w.tree.readLink(w.cursor, name)
	case kindNone:
		op, w.entries[name] = opDelete, nil
	}
	w.out.Write(e.appendTo(was.appendContent([]byte{op})))
	return err
}

// writeFile writes the content of the file with a name as that of e.
func (w *changesWriter) writeFile(name string, was, e *entry, m mark) error {
	var info unix.Stat_t
	file, err := w.tree.openFile(w.cursor, name, &info)
	if err != nil {
		return err
	}
	defer file.Close()
	if w.tree.open[e.path] && m != appended {
		_ = file.Sync() // or further writes through mapped memory would not change its time
	}
	e.mode, e.mtime, e.size = fs.FileMode(info.Mode).Perm(), info.Mtim.Nano(), info.Size
	_, _ = rand.Read(e.slot[:])
	old, op, start := cmp.Or(was, &entry{kind: kindFile}), byte(opReplace), int64(0)
	switch {
	case w.program != nil:
		e.slot = w.slotOf(e.path, &info)
		w.listFile(e)
	case m&^altered == appended && w.hasOnlyGrown(file, old, e, m):
		op, start = opAppend, old.size
	case m&(replaced|renamed) == 0:
		op = opWrite
	}
	w.out.Write(e.appendTo(was.appendContent([]byte{op})))
	if op != opAppend {
		if e.blocks, err = cut(file, 0, e.size, old.blocks, w.writeBlock); err == nil && w.program == nil {
			w.tree.keep(file, e, &info)
		}
		return errors.Join(err, w.out.WriteByte(endOfAll))
	}
	if _, err := cut(file, start, e.size, nil, w.writeBlock); err != nil {
		return err
	}
	whole := max(0, len(old.blocks)-1)
	for _, last := range old.blocks[whole:] {
		start -= last.size
	}
	e.blocks, err = cut(file, start, e.size, nil, nil)
	e.blocks = slices.Concat(old.blocks[:whole], e.blocks)
	return errors.Join(err, w.out.WriteByte(endOfAll))
}

// hasOnlyGrown reports whether the new end of a file is all that the caller needs. That has no mode and no time. Only a
// blind tree needs to look at the content.
func (w *changesWriter) hasOnlyGrown(file *os.File, old, e *entry, m mark) bool {
	mtime := time.Unix(0, e.mtime)
	isTimeSet := time.Until(mtime) > clockSlack || w.tree.startedAt.Sub(mtime) > clockSlack
	switch {
	case old.kind != kindFile || e.size < old.size || old.path != "" && e.mode != old.mode || m&altered != 0 && isTimeSet:
		return false
	case !w.tree.blind():
		return true
	}
	blocks, err := cut(file, 0, old.size, old.blocks, nil)
	return err == nil && slices.Equal(blocks, old.blocks)
}

func (w *changesWriter) writeBlock(b block, content []byte) error {
	from, isKnown := w.sources[b.hash]
	record := binary.BigEndian.AppendUint32(append([]byte{fromHere}, b.hash[:]...), uint32(b.size))
	if isKnown {
		w.tree.addRead(from.path, readsContent) // a later start needs the same file to apply these changes
		record[0], content = fromFile, []byte(from.path)
		record = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint64(record, uint64(from.offset)), uint16(len(content)))
	}
	if w.out.Write(record); w.program != nil {
		w.listBlock(b)
	}
	_, err := w.out.Write(content)
	return err
}

// keep puts a file of a call on the shelf if that is possible, so that the caller need not send it back.
func (t *tree) keep(file *os.File, e *entry, info *unix.Stat_t) {
	sh := t.shelf
	if t.open[e.path] || !t.mayShare(e.mode) || sh.reserve(e.size+fileCost) != nil {
		return
	}
	t.mu.Lock() // a thread of the worker may be about to open it again
	isKept := t.marks[e.path] == 0 && info.Nlink == 1 && (t.user == 0 || file.Chown(os.Geteuid(), -1) == nil) &&
		linkOpenFile(file, int(sh.files.Fd()), e.slot.String()) == nil
	t.mu.Unlock()
	if !isKept {
		sh.charge(-e.size - fileCost)
		return
	}
	sh.mu.Lock()
	defer sh.mu.Unlock()
	o := sh.objectOf(e.slot)
	o.charged, o.isSealed, o.isOutput, sh.lastPut = e.size+fileCost, true, true, time.Now()
	for _, p := range e.parts() {
		sh.addPart(e.slot, o, p)
	}
}

// saveParts stores what write writes, in files of a size. It gives up when ctx ends.
func saveParts(
	ctx context.Context, store taskpacks.Files, size int64, write func(io.Writer) error,
) (files []taskpacks.File, err error) {
	r, w := io.Pipe()
	defer context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })()
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.CloseWithError(write(w))
	}()
	defer func() { r.Close(); <-done }()
	for stream := bufio.NewReader(r); ; {
		if _, err := stream.Peek(1); err == io.EOF {
			return files, nil
		} else if err != nil {
			return nil, err
		}
		if len(files) == fsm.MaxFiles/2 {
			return nil, fmt.Errorf("they have more than %d MiB", int64(len(files))*size>>20)
		}
		file, err := store.Save(io.LimitReader(stream, size), "changes-"+strconv.Itoa(len(files)+1), taskpacks.ChangesType)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
}

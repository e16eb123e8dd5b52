package folders

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
)

// A file that may be half written does not get into a save under its name. The save repeats what the previous one had
// for that name, and has the content in a folder of its own. Appends are always whole, and so is an SQLite database
// together with its journal, because it recovers from any moment.

const (
	// asideFolder is that folder. If the name is taken, it gets a number.
	asideFolder = "pytasks-unfinished"
	// quietAfter is how long after its last write a file counts as closed, if the system does not say.
	quietAfter = time.Second
)

// These marks come only together with written.
const (
	emptied  mark = 1 << 7 // opened with O_TRUNC
	restored mark = 1 << 6 // from a save
)

// companions are the endings of the files that mean nothing without the file whose name they continue.
var companions = []string{"-journal", "-wal", "-shm", ".wal"}

// Look implements taskpacks.WholeSaver.
func (t *tree) Look(pids []int) (w taskpacks.Writes, isAlive bool) {
	if len(pids) == 0 {
		return w, false
	}
	c, isHidden := t.cursor(), runtime.GOOS != "linux"
	defer c.close()
	t.reviewOpenings()
	first, _ := unix.Getpgid(pids[0])
	w.Open, pids = map[string]bool{}, withDescendants(pids)
	began := time.Now()
	for _, pid := range pids {
		handles, err := t.handles(pid)
		for _, h := range handles {
			if !h.canWrite || h.isUnlinked {
				continue
			}
			if t.noteOpen(h.name, pid, began); !t.isAlwaysWhole(c, h) {
				staysWhole, isShared := w.Open[h.name]
				w.Open[h.name] = (staysWhole || !isShared) && t.isUpdated(h.name) && t.closesOnInterrupt(pid, first, h)
			}
		}
		isHidden = isHidden || errors.Is(err, fs.ErrPermission) && stageOf(pid) == living
	}
	if isHidden {
		w.Since = time.Now().Add(-quietAfter)
	}
	isEnding := func(pid int) bool { return stageOf(pid) == ending }
	return w, runtime.GOOS != "linux" || stageOf(first) == living && !slices.ContainsFunc(pids, isEnding)
}

// closesOnInterrupt reports whether a process gets the SIGINT for a group, and can then finish its update of a file. If
// it is killed first, the trap must notice. That follows only the last opening, so the handle must come from there.
func (t *tree) closesOnInterrupt(pid, group int, h handle) bool {
	o := t.openingOf(h.name)
	of, _ := unix.Getpgid(pid)
	return of == group && !h.onlyWrites && handlesInterrupt(pid) && o.seenClosedAt.IsZero() &&
		(pid == o.process || slices.Contains(withDescendants([]int{o.process}), pid))
}

// isAlwaysWhole reports whether a file that is open for writing can be saved at this moment.
func (t *tree) isAlwaysWhole(c *cursor, h handle) bool {
	text, _ := os.ReadFile(h.info)
	if flags, _ := strconv.ParseInt(fieldOf(text, "flags"), 8, 64); flags&unix.O_APPEND != 0 {
		return true
	}
	exists := func(name string) bool { kind, _ := c.stat(name, new(unix.Stat_t)); return kind == kindFile }
	database := mainFile(h.name)
	// With journal_mode OFF or MEMORY, nothing could undo a transaction.
	isUnprotected := bytes.Contains(text, []byte(" WRITE ")) && !exists(database+"-journal") && !exists(database+"-wal")
	return !h.onlyWrites && !isUnprotected && t.isDatabase(c, database)
}

// mainFile returns the file of which a file is a companion, or its own name.
func mainFile(name string) string {
	for _, ending := range companions {
		if main, ok := strings.CutSuffix(name, ending); ok {
			return main
		}
	}
	return name
}

// isDatabase reports whether a file is one of SQLite.
func (t *tree) isDatabase(c *cursor, name string) bool {
	const magic = "SQLite format 3\x00"
	file, err := t.openFile(c, name, new(unix.Stat_t))
	if err != nil {
		return false
	}
	defer file.Close()
	head, _ := io.ReadAll(io.LimitReader(file, int64(len(magic))))
	return string(head) == magic
}

// isUpdated reports whether a file was there when the program started, and has never lost that content.
func (t *tree) isUpdated(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.marks[name]
	return (t.lookup(name) != nil || m&restored != 0) && m&(emptied|replaced|renamed) == 0 && !t.isBlind
}

// doubt says why a path may be half written. 0 means that it is whole.
type doubt uint8

const (
	maybeOpen doubt = iota + 1 // the program has gone on after its process was killed, or the node cannot tell
	seenOpen
)

// findUnsure returns the paths that may be half written, and makes the marks have all files that belong together.
func (w *changesWriter) findUnsure(writes taskpacks.Writes) map[string]doubt {
	unsure := map[string]doubt{}
	w.tree.reviewOpenings()
	for name, m := range maps.Clone(w.marks) {
		var info unix.Stat_t
		if kind, _ := w.cursor.stat(name, &info); kind != kindFile {
			continue
		}
		main, mayBeCopy := mainFile(name), m&(emptied|replaced) != 0
		isNew := w.tree.blind() && !writes.Since.IsZero() && writes.Since.Sub(time.Unix(info.Mtim.Unix())) < tickOf(info.Mtim)
		isNew = (isNew || w.tree.openingOf(name).isCut) && m&^altered != appended
		if _, isOpen := writes.Open[name]; isOpen {
			unsure[name] = seenOpen
		} else if (main != name || isNew && !mayBeCopy) && w.tree.isDatabase(w.cursor, main) {
			w.marks[main] |= written // the caller must notice if the log is for another database than theirs
		} else if o := w.tree.openingOf(name); isNew && o.isCut && (writes.WasStopped || o.thread == 0) {
			unsure[name] = seenOpen
		} else if isNew {
			unsure[name] = maybeOpen
		}
	}
	for name, why := range maps.Clone(unsure) {
		for _, ending := range companions {
			unsure[name+ending] = max(why, unsure[name+ending])
		}
	}
	return unsure
}

// checkRestart says whether a restart may get the unsure files as they are. Their old versions would not fit the other
// files: one could say that some work is done, and another lack it. isRunning means that the program goes on.
func (w *changesWriter) checkRestart(unsure map[string]doubt, isRunning bool) error {
	for _, name := range slices.Sorted(maps.Keys(unsure)) {
		if o := w.tree.openingOf(name); w.marks[name] != 0 && !o.isLog && !(o.isCut && isRunning) {
			return fmt.Errorf("%w: %.200q", taskpacks.ErrBeingWritten, name)
		}
	}
	return nil
}

// writeUnsure ends a save with the unsure paths, and returns the paths that their content has got.
func (w *changesWriter) writeUnsure(
	unsure map[string]doubt, store taskpacks.Files, previous []taskpacks.File,
) (aside []string, err error) {
	whole := map[string]*entry{}
	if len(unsure) > 0 && previous != nil {
		err = readSave(store, previous, func(_ *programHead, e *entry, in *saveReader) error {
			if unsure[e.path] == 0 {
				return in.blocks(e, nil)
			}
			w.out.Write(e.appendTo(w.tree.lookup(e.path).appendContent([]byte{in.operation})))
			if whole[e.path] = e; e.kind != kindFile {
				return nil
			}
			w.listFile(e)
			return errors.Join(in.blocks(e, w.writeBlock), w.out.WriteByte(endOfAll))
		})
	}
	for _, name := range slices.Sorted(maps.Keys(unsure)) {
		var info unix.Stat_t
		kind, _ := w.cursor.stat(name, &info)
		e, old, was, main := &entry{path: name, kind: kindFile}, whole[name], w.tree.lookup(name), mainFile(name)
		switch {
		case err != nil:
			return nil, err
		case kind != kindFile || w.marks[name] == 0 || old != nil && old.size == info.Size && old.mtime == info.Mtim.Nano():
			continue
		case unsure[name] == maybeOpen && old == nil && was == nil && whole[main] == nil && w.tree.lookup(main) == nil:
			// It is most likely whole, and replaces nothing.
		case info.Size == 0 && !w.tree.openingOf(name).isLog:
			continue
		default:
			e.path = w.program.Aside + "/" + name
			w.writeFolders(path.Dir(e.path))
			aside = append(aside, e.path)
		}
		err = w.writeFile(name, nil, e, replaced)
	}
	return aside, err
}

// freeName returns a name that neither the tree nor the caller's version has.
func (w *changesWriter) freeName(stem string) string {
	for name, number := stem, 2; ; name, number = fmt.Sprint(stem, "-", number), number+1 {
		if kind, _ := w.cursor.stat(name, new(unix.Stat_t)); kind == kindNone && w.tree.lookup(name) == nil {
			return name
		}
	}
}

// writeFolders writes a new folder that is not in the tree, after those around it.
func (w *changesWriter) writeFolders(name string) {
	if name != "." && w.entries[name] == nil {
		w.writeFolders(path.Dir(name))
		w.entries[name] = &entry{path: name, kind: kindFolder, mode: 0o755}
		w.out.Write(w.entries[name].appendTo(w.tree.lookup(name).appendContent([]byte{opReplace})))
	}
}

// The rest of this file asks Linux about processes.

// withDescendants adds children to a list of processes, because those may have left the process group.
func withDescendants(pids []int) []int {
	pids = slices.Clone(pids)
	for i := 0; i < len(pids); i++ {
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pids[i]))
		for _, thread := range threads {
			for _, child := range childrenOf(fmt.Sprintf("/proc/%d/task/%s", pids[i], thread.Name())) {
				if !slices.Contains(pids, child) {
					pids = append(pids, child)
				}
			}
		}
	}
	return pids
}

// childrenOf takes the folder of a thread.
func childrenOf(thread string) (pids []int) {
	text, _ := os.ReadFile(thread + "/children")
	for child := range strings.FieldsSeq(string(text)) {
		pid, _ := strconv.Atoi(child)
		pids = append(pids, pid)
	}
	return pids
}

// stage says how far a process is in its life. A large one takes seconds to end.
type stage uint8

const (
	ended stage = iota
	ending
	living
)

func stageOf(pid int) stage {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	switch {
	case fieldOf(text, "VmSize") != "": // its memory goes before its files
		return living
	case len(text) == 0 || fieldOf(text, "State") == "Z" && fieldOf(text, "Threads") == "1":
		return ended
	}
	return ending
}

func handlesInterrupt(pid int) bool {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	caught, _ := strconv.ParseUint(fieldOf(text, "SigCgt"), 16, 64)
	return caught&(1<<(unix.SIGINT-1)) != 0
}

// fieldOf returns the first word after a name in a file of /proc, or "".
func fieldOf(text []byte, name string) (word string) {
	_, rest, _ := strings.Cut(string(text), "\n"+name+":")
	_, _ = fmt.Sscan(rest, &word)
	return word
}

package folders

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// mark says what processes have done to a path, or were about to do.
type mark uint8

const (
	appended mark = 1 << iota // opened with O_APPEND
	written                   // opened for writing in another way, or truncated
	altered                   // given another mode or time
	replaced                  // created or removed
	renamed                   // the same, together with everything below it
)

// access is a system call that is about to use a path.
type access struct {
	path       string // as the process sees it, without links
	mark       mark
	needsCopy  bool // it would change a file of the shelf, or notice that the file has other names
	truncates  bool
	onlyWrites bool
	links      bool // it gives the file another name
	archives   bool // if it opens a folder, it will do the same to the files in there, as tar does
	isOpenFile bool // it names a descriptor, so a copy would not help

	thread    int          // the id of the caller
	processes func() []int // returns the ids of the worker and its descendants
}

// Watch implements taskpacks.FolderCopy.
func (t *tree) Watch() {
	defer func() {
		if t.outside != nil && t.stopTrap == nil {
			t.outside.LoseSight()
		}
	}()
	if t.blind() {
		return
	}
	stop, err := startTrap(t, t.outside, t.user != 0, nil)
	if t.stopTrap = stop; err != nil {
		if s := t.shelf.store; !s.noTrap.Swap(true) {
			s.log.Warn("each worker gets a full copy of its folder, because the kernel cannot report writes", "err", err)
		}
		t.isBroken = t.loseSight() != nil
	}
}

// IsUnguarded reports whether Watch has left the tree with neither a trap nor copies. No process may then start in it.
func (t *tree) IsUnguarded() bool { return t.isBroken }

// ReportWrites makes the trap report each file that a process is about to write, wherever it is. Package process needs that.
func (t *tree) ReportWrites(report func(path string, hasParent bool)) { t.report = report }

func (t *tree) blind() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.isBlind
}

// nameOf returns the name in the tree of a path of the worker, or "". The folder may be mounted at the caller's path,
// or that may be another folder of the node: then nothing in the tree changes, and the mark does no harm.
func (t *tree) nameOf(path string) string {
	if strings.HasPrefix(path, t.top+"/") { // the notes, and other trees, have names that begin like top
		path = path[len(t.top):]
	}
	name, isInside := strings.CutPrefix(path, t.path+"/")
	if !isInside || strings.HasPrefix(name, "/") { // it may also be the name of a pipe or a socket
		return ""
	}
	return name
}

// before runs while a process waits in a system call. If it returns an error, the call fails with that.
func (t *tree) before(a access) error {
	if t.changesData(a) {
		return unix.EROFS
	}
	name := t.nameOf(a.path)
	if a.archives && strings.TrimPrefix(a.path, t.top) == t.path {
		name = "."
	}
	if name == "" || slices.ContainsFunc(t.data.roots, func(root string) bool { return isInside(t.path+"/"+name, root) }) {
		return nil
	}
	c := t.cursor()
	defer c.close()
	var info unix.Stat_t
	kind, _ := c.stat(name, &info)
	if a.archives && kind == kindFolder { // a later copy would change the folder while tar reads it, which is an error
		return t.unshareAll(c, name)
	}
	t.mu.Lock()
	old := t.marks[name]
	if t.marks[name] |= a.mark; a.truncates {
		t.marks[name] |= emptied
	}
	t.mu.Unlock()
	continued := t.noteOpening(name, a, old, &info)
	defer continued()
	switch {
	case kind != kindFile || !a.needsCopy:
		return nil
	case t.isShared(&info) && a.isOpenFile:
		return unix.EPERM
	case t.isShared(&info): // also for O_TRUNC, because the call may still fail
		if err := t.unshare(c, name); err != nil {
			return err
		}
	}
	t.checkReaders(name, a)
	if kind, _ := c.stat(name, &info); a.links && kind == kindFile {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.linked[info.Ino] = true
	}
	return nil
}

// isShared reports whether a file in the tree is not the worker's alone.
func (t *tree) isShared(info *unix.Stat_t) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return int(info.Uid) != t.uid || info.Nlink > 1 && !t.linked[info.Ino] && !t.isBlind
}

// openFile opens a regular file that the worker could read itself, and describes it.
func (t *tree) openFile(c *cursor, name string, info *unix.Stat_t) (*os.File, error) {
	dir, base, err := c.at(name, false)
	if err != nil {
		return nil, err
	}
	file, err := openAt(dir, base, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	if err = unix.Fstat(int(file.Fd()), info); err == nil &&
		(info.Mode&unix.S_IFMT != unix.S_IFREG || int(info.Uid) != t.uid && info.Mode&0o004 == 0) {
		err = fs.ErrPermission
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// unshare replaces a link to the shelf with a copy.
func (t *tree) unshare(c *cursor, name string) error {
	var now unix.Stat_t
	source, err := t.openFile(c, name, &now)
	if err != nil {
		return err
	}
	temp := t.top + ".copy"
	defer os.Remove(temp)
	e := &entry{mode: fs.FileMode(now.Mode).Perm(), mtime: now.Mtim.Nano(), size: now.Size}
	err = t.copyTo(unix.AT_FDCWD, temp, source, e)
	if source.Close(); err != nil { // before the rename, or NFS keeps it as a leftover
		return err
	}
	t.noteFormer(name, &now)
	t.noteSwap(name, unwritten)
	return unix.Renameat(unix.AT_FDCWD, temp, c.fd(), filepath.Base(name))
}

// unshareAll replaces all links to the shelf below a folder with copies.
func (t *tree) unshareAll(c *cursor, folder string) error {
	return c.walk(folder, func(name string, info *unix.Stat_t) error {
		if info.Mode&unix.S_IFMT != unix.S_IFREG || !t.isShared(info) {
			return nil
		}
		return t.unshare(c, name)
	})
}

// loseSight makes the tree safe for a process whose changes the node cannot see.
func (t *tree) loseSight() error {
	if t.blind() {
		return nil
	}
	c := t.cursor()
	defer c.close()
	note := func(name string, _ *unix.Stat_t) error { t.noteInode(c, name); return nil }
	if err := errors.Join(t.unshareAll(c, "."), c.walk(".", note), os.Chmod(t.notes, 0o600), t.detachData()); err != nil {
		return err
	}
	t.mu.Lock()
	t.isBlind = true
	t.mu.Unlock()
	return t.resetClock()
}

// noteInode remembers which file the node has left at a path.
func (t *tree) noteInode(c *cursor, name string) {
	var info unix.Stat_t
	_, _ = c.stat(name, &info)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.inodes[name] = info.Ino
}

// resetClock notes that the marks have all changes so far. It asks the file system, whose clock may be another one.
func (t *tree) resetClock() error {
	if !t.blind() {
		return nil
	}
	var info unix.Stat_t
	err := errors.Join(setTime(unix.AT_FDCWD, t.top, 0), unix.Stat(t.top, &info))
	t.mu.Lock()
	defer t.mu.Unlock()
	t.since = info.Ctim
	return err
}

// markChanged does the work of the trap for a blind tree. The files in a renamed folder keep their change times, so it
// also compares inodes.
func (t *tree) markChanged() error {
	t.mu.Lock()
	isBlind, since, before := t.isBlind, t.since.Nano(), t.inodes
	t.mu.Unlock()
	if !isBlind {
		return nil
	}
	marks, inodes, c := t.readAppends(), make(map[string]uint64, len(before)), t.cursor()
	c.unlocks = true
	defer c.close()
	err := errors.Join(t.checkData(), t.resetClock(), c.walk(".", func(name string, info *unix.Stat_t) error {
		switch inodes[name] = info.Ino; {
		case before[name] != info.Ino && (before[name] != 0 || marks[name] == 0):
			marks[name] |= replaced
		case info.Ctim.Nano() < since:
		case marks[name] == 0:
			marks[name] = written | altered
		default:
			marks[name] |= altered
		}
		return nil
	}))
	t.eachKnown(func(name string) {
		if inodes[name] == 0 {
			marks[name] = replaced
		}
	})
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, m := range marks {
		t.marks[name] |= m
	}
	t.inodes = inodes
	return err
}

// eachKnown calls f for each path that the tree should have, and for some that it should not.
func (t *tree) eachKnown(f func(name string)) {
	for e := range t.version.entries() {
		f(e.path)
	}
	for name := range t.own {
		f(name)
	}
}

// takeMarks returns the paths that may have changed. Those that stay open keep their marks. From now on, hard links
// are separate files, as they are for the caller: a write gets a copy.
func (t *tree) takeMarks() (map[string]mark, error) {
	if err := t.markChanged(); err != nil {
		return nil, err
	}
	t.mu.Lock()
	marks := t.marks
	if len(marks) == 0 {
		t.mu.Unlock()
		return map[string]mark{}, nil
	}
	t.marks, t.linked = map[string]mark{}, map[uint64]bool{}
	for name := range t.open {
		if t.marks[name] = marks[name] & (appended | written); marks[name]&appended == 0 {
			t.marks[name] = written
		}
	}
	t.mu.Unlock()
	return t.completeMarks(marks)
}

// completeMarks adds what is in renamed folders, and removes what never travels.
func (t *tree) completeMarks(marks map[string]mark) (map[string]mark, error) {
	c, moved := t.cursor(), map[string]bool{}
	c.unlocks = true
	defer c.close()
	for _, name := range slices.Sorted(maps.Keys(marks)) {
		if marks[name] == appended {
			continue
		}
		var info unix.Stat_t
		kind, _ := c.stat(name, &info)
		if marks[name]&renamed == 0 {
			continue
		}
		if t.lookup(name).isFolder() {
			moved[name] = true
		}
		if kind == kindFolder {
			if err := c.walk(name, func(name string, _ *unix.Stat_t) error { marks[name] |= replaced; return nil }); err != nil {
				return nil, err
			}
		}
	}
	if len(moved) > 0 {
		t.eachKnown(func(name string) {
			for dir := filepath.Dir(name); dir != "."; dir = filepath.Dir(dir) {
				if moved[dir] {
					marks[name] |= replaced
				}
			}
		})
	}
	maps.DeleteFunc(marks, func(name string, m mark) bool {
		return m == 0 || strings.Contains("/"+name+"/", "/__pycache__/") || leftover.MatchString(name) || t.isOfData(name)
	})
	return marks, nil
}

func (e *entry) isFolder() bool { return e != nil && e.kind == kindFolder }

// readAppends returns what a Python worker has noted about the files that it opens, and empties that list: a blind
// node cannot tell an appended line from a longer text. Each note is "a" or "w", a path and a zero byte.
func (t *tree) readAppends() map[string]mark {
	marks := map[string]mark{}
	text, _ := os.ReadFile(t.notes)
	_ = os.Truncate(t.notes, 0)
	for note := range strings.SplitSeq(string(text), "\x00") {
		if name := t.nameOf(note[min(1, len(note)):]); filepath.IsLocal(name) && note[0] == 'a' {
			marks[name] |= appended
		} else if filepath.IsLocal(name) {
			marks[name] |= written
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, m := range t.marks {
		marks[name] |= m
	}
	return marks
}

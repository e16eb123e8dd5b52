package folders

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/node/internal/outside"
	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

// tree is the copy of a folder for one worker. It has a version, and what the worker's calls have changed since. It
// implements taskpacks.FolderCopy. One goroutine uses it at a time, beside that of its trap.
//
// The worker may change anything in it at any time, and the node may be root. So the node follows no link in it.
type tree struct {
	shelf    *shelf
	path     string // of the folder on the caller's machine
	top      string // stands for / of that machine
	notes    string // see readAppends; it is read-only unless the tree is blind
	root     *os.File
	user     sandbox.User // of its worker
	uid, gid int          // of the worker's files on the disk; a mapped mount may show others

	id       string // new for each worker
	serial   int    // of its last changes
	version  *version
	own      map[string]*ownEntry // where it differs from the version
	open     map[string]bool      // the files that the worker keeps open for writing
	tasks    map[string]bool      // ids of those whose changes it has
	hasBegun bool                 // the worker has had a call
	isBroken bool
	hasMoved bool // its worker was kept from a start whose folder had other content
	stopTrap func()
	reads    reads
	openings openings
	data     treeData
	outside  *outside.Watch                    // of the worker; may be nil
	report   func(path string, hasParent bool) // see ReportWrites; may be nil

	reserved  []*tree // for the forks of its process; see Reserve
	needsTrap bool    // its worker is the fork of a process that had one

	startedAt, idleAt time.Time

	mu      sync.Mutex
	marks   map[string]mark // what processes have touched since the last call; guarded by mu
	linked  map[uint64]bool // inodes to which they have made hard links since then; guarded by mu
	swaps   map[string]swap // the files that the node has replaced since the last call began; guarded by mu
	isBlind bool            // no trap sees their changes, so it has no links to the shelf; guarded by mu
	since   unix.Timespec   // if it is blind, the files with a later change time may have changed; guarded by mu

	inodes map[string]uint64 // if it is blind, what each path was at that time; guarded by mu
	former map[uint64]string // the names that the node has taken from inodes; guarded by mu
}

// ownEntry is what a call has left at a path.
type ownEntry struct {
	entry  *entry // nil if it has deleted it
	task   string
	serial int
	isRacy bool // it was so new that the next write may not change its time
}

// newTree returns an empty tree for workers. data has the roots of their data folders.
func newTree(sh *shelf, root string, data ...string) (*tree, error) {
	t, err := makeTree(sh, root)
	if err == nil {
		sh.store.mu.Lock()
		defer sh.store.mu.Unlock()
		t.data.roots, sh.store.all[t] = data, struct{}{}
	}
	return t, err
}

func makeTree(sh *shelf, root string) (*tree, error) {
	s := sh.store
	t := &tree{
		shelf: sh, path: root, top: filepath.Join(s.cfg.TreeDir, strconv.FormatInt(s.trees.Add(1), 10)),
		uid: os.Geteuid(), gid: -1, version: new(version), isBlind: s.noTrap.Load(),
	}
	t.notes, t.inodes, t.former = t.top+".notes", map[string]uint64{}, map[uint64]string{}
	err := errors.Join(t.makeAround(root), os.Chmod(t.top+root, 0o755), os.WriteFile(t.notes, nil, 0o600))
	if err == nil {
		t.root, err = os.Open(t.top + root)
	}
	if err != nil {
		t.remove()
		return nil, err
	}
	return t, nil
}

// makeAround creates a read-only folder of the caller's machine, and those around it. It is not inside of the tree.
func (t *tree) makeAround(dir string) error {
	if _, err := os.Lstat(t.top + dir); err == nil {
		return nil
	}
	if dir == "/" {
		return errors.Join(os.Mkdir(t.top, 0o700), os.Chmod(t.top, 0o700))
	}
	parent := path.Dir(dir)
	err := t.makeAround(parent)
	if parent != "/" && err == nil {
		err = os.Chmod(t.top+parent, 0o755)
		defer os.Chmod(t.top+parent, 0o555)
	}
	return errors.Join(err, os.Mkdir(t.top+dir, 0o555), os.Chmod(t.top+dir, 0o555))
}

// start prepares the tree for a new worker.
func (t *tree) start(ctx context.Context, v *version, user sandbox.User) error {
	t.id, t.serial, t.hasBegun, t.hasMoved, t.startedAt = rand.Text()[:16], 0, false, false, time.Now()
	t.own, t.open, t.tasks = map[string]*ownEntry{}, nil, map[string]bool{}
	t.marks, t.linked, t.swaps = map[string]mark{}, map[uint64]bool{}, map[string]swap{}
	mode := fs.FileMode(0o400)
	if t.isBlind {
		mode = 0o600
	}
	// It stays the same file, because a template may have a rule for it.
	err := errors.Join(os.Chmod(t.notes, 0o600), os.Truncate(t.notes, 0), os.Chmod(t.notes, mode), t.handTo(user))
	if err != nil {
		return err
	}
	return errors.Join(t.moveTo(ctx, v), t.resetClock())
}

// handTo lets a user in, and nobody else. No process uses the tree.
func (t *tree) handTo(user sandbox.User) error {
	if t.user = user; user == 0 {
		return nil
	}
	box, oldUID := t.shelf.store.cfg.Sandbox, t.uid
	uid, gid := box.Owner(user)
	err, mode := os.Chown(t.notes, uid, gid), fs.FileMode(0o750) // only its group lets it in, so that it cannot move the folder
	if box.MapsOwners() {
		uid, gid, mode = 0, 0, 0o700
	}
	t.uid, t.gid = uid, gid
	err = errors.Join(err, os.Chown(t.top, -1, gid), os.Chmod(t.top, mode), t.root.Chown(uid, gid))
	if err != nil || uid == oldUID {
		return err
	}
	c := t.cursor()
	defer c.close()
	return c.walk(".", func(name string, info *unix.Stat_t) error {
		dir, base, err := c.at(name, false)
		if err != nil || int(info.Uid) != oldUID { // the files of the shelf stay those of the node
			return err
		}
		return unix.Fchownat(dir, base, uid, gid, unix.AT_SYMLINK_NOFOLLOW)
	})
}

// ownsLinks reports whether the worker sees itself as the owner of the shelf's files. Then only the trap protects them.
func (t *tree) ownsLinks() bool { return t.uid == os.Geteuid() }

// Place implements taskpacks.FolderCopy.
func (t *tree) Place() taskpacks.FolderPlace {
	return taskpacks.FolderPlace{Path: t.path, Top: t.top, User: uint32(t.user), Notes: t.notes}
}

// Begin implements taskpacks.FolderCopy.
func (t *tree) Begin(ctx context.Context, pid int) (err error) {
	u, call := useOf(ctx)
	if pid == 0 { // the key of a command covers the whole folder
		t.reads.isWatched = false
	}
	isNew := !t.hasBegun && u.version == t.version // then another worker would have the same files
	isNextStart := t.hasBegun && u.version.head.Session != t.version.head.Session
	const half = len(Hash{}) / 2 // of an id; it stands for the content
	t.hasMoved = t.hasMoved || isNextStart && [half]byte(u.version.id[:]) != [half]byte(t.version.id[:])
	switch {
	case t.hasMoved && u.task.Cache != nil: // an answer from an old file must not be stored as one for the new file
		return taskpacks.ErrOldFile
	case !t.hasBegun: // the caller's own import has already done what that of the worker has
		t.open = t.openFiles(pid)
		err = t.undo(ctx, false)
	case isNextStart:
		if len(t.open) > 0 || u.task.Resume != nil && !t.reads.isWatched {
			return taskpacks.ErrOldFile
		}
		t.reads.isWatched = u.task.Resume != nil // the reads of other calls get no record
		err = t.restart(ctx)
	case t.tasks[call.ID]: // the earlier attempt does not count
		err = t.undo(ctx, true)
	}
	if t.hasBegun = true; err == nil && u.version != t.version {
		if err = t.markChanged(); err == nil {
			err = errors.Join(t.moveTo(ctx, u.version), t.resetClock())
		}
	}
	if t.isBroken = err != nil; t.isBroken {
		return notCopied(err)
	}
	if swaps := t.takeSwaps(); !isNew && t.holdsOld(pid, swaps) || isNextStart && t.hasReadOld() {
		return taskpacks.ErrOldFile
	}
	return nil
}

// restart gives the tree to another start of its program, which knows nothing of the worker's earlier calls. The worker
// may still remember what they have read.
func (t *tree) restart(ctx context.Context) error {
	err := t.undo(ctx, true)
	t.id, t.serial, t.reads.serial, t.reads.prior = rand.Text()[:16], 0, 0, ""
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reads.paths, t.reads.hasLinks = maps.Clone(t.reads.ever), t.reads.hasLinks || t.reads.hadLinks
	return err
}

// Release implements taskpacks.FolderCopy.
func (t *tree) Release() {
	if t.stopTrap != nil {
		t.stopTrap()
	}
	s := t.shelf.store
	t.open, t.stopTrap, t.report, t.outside, t.idleAt = nil, nil, nil, nil, time.Now()
	t.reserved, t.needsTrap = nil, false
	if t.isBroken || t.undo(s.base, true) != nil {
		t.remove()
		return
	}
	t.releaseData()
	s.mu.Lock()
	s.idle = append(s.idle, t)
	s.mu.Unlock()
	s.removeIdle(func(*tree) bool { return len(s.idle) > maxIdleTrees })
}

func (t *tree) remove() {
	t.releaseData()
	t.closeOwnData()
	s := t.shelf.store
	s.mu.Lock()
	delete(s.all, t)
	s.mu.Unlock()
	t.root.Close()
	os.Remove(t.notes)
	if err := removeAll(t.top); err != nil {
		s.log.Warn("copy of a folder not removed", "err", err)
	}
}

// removeAll also removes read-only folders. No process may be using them.
func removeAll(dir string) error {
	if os.RemoveAll(dir) == nil {
		return nil
	}
	_ = filepath.WalkDir(dir, func(name string, d fs.DirEntry, _ error) error {
		if d != nil && d.IsDir() {
			return os.Chmod(name, 0o700)
		}
		return nil
	})
	return os.RemoveAll(dir)
}

// lookup returns what the tree should have at a path, or nil.
func (t *tree) lookup(name string) *entry {
	if own := t.own[name]; own != nil {
		return own.entry
	}
	return t.version.lookup(name)
}

// moveTo gives the tree another version. What its calls have changed stays, unless the caller had got that by then.
func (t *tree) moveTo(ctx context.Context, v *version) error {
	applied, changed := v.head.Applied[t.id], map[string]bool{}
	isNew := t.version.text == nil // then it has no own entries, so threads can fill it
	for i, p := range &v.pages {
		for _, some := range []*page{p, t.version.pages[i]} {
			if some == nil || p == t.version.pages[i] {
				continue
			}
			for name := range some.entries {
				if !v.lookup(name).isSame(t.version.lookup(name)) {
					changed[name] = true
				}
			}
		}
	}
	for name, own := range t.own {
		switch isKnown := own.serial <= applied; {
		case t.open[name] && (!isKnown || hasSameContent(own.entry, v.lookup(name))):
			delete(changed, name) // the worker goes on writing where it has stopped
		case isKnown && own.entry.isSame(v.lookup(name)):
			delete(changed, name)
			delete(t.own, name)
		case isKnown || changed[name]:
			changed[name] = true
			delete(t.own, name)
		}
	}
	t.dropClashes(v, changed)
	t.version = v
	if !isInside(v.head.Dir, t.path) {
		if err := t.makeAround(v.head.Dir); err != nil {
			return err
		}
	}
	names := slices.Sorted(maps.Keys(changed))
	if !isNew {
		return t.restore(ctx, names)
	}
	files := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return v.lookup(name).kind != kindFile })
	if err := t.restore(ctx, slices.DeleteFunc(names, func(name string) bool { return v.lookup(name).kind == kindFile })); err != nil {
		return err
	}
	return inParts(files, func(some []string) error { return t.restore(ctx, some) })
}

// dropClashes forgets the work of calls where they have a file and a version has a folder, or the other way around.
func (t *tree) dropClashes(v *version, changed map[string]bool) {
	if len(t.own) == 0 {
		return
	}
	for _, name := range slices.Collect(maps.Keys(changed)) {
		for dir := path.Dir(name); dir != "." && v.lookup(name) != nil; dir = path.Dir(dir) {
			if own := t.own[dir]; own != nil && !own.entry.isFolder() {
				changed[dir] = true
				delete(t.own, dir)
			}
		}
	}
	for name := range t.own {
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			if changed[dir] && !v.lookup(dir).isFolder() {
				delete(t.own, name)
			}
		}
	}
}

func hasSameContent(a, b *entry) bool {
	return slices.Equal(a.appendContent(nil), b.appendContent(nil))
}

// undo takes back what processes have changed since the last call. With all, it returns to the version.
func (t *tree) undo(ctx context.Context, all bool) error {
	marks, err := t.takeMarks()
	if err != nil {
		return err
	}
	c := t.cursor()
	defer c.close()
	maps.DeleteFunc(marks, func(name string, m mark) bool { return t.isUnchanged(c, name, m) })
	if all {
		for name := range t.own {
			marks[name] |= written
		}
		clear(t.own)
		clear(t.tasks)
	}
	return errors.Join(t.restore(ctx, slices.Sorted(maps.Keys(marks))), t.resetClock())
}

// restore makes some paths what lookup says. They are sorted.
func (t *tree) restore(ctx context.Context, names []string) error {
	c := t.cursor()
	defer c.close()
	for _, name := range names {
		if t.isOfData(name) {
			continue
		}
		err := t.put(c, name, t.lookup(name))
		if errors.Is(err, fs.ErrNotExist) && t.own[name] != nil { // the shelf does not have what a call has made
			delete(t.own, name)
			err = t.put(c, name, t.lookup(name))
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if t.blind() {
			t.noteInode(c, name)
		}
	}
	return nil
}

// put replaces whatever is at a path. e may be nil.
func (t *tree) put(c *cursor, name string, e *entry) error {
	dir, base, err := c.at(name, e != nil)
	switch {
	case e == nil && (err != nil || t.open[name] && t.empty(dir, base)):
		return nil
	case e == nil:
		return t.unlink(dir, base, name)
	case err != nil:
		return err
	case e.kind == kindFile && t.open[name]: // the worker would go on writing to a file without a name
		if file, err := openAt(dir, base, os.O_WRONLY); err == nil {
			return errors.Join(t.overwrite(file, e), setTime(dir, base, e.mtime))
		}
	}
	if err = t.create(dir, base, e); errors.Is(err, fs.ErrExist) {
		t.noteSwap(name, unwritten)
		if err = t.unlink(dir, base, name); err == nil {
			err = t.create(dir, base, e)
		}
	}
	return err
}

// empty truncates a file that the caller does not have, and reports whether it could. The worker keeps it open, and
// what it writes next must come back.
func (t *tree) empty(dir int, base string) bool {
	file, err := openAt(dir, base, os.O_WRONLY)
	if err != nil {
		return false
	}
	defer file.Close()
	return t.truncate(file) == nil
}

// create makes an entry, or gives a folder that exists its mode.
func (t *tree) create(dir int, base string, e *entry) error {
	switch e.kind {
	case kindFolder:
		return t.mkdir(dir, base, e.mode)
	case kindLink:
		if err := unix.Symlinkat(e.target, dir, base); err != nil || t.user == 0 {
			return err
		}
		return unix.Fchownat(dir, base, t.uid, t.gid, unix.AT_SYMLINK_NOFOLLOW)
	}
	if t.mayShare(e.mode) {
		err := unix.Linkat(int(t.shelf.files.Fd()), e.slot.String(), dir, base, 0)
		if err == nil || err == unix.EEXIST || err == unix.ENOENT { // otherwise, the file system has no links
			return err
		}
	}
	source, err := t.shelf.openFile(e.slot, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer source.Close()
	return t.copyTo(dir, base, source, e)
}

// mayShare reports whether the worker can use a file of the shelf.
func (t *tree) mayShare(mode fs.FileMode) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.isBlind && (t.ownsLinks() || mode>>6&0o5&^mode == 0)
}

func (t *tree) mkdir(dir int, base string, mode fs.FileMode) error {
	made := unix.Mkdirat(dir, base, 0o700)
	folder, err := openAt(dir, base, unix.O_DIRECTORY)
	if err != nil {
		return errors.Join(made, err)
	}
	return errors.Join(t.give(folder, mode), folder.Close())
}

// give makes the worker the owner of a file.
func (t *tree) give(file *os.File, mode fs.FileMode) error {
	if t.user != 0 {
		if err := file.Chown(t.uid, t.gid); err != nil {
			return err
		}
	}
	return file.Chmod(mode)
}

// copyTo creates a file with the size, the mode and the time of e.
func (t *tree) copyTo(dir int, base string, source *os.File, e *entry) error {
	if err := t.shelf.store.needDisk(e.size + fileCost); err != nil {
		return errors.Join(err, unix.ENOSPC)
	}
	file, err := openAt(dir, base, os.O_WRONLY|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return err
	}
	_, err = io.CopyN(file, source, e.size) // on some file systems, both share their blocks
	if err = errors.Join(err, t.give(file, e.mode), file.Close(), setTime(dir, base, e.mtime)); e.mode&0o111 != 0 {
		waitForForks()
	}
	return err
}

// truncate empties a file, unless it is one of the shelf or of another user.
func (t *tree) truncate(file *os.File) error {
	var info unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &info); err != nil || t.isShared(&info) {
		return errors.Join(err, errors.New("it has changed while the worker was idle"))
	}
	return file.Truncate(0)
}

// overwrite gives an open file the content of an entry, and closes it.
func (t *tree) overwrite(file *os.File, e *entry) error {
	defer file.Close()
	source, err := t.shelf.openFile(e.slot, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer source.Close()
	if err := t.truncate(file); err != nil {
		return err
	}
	_, err = io.Copy(file, source)
	return errors.Join(err, file.Chmod(e.mode))
}

package process

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/sandbox"
)

// folderPrefix starts the names of the folders that a Host creates.
const folderPrefix = "run-"

// Clear empties a folder, or creates it. Before that, it kills the processes that Hosts with their
// Dir in this folder left running when their node was killed.
func Clear(dir string) error {
	if real, err := RealPath(dir); err == nil {
		killLeftovers(real)
	}
	if err := removeAll(dir); err != nil {
		return fmt.Errorf("clear %s: %w", dir, err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create %s: %w", dir, err)
	}
	return nil
}

// newFolder creates an empty folder in parent for a user, and returns its path.
func (h *Host) newFolder(parent string, user sandbox.User) (string, error) {
	path := parent + "/" + folderPrefix + strconv.FormatUint(h.folders.Add(1), 10)
	uid, gid := h.cfg.Sandbox.Owner(user)
	return path, makeFolder(path, user, uid, gid)
}

// MakeFolder creates a folder for programs that run as a user: see NewUser. The user must not own
// the folder around it. Otherwise, a program could replace the new folder with a link, and the node
// would give away another file.
func MakeFolder(path string, user sandbox.User) error {
	return makeFolder(path, user, int(user), int(user))
}

// makeFolder creates a private folder. Unless user is 0, the node's own, it gives it to uid and gid.
func makeFolder(path string, user sandbox.User, uid, gid int) error {
	err := os.Mkdir(path, 0o700)
	if err == nil && user != 0 {
		err = os.Lchown(path, uid, gid)
	}
	if err != nil {
		return fmt.Errorf("make a folder for a task: %w", err)
	}
	return nil
}

// newBase creates the folder that contains all folders of a worker.
func (h *Host) newBase(user sandbox.User) (string, error) {
	path, err := h.newFolder(h.cfg.Dir, 0)
	if err == nil && user != 0 {
		err = os.Chmod(path, 0o711)
	}
	return path, err
}

// removeFolder removes a folder from newFolder.
func (h *Host) removeFolder(path string) {
	if err := removeAll(path); err != nil {
		h.log.Warn("files of a task not removed", "err", err)
	}
}

const (
	// timestampSlack is how old a folder's change time must be before we rely on it. Some file systems
	// store only whole seconds, so a second change soon after the first may not be visible.
	timestampSlack = 2 * time.Second
	// fineTimestampSlack is the same for a time with a fraction of a second. Such clocks tick at least
	// every 16 ms.
	fineTimestampSlack = 50 * time.Millisecond
)

// scratch is a folder for calls. The next call can use it again if this one leaves it empty.
type scratch struct {
	path  string        // "" if it has not been created
	empty unix.Timespec // if the folder still has this change time, it is empty; zero if unknown

	changed unix.Timespec // the last change time that isSettled got
	seen    time.Time     // when it first got that time
}

// isSettled reports whether any further change of the folder gets another change time. It measures the
// age with this machine's clock alone, because that of a file server may differ.
func (s *scratch) isSettled(changed unix.Timespec) bool {
	if changed != s.changed {
		s.changed, s.seen = changed, time.Now()
	}
	if changed.Nsec == 0 {
		return time.Since(s.seen) > timestampSlack
	}
	return time.Since(s.seen) > fineTimestampSlack
}

// untouched reports whether the folder is still empty and accessible. Comparing its change time is
// five times as fast as reading it.
func (s *scratch) untouched() bool {
	var info unix.Stat_t
	if err := unix.Stat(s.path, &info); err == nil && info.Ctim == s.empty {
		return true
	}
	fd, err := unix.Open(s.path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	if err := unix.Fstat(fd, &info); err != nil || info.Mode&0o7777 != 0o700 {
		return false
	}
	settled := s.isSettled(info.Ctim)
	var buf [4096]byte
	for {
		n, err := unix.ReadDirent(fd, buf[:])
		if err != nil {
			return false
		}
		if n == 0 {
			break
		}
		if _, count, _ := unix.ParseDirent(buf[:n], 1, nil); count > 0 { // does not count "." and ".."
			return false
		}
	}
	if settled {
		s.empty = info.Ctim
	}
	return true
}

// removeAll removes a folder, even if a task has made parts of it unreadable.
func removeAll(path string) error {
	err := os.Remove(path) // enough for empty folders, which most are
	if err == nil {
		return nil
	}
	if err = os.RemoveAll(path); !errors.Is(err, fs.ErrPermission) {
		return err
	}
	// WalkDir calls this function for a folder before it reads the folder.
	filepath.WalkDir(path, func(sub string, d fs.DirEntry, _ error) error {
		if d != nil && d.IsDir() {
			return os.Chmod(sub, 0o700)
		}
		return nil
	})
	return os.RemoveAll(path)
}

const (
	// maxTmpPath is the longest TMPDIR that leaves room for sockets. The path of a socket has about 100
	// bytes at most, and programs such as Python's multiprocessing add 30 to 40 to TMPDIR.
	maxTmpPath = len(unix.RawSockaddrUnix{}.Path) - 1 - 40
	// tmpLinkPrefix starts the names of the links of all Hosts.
	tmpLinkPrefix = "pytasks-tmp-"
)

// tmpLink is a short name for the scratch folder of a Host. It is only created if a process needs it.
// The files stay where they are.
type tmpLink struct {
	mu     sync.Mutex
	path   string      // "" until it has been created; guarded by mu
	warned bool        // guarded by mu
	kept   unix.Stat_t // the link after keepLink; guarded by mu
}

// isFresh reports whether the link is the one that keepLink has renewed within the last minute. mu is held.
func (l *tmpLink) isFresh() bool {
	var now unix.Stat_t
	return time.Since(time.Unix(l.kept.Ctim.Unix())).Abs() < time.Minute &&
		unix.Lstat(l.path, &now) == nil &&
		now.Ino == l.kept.Ino && now.Ctim == l.kept.Ctim && now.Uid == l.kept.Uid && now.Size == l.kept.Size
}

// shortTmp returns the value of TMPDIR for a folder below Config.Dir. Call it for each use,
// because the link may have been removed since the last one.
func (h *Host) shortTmp(dir string) string {
	if len(dir) <= maxTmpPath {
		return dir
	}
	l := &h.tmpLink
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isFresh() {
		return l.path + dir[len(h.cfg.Dir):]
	}
	folder := "/tmp"
	if h.NewUser() != 0 {
		folder = "/run" // a process with a user of its own has its own /tmp
	}
	sum := sha256.Sum256([]byte(h.cfg.Dir))
	path := filepath.Join(folder, fmt.Sprintf("%s%x", tmpLinkPrefix, sum[:6]))
	if err := keepLink(path, h.cfg.Dir); err != nil {
		if !l.warned {
			l.warned = true
			h.log.Warn("tasks may be unable to create sockets in TMPDIR; use a --data-dir with a shorter path", "err", err)
		}
		return dir
	}
	if l.path == "" {
		removeDanglingLinks(folder)
	}
	l.path = path
	_ = unix.Lstat(path, &l.kept) // after an error, the link is not fresh
	return path + dir[len(h.cfg.Dir):]
}

// keepLink makes sure that path is our link to target. It renews the link's time, because systems
// remove old files from /tmp.
func keepLink(path, target string) error {
	if to, err := os.Readlink(path); err == nil && to == target && isOurs(path) {
		return unix.Lutimes(path, nil)
	}
	return os.Symlink(target, path)
}

// isOurs reports whether this user owns a file. Another user could change the target of their link.
func isOurs(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()
}

// removeDanglingLinks removes the links of killed Hosts whose folders no longer exist. If a Host still
// runs where this process cannot see its folder, it creates the link again.
func removeDanglingLinks(folder string) {
	for _, path := range entriesOf(folder, tmpLinkPrefix) {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) && isOurs(path) {
			os.Remove(path)
		}
	}
}

// remove removes the link. Call it when all processes are gone.
func (l *tmpLink) remove() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.path != "" {
		os.Remove(l.path)
	}
}

// RealPath returns the absolute path of an existing file or folder, without links. The kernel and the
// code of tasks report paths in this form, and the sandbox mounts folders there. So use it once for
// each folder that processes get, and build all other paths from the result.
func RealPath(path string) (string, error) {
	if !filepath.IsAbs(path) {
		// Not filepath.Abs: the working directory may be named by a link, and then ".." is not the
		// folder around that name.
		wd, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = wd + "/" + path
	}
	return filepath.EvalSymlinks(path)
}

// ErrNoExec means that programs and libraries cannot be loaded from a file system.
var ErrNoExec = errors.New("is on a file system that is mounted noexec")

// CheckExecutable returns an error that wraps ErrNoExec if programs and libraries cannot be loaded
// from a file or folder. Its text says what the node's operator can do.
func CheckExecutable(path string) error {
	if !isNoExec(path) {
		return nil
	}
	return fmt.Errorf("%s %w; mount it with the option exec, use another --data-dir, or in a systemd unit, "+
		"name the folder in ExecPaths=", path, ErrNoExec)
}

// entriesOf returns the paths of the entries of a folder whose names start with prefix. Unlike with
// filepath.Glob, the folder's path may contain any character.
func entriesOf(dir, prefix string) (paths []string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), prefix) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

// Folder is a working directory that the node fills before a program runs, and reads afterwards. The
// node may have more rights than the program, so all access goes through Root.
type Folder struct {
	Root *os.Root

	host   *Host
	user   sandbox.User
	caller *callerFolder // see NewFolderFor; may be nil
}

// NewFolder creates an empty Folder. The caller must call Remove.
func (h *Host) NewFolder() (*Folder, error) { return h.folderFor(h.cfg.Sandbox.NewTaskUser()) }

// NewSibling creates another empty Folder for the same program. The caller must call Remove.
func (f *Folder) NewSibling() (*Folder, error) { return f.host.folderFor(f.user) }

func (h *Host) folderFor(user sandbox.User) (*Folder, error) {
	f := &Folder{host: h, user: user}
	dir, err := h.newFolder(h.cfg.Dir, 0)
	if err != nil {
		return nil, err
	}
	if f.Root, err = os.OpenRoot(dir); err != nil {
		h.removeFolder(dir)
		return nil, fmt.Errorf("open the folder of a task: %w", err)
	}
	return f, nil
}

// GiveTo gives the folder and its content to a program, which will start in the subfolder dir.
func (f *Folder) GiveTo(p *Program, dir string) error {
	p.User, p.Dir, p.Write = f.user, path.Join(f.Root.Name(), dir), append(slices.Clip(p.Write), f.Root.Name())
	if f.caller != nil {
		p.folder, p.translates = f.caller, true
	}
	if f.user == 0 {
		return nil
	}
	uid, gid := f.host.cfg.Sandbox.Owner(f.user)
	err := f.Walk(func(name string, _ fs.FileInfo) error { return f.Root.Lchown(name, uid, gid) })
	if err == nil {
		err = f.Root.Lchown(".", uid, gid)
	}
	if err != nil {
		return fmt.Errorf("give its files to a task: %w", err)
	}
	return nil
}

// Walk calls visit for everything in the folder, sorted by name, and for folders before their content. It
// does not follow links. Unlike fs.WalkDir, it accepts names that are not UTF-8. visit may return fs.SkipDir.
func (f *Folder) Walk(visit func(name string, info fs.FileInfo) error) error {
	return f.WalkIn(".", visit)
}

// maxFolderPath limits the paths in a Folder, in bytes. It is PATH_MAX of Linux.
const maxFolderPath = 4096

// WalkIn is Walk for the content of the subfolder dir.
func (f *Folder) WalkIn(dir string, visit func(string, fs.FileInfo) error) error {
	if len(dir) > maxFolderPath {
		return fmt.Errorf("the path %.80q... is longer than %d bytes", dir, maxFolderPath)
	}
	opened, err := f.open(dir, 0o700)
	if err != nil {
		return err
	}
	entries, err := opened.Readdir(-1)
	if err := errors.Join(err, opened.Close()); err != nil {
		return err
	}
	slices.SortFunc(entries, func(a, b fs.FileInfo) int { return strings.Compare(a.Name(), b.Name()) })
	for _, info := range entries {
		name := path.Join(dir, info.Name())
		if err = visit(name, info); err == nil && info.IsDir() {
			err = f.WalkIn(name, visit)
		}
		if err != nil && err != fs.SkipDir {
			return err
		}
	}
	return nil
}

// open opens a file for reading. If the program has made it unreadable, open gives it the mode readable.
func (f *Folder) open(name string, readable fs.FileMode) (*os.File, error) {
	const flags = os.O_RDONLY | syscall.O_NONBLOCK // opening a named pipe would wait for its writer
	file, err := f.Root.OpenFile(name, flags, 0)
	if errors.Is(err, fs.ErrPermission) && f.user == 0 && f.Root.Chmod(name, readable) == nil {
		return f.Root.OpenFile(name, flags, 0)
	}
	return file, err
}

// Open opens a regular file of the program.
func (f *Folder) Open(name string) (*os.File, error) {
	file, err := f.open(name, 0o400)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	switch {
	case err != nil:
	case !info.Mode().IsRegular():
		err = errors.New("it is not a regular file")
	case f.host.isForeign(info, f.user):
		err = errors.New("it belongs to another user")
	default:
		return file, nil
	}
	return nil, errors.Join(err, file.Close())
}

// OpenPipe opens a named pipe of the program for reading and writing.
func (f *Folder) OpenPipe(name string) (*os.File, error) {
	file, err := f.Root.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	if info, err := file.Stat(); err != nil || info.Mode().Type() != fs.ModeNamedPipe || f.host.isForeign(info, f.user) {
		return nil, errors.Join(fmt.Errorf("%s is not a named pipe of the task", name), file.Close())
	}
	return file, nil
}

// isForeign reports whether a file in the folder of a program with a user of its own belongs to another
// user. The program may have made a hard link to it.
func (h *Host) isForeign(info fs.FileInfo, user sandbox.User) bool {
	uid, _ := h.cfg.Sandbox.Owner(user)
	return user != 0 && info.Sys().(*syscall.Stat_t).Uid != uint32(uid)
}

// Remove removes the folder with its content.
func (f *Folder) Remove() {
	f.caller.release()
	f.Root.Close()
	f.host.removeFolder(f.Root.Name())
}

// Package scratch makes and removes the folders of running calls.
package scratch

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/sandbox"
)

// Prefix starts the names of the folders that a Host creates.
const Prefix = "run-"

// Space is the folder of a Host.
type Space struct {
	Dir     string           // without links: see RealPath
	Sandbox *sandbox.Sandbox // may be nil
	Log     *slog.Logger

	folders atomic.Uint64
	tmpLink tmpLink
}

// MakeFolder creates an empty folder in parent for a user, and returns its path.
func (s *Space) MakeFolder(parent string, user sandbox.User) (string, error) {
	path := parent + "/" + Prefix + strconv.FormatUint(s.folders.Add(1), 10)
	uid, gid := s.Sandbox.Owner(user)
	return path, MakeFolder(path, user, uid, gid)
}

// MakeFolder creates a private folder. Unless user is 0, the node's own, it gives it to uid and gid.
func MakeFolder(path string, user sandbox.User, uid, gid int) error {
	err := os.Mkdir(path, 0o700)
	if err == nil && user != 0 {
		err = os.Lchown(path, uid, gid)
	}
	if err != nil {
		return fmt.Errorf("make a folder for a task: %w", err)
	}
	return nil
}

// MakeBase creates the folder that contains all folders of a worker.
func (s *Space) MakeBase(user sandbox.User) (string, error) {
	path, err := s.MakeFolder(s.Dir, 0)
	if err == nil && user != 0 {
		err = os.Chmod(path, 0o711)
	}
	return path, err
}

// Remove removes a folder from MakeFolder.
func (s *Space) Remove(path string) {
	if err := RemoveAll(path); err != nil {
		s.Log.Warn("files of a task not removed", "err", err)
	}
}

// IsForeign reports whether a file in the folder of a program with a user of its own belongs to another
// user. The program may have made a hard link to it.
func (s *Space) IsForeign(info fs.FileInfo, user sandbox.User) bool {
	uid, _ := s.Sandbox.Owner(user)
	return user != 0 && info.Sys().(*syscall.Stat_t).Uid != uint32(uid)
}

const (
	// TimestampSlack is how old a folder's change time must be before we rely on it. Some file systems
	// store only whole seconds, so a second change soon after the first may not be visible.
	TimestampSlack = 2 * time.Second
	// fineTimestampSlack is the same for a time with a fraction of a second. Such clocks tick at least
	// every 16 ms.
	fineTimestampSlack = 50 * time.Millisecond
)

// Folder is a folder for calls. The next call can use it again if this one leaves it empty.
type Folder struct {
	Path  string        // "" if it has not been created
	empty unix.Timespec // if the folder still has this change time, it is empty; zero if unknown

	changed unix.Timespec // the last change time that isSettled got
	seen    time.Time     // when it first got that time
}

// isSettled reports whether any further change of the folder gets another change time. It measures the
// age with this machine's clock alone, because that of a file server may differ.
func (s *Folder) isSettled(changed unix.Timespec) bool {
	if changed != s.changed {
		s.changed, s.seen = changed, time.Now()
	}
	if changed.Nsec == 0 {
		return time.Since(s.seen) > TimestampSlack
	}
	return time.Since(s.seen) > fineTimestampSlack
}

// Untouched reports whether the folder is still empty and accessible. Comparing its change time is
// five times as fast as reading it.
func (s *Folder) Untouched() bool {
	var info unix.Stat_t
	if err := unix.Stat(s.Path, &info); err == nil && info.Ctim == s.empty {
		return true
	}
	fd, err := unix.Open(s.Path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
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

// RemoveAll removes a folder, even if a task has made parts of it unreadable.
func RemoveAll(path string) error {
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

// ShortTmp returns the value of TMPDIR for a folder below Config.Dir. Call it for each use,
// because the link may have been removed since the last one.
func (s *Space) ShortTmp(dir string) string {
	if len(dir) <= maxTmpPath {
		return dir
	}
	l := &s.tmpLink
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isFresh() {
		return l.path + dir[len(s.Dir):]
	}
	folder := "/tmp"
	if s.Sandbox.NewUser() != 0 {
		folder = "/run" // a process with a user of its own has its own /tmp
	}
	sum := sha256.Sum256([]byte(s.Dir))
	path := filepath.Join(folder, fmt.Sprintf("%s%x", tmpLinkPrefix, sum[:6]))
	if err := keepLink(path, s.Dir); err != nil {
		if !l.warned {
			l.warned = true
			s.Log.Warn("tasks may be unable to create sockets in TMPDIR; use a --data-dir with a shorter path", "err", err)
		}
		return dir
	}
	if l.path == "" {
		removeDanglingLinks(folder)
	}
	l.path = path
	_ = unix.Lstat(path, &l.kept) // after an error, the link is not fresh
	return path + dir[len(s.Dir):]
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
	for _, path := range Entries(folder, tmpLinkPrefix) {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) && isOurs(path) {
			os.Remove(path)
		}
	}
}

// Close removes the link of ShortTmp. Call it when all processes are gone.
func (s *Space) Close() {
	l := &s.tmpLink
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

// Entries returns the paths of the entries of a folder whose names start with prefix. Unlike with
// filepath.Glob, the folder's path may contain any character.
func Entries(dir, prefix string) (paths []string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), prefix) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

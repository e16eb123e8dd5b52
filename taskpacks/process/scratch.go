package process

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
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
	if user == 0 {
		return path, makeFolder(path, -1, -1)
	}
	uid, gid := h.cfg.Sandbox.Owner(user)
	return path, makeFolder(path, uid, gid)
}

// MakeFolder creates a folder for programs that run as a user: see NewUser. The user must not own
// the folder around it. Otherwise, a program could replace the new folder with a link, and the node
// would give away another file.
func MakeFolder(path string, user sandbox.User) error {
	if user == 0 {
		return makeFolder(path, -1, -1)
	}
	return makeFolder(path, int(user), int(user))
}

// makeFolder creates a private folder for an owner. A uid of -1 means the node's own user.
func makeFolder(path string, uid, gid int) error {
	err := os.Mkdir(path, 0o700)
	if err == nil && uid != -1 {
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

// timestampSlack is how old a folder's change time must be before we rely on it. Some file systems
// store only whole seconds, so a second change soon after the first may not be visible.
const timestampSlack = 2 * time.Second

// scratch is a folder for calls. The next call can use it again if this one leaves it empty.
type scratch struct {
	path  string        // "" if it has not been created
	empty unix.Timespec // if the folder still has this change time, it is empty; zero if unknown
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
	if time.Since(time.Unix(info.Ctim.Unix())) > timestampSlack {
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

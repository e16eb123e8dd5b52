package process

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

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
	path   string // "" until it has been created; guarded by mu
	warned bool   // guarded by mu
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

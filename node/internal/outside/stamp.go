package outside

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// denied is the stamp of a path that the node cannot look at.
	denied = "denied"
	// listed begins the stamp for the names in a folder.
	listed = "names "
)

// Aspect is the part of a path on which a call depends.
type Aspect byte

// These are the aspects.
const (
	Existence Aspect = '0' + iota
	Status           // the size and times of a file
	Content          // what is in a file, or the names in a folder
	hashed           // Content, of a file whose hash the record knows
)

type read struct {
	path string
	how  Aspect
}

// stamp returns a text that changes with the aspect of the path. It has no device, so all nodes of a disk agree.
func (r read) stamp() string {
	var info unix.Stat_t
	switch err := unix.Stat(r.path, &info); {
	case err == unix.ENOENT || err == unix.ENOTDIR:
		target, _ := os.Readlink(r.path)
		return "missing " + target
	case err != nil || info.Mode&unix.S_IFMT == unix.S_IFDIR && unix.Stat(r.path+"/.", &info) != nil:
		return denied
	case r.how >= Status && info.Mode&unix.S_IFMT == unix.S_IFREG:
		return fmt.Sprint(info.Ino, info.Size, info.Mtim.Nano(), info.Ctim.Nano())
	}
	real, _ := filepath.EvalSymlinks(r.path) // after cd or realpath, a process names only where a link has led
	if r.how < Content || info.Mode&unix.S_IFMT != unix.S_IFDIR {
		return fmt.Sprint("kind ", info.Mode&unix.S_IFMT, real)
	}
	entries, err := os.ReadDir(r.path)
	if err != nil {
		return denied
	}
	names := sha256.New()
	for _, e := range entries {
		if e.Name() != "__pycache__" {
			fmt.Fprint(names, e.Name(), "/", e.Type())
		}
	}
	return listed + real + string(names.Sum(nil))
}

// settledStamp first waits until a write would give a new file another time. Some disks count only seconds.
func (r read) settledStamp() string {
	var info unix.Stat_t
	if unix.Stat(r.path, &info) == nil && info.Mode&unix.S_IFMT == unix.S_IFREG && r.how >= Status {
		tick := 10 * time.Millisecond
		if info.Ctim.Nsec == 0 {
			tick = time.Second
		}
		if age := time.Since(time.Unix(0, info.Ctim.Nano())); age > -tick {
			time.Sleep(min(tick-age, tick))
		}
	}
	return r.stamp()
}

// freshStamp first opens a file, because NFS may otherwise answer with what it has known for a minute.
func (r read) freshStamp() string {
	if info, err := os.Stat(r.path); err == nil && info.Mode().IsRegular() {
		if file, err := os.OpenFile(r.path, os.O_RDONLY|unix.O_NONBLOCK, 0); err == nil {
			file.Close()
		}
	}
	return r.stamp()
}

// hashOf returns the hash of a regular file and its size, or nothing if it has more than limit bytes.
func hashOf(name string, limit int64) (hash string, size int64) {
	if info, err := os.Stat(name); err != nil || !info.Mode().IsRegular() || info.Size() > limit {
		return "", 0
	}
	file, err := os.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return "", 0
	}
	defer file.Close()
	sum := sha256.New()
	if size, err = io.Copy(sum, io.LimitReader(file, limit+1)); err != nil || size > limit {
		return "", 0
	}
	return string(sum.Sum(nil)), size
}

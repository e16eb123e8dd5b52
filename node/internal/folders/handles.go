package folders

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// The node changes a file of a tree by giving its name to another inode. A process that holds the old one does not
// notice. So a file that the worker can write is overwritten in place instead, a worker that reads an old inode gets no
// further call, and the caller hears of a reader that is left behind during a call.

// leftover matches the names under which NFS and FUSE keep a deleted file for as long as it is open.
var leftover = regexp.MustCompile(`(^|/)\.(nfs[0-9a-f]{24}|fuse_hidden[0-9a-f]{16})$`)

// handle is a descriptor or a mapping of a file in a tree.
type handle struct {
	name       string // its last one, if it is unlinked
	inode      uint64
	info       string // the path of a descriptor's fdinfo; "" for a mapping
	canWrite   bool
	onlyWrites bool
	isUnlinked bool // the name no longer leads to this file
}

// handles returns those of a process. The error means that this system does not say.
func (t *tree) handles(pid int) (found []handle, err error) {
	dir := "/proc/" + strconv.Itoa(pid)
	fds, err := os.ReadDir(dir + "/fd")
	for _, fd := range fds {
		var file unix.Stat_t
		target, _ := os.Readlink(dir + "/fd/" + fd.Name())
		if !t.mayHave(target) {
			continue
		}
		_ = unix.Stat(dir+"/fd/"+fd.Name(), &file) // the process may just have closed it
		if h := t.identify(target, file.Ino); h.name != "" {
			link, err := fd.Info()
			h.info, h.canWrite = dir+"/fdinfo/"+fd.Name(), err == nil && link.Mode()&0o200 != 0
			h.onlyWrites = h.canWrite && link.Mode()&0o400 == 0
			found = append(found, h)
		}
	}
	mappings, _ := os.ReadFile(dir + "/maps")
	for line := range strings.SplitSeq(string(mappings), "\n") {
		if at := strings.IndexByte(line, '/'); at >= 0 && t.mayHave(line[at:]) {
			fields := strings.Fields(line[:at]) // addresses, rights, offset, device and inode
			inode, _ := strconv.ParseUint(fields[len(fields)-1], 10, 64)
			if h := t.identify(line[at:], inode); h.name != "" {
				h.canWrite = strings.HasSuffix(fields[1], "w-s")
				found = append(found, h)
			}
		}
	}
	return found, err
}

// mayHave reports whether a path from /proc is on the disk of the tree, and may be or have been one of its files. The
// device cannot tell: on btrfs and overlayfs, a mapping shows another one than stat. A file that has left the mount
// through which it was opened has the path /.
func (t *tree) mayHave(path string) bool {
	return strings.HasPrefix(path, "/") && t.nameOf(path) != "" || strings.HasPrefix(path, t.top+"/") ||
		strings.TrimSuffix(path, deleted) == "/"
}

// deleted is what Linux adds to the path of an open file without a name. A real name can end like that, too.
const deleted = " (deleted)"

// identify says which file of the tree has a path from /proc and an inode. The name is "" if there is none.
func (t *tree) identify(path string, inode uint64) handle {
	h := handle{name: t.nameOf(path), inode: inode}
	if h.isUnlinked = h.name == "" || leftover.MatchString(h.name); !h.isUnlinked && strings.HasSuffix(path, deleted) {
		var info unix.Stat_t
		c := t.cursor()
		defer c.close()
		kind, _ := c.stat(h.name, &info)
		h.isUnlinked = kind == kindNone || info.Ino != inode
	}
	if h.isUnlinked {
		t.mu.Lock()
		defer t.mu.Unlock()
		h.name = cmp.Or(t.former[inode], strings.TrimSuffix(h.name, deleted))
	}
	return h
}

// noteFormer runs before the node takes a name from a file.
func (t *tree) noteFormer(name string, info *unix.Stat_t) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.former[info.Ino] = name
}

// unlink removes whatever is at a path. It moves that out of the folder first. Otherwise, NFS would leave an open file
// there under another name, and refuse to remove the folders around it.
func (t *tree) unlink(dir int, base, name string) error {
	var info unix.Stat_t
	if unix.Fstatat(dir, base, &info, unix.AT_SYMLINK_NOFOLLOW) == unix.ENOENT {
		return nil
	}
	t.noteFormer(name, &info)
	if aside := t.top + "/.old-" + rand.Text(); unix.Renameat(dir, base, unix.AT_FDCWD, aside) == nil {
		_ = os.RemoveAll(aside) // what is left goes with the tree
		return nil
	}
	root, err := os.OpenRoot(t.top + t.path) // a rename needs room on the disk, and the right to change a moved folder
	if err != nil {
		return err
	}
	defer root.Close()
	return root.RemoveAll(name)
}

// position returns how far a descriptor has been read, in bytes. It is 0 for a mapping.
func (h handle) position() (offset int64) {
	text, _ := os.ReadFile(h.info)
	_, _ = fmt.Sscanf(string(text), "pos: %d", &offset)
	return offset
}

// openFiles returns the files in the tree that a process can write without opening them. pid is 0 if none is left.
func (t *tree) openFiles(pid int) map[string]bool {
	open := map[string]bool{}
	if pid == 0 {
		return open
	}
	handles, err := t.handles(pid)
	if err != nil {
		for name := range t.own {
			open[name] = true
		}
	}
	for _, h := range handles {
		if h.canWrite && !h.isUnlinked {
			open[h.name] = true
		}
	}
	return open
}

// swap is the state of a name that the node has given to another inode.
type swap uint8

const (
	unwritten swap = iota + 1 // no process has written the new one
	harmless                  // nobody was reading the old one when that happened
	missed                    // somebody was
)

func (t *tree) noteSwap(name string, s swap) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.swaps[name] = s
}

func (t *tree) swapOf(name string) swap {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.swaps[name]
}

// takeSwaps returns those since the last time.
func (t *tree) takeSwaps() map[string]swap {
	t.mu.Lock()
	defer t.mu.Unlock()
	swaps := t.swaps
	t.swaps = map[string]swap{}
	return swaps
}

// holdsOld reports whether a worker still has a file from before one of these swaps. It forgets the former names of
// the files that the worker does not have.
func (t *tree) holdsOld(pid int, swaps map[string]swap) (holds bool) {
	t.mu.Lock()
	hasFormer := len(t.former) > 0
	t.mu.Unlock()
	if len(swaps) == 0 && !hasFormer {
		return false
	}
	handles, _ := t.handles(pid)
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.former)
	for _, h := range handles {
		if h.isUnlinked {
			t.former[h.inode], holds = h.name, holds || swaps[h.name] != 0
		}
	}
	return holds
}

// checkReaders notes whether a process of the worker will miss a write to a file. Many programs read a file, and
// write it anew before they close it, as numpy.load does with mmap_mode. A reader that has begun has old content in its
// buffer on any machine, so it can only count on a new end.
func (t *tree) checkReaders(name string, a access) {
	if a.mark&(written|appended) == 0 || t.swapOf(name) != unwritten {
		return
	}
	t.noteSwap(name, harmless)
	for _, pid := range a.processes() {
		handles, _ := t.handles(pid)
		for _, h := range handles {
			if h.name == name && h.isUnlinked && (a.mark == appended || h.position() == 0) {
				t.noteSwap(name, missed)
			}
		}
	}
}

package folders

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// The node changes a file of a tree by giving its name to another inode. A process that holds the old one does not
// notice. So a file that the worker can write is overwritten in place instead, a worker that reads an old inode gets no
// further call, and the caller hears of a reader that is left behind during a call.

// handle is a descriptor or a mapping of a file in a tree.
type handle struct {
	name       string
	info       string // the path of a descriptor's fdinfo; "" for a mapping
	canWrite   bool
	onlyWrites bool
	isUnlinked bool // the name no longer leads to this file
}

// handles returns those of a process. The error means that this system does not say.
func (t *tree) handles(pid int) (found []handle, err error) {
	parse := func(path string) handle {
		path, isUnlinked := strings.CutSuffix(path, " (deleted)")
		return handle{name: t.nameOf(path), isUnlinked: isUnlinked}
	}
	dir := "/proc/" + strconv.Itoa(pid)
	fds, err := os.ReadDir(dir + "/fd")
	for _, fd := range fds {
		target, _ := os.Readlink(dir + "/fd/" + fd.Name())
		if h := parse(target); h.name != "" && target[0] == '/' {
			link, err := fd.Info()
			h.info, h.canWrite = dir+"/fdinfo/"+fd.Name(), err == nil && link.Mode()&0o200 != 0
			h.onlyWrites = h.canWrite && link.Mode()&0o400 == 0
			found = append(found, h)
		}
	}
	mappings, _ := os.ReadFile(dir + "/maps")
	for line := range strings.SplitSeq(string(mappings), "\n") {
		if at := strings.IndexByte(line, '/'); at >= 0 {
			if h := parse(line[at:]); h.name != "" {
				h.canWrite = strings.Contains(line[:at], "w-s ")
				found = append(found, h)
			}
		}
	}
	return found, err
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

// holdsOld reports whether a worker still has a file from before one of these swaps.
func (t *tree) holdsOld(pid int, swaps map[string]swap) bool {
	if len(swaps) == 0 {
		return false
	}
	handles, _ := t.handles(pid)
	return slices.ContainsFunc(handles, func(h handle) bool { return h.isUnlinked && swaps[h.name] != 0 })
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

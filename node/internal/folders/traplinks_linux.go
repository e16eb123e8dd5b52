//go:build amd64 || arm64

package folders

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// The trap knows a file of the shelf by its name in the tree. This file is about the ways to keep one without that name.

// errFormerLink makes a call fail. See isFormerLink.
var errFormerLink = fmt.Errorf("the file is one of the shelf: %w", unix.EPERM)

// withCopies returns the accesses of a call. If that moves a file or folder out of the tree, they begin with a copy.
func (tr *trap) withCopies(n *notification, accesses []access) []access {
	if tr.calls[n.call].effect != renames || len(accesses) < 2 {
		return accesses
	}
	from, to := accesses[0].path, accesses[1].path
	if n.call == unix.SYS_RENAMEAT2 && n.args[4]&unix.RENAME_EXCHANGE != 0 && tr.tree.nameOf(from) == "" {
		from, to = to, from
	}
	if !tr.tree.canLeave(from, to) {
		return accesses
	}
	return append([]access{{path: from, needsCopy: true, archives: true}}, accesses...)
}

// canLeave reports whether renaming would take something out of the tree. The kernel refuses that for a mounted tree, and
// for another disk. A copy would then cost time, and its inode could make mv take it for a file that it has just moved.
func (t *tree) canLeave(from, to string) bool {
	var here, there unix.Stat_t
	return t.user == 0 && strings.HasPrefix(from, t.top+"/") && t.nameOf(to) == "" && to != "" &&
		unix.Stat(t.top, &here) == nil && unix.Stat(path.Dir(to), &there) == nil && here.Dev == there.Dev
}

// isFormerLink reports whether a call would change a file of the shelf through a descriptor, after the tree has lost its
// name. dir and name are the call's arguments. No process has such a file open for writing.
func (tr *trap) isFormerLink(p process, dir int, name string, a access) bool {
	if !a.isOpenFile || !a.needsCopy || !tr.tree.mayHave(a.path) {
		return false
	}
	pid, fd := strconv.Itoa(int(p)), strconv.Itoa(dir)
	if m := ownDescriptor.FindStringSubmatch(name); m != nil {
		pid, fd = cmp.Or(m[1], pid), m[2]
	}
	var file unix.Stat_t
	link, err := os.Lstat("/proc/" + pid + "/fd/" + fd)
	return err == nil && link.Mode()&0o200 == 0 && unix.Stat("/proc/"+pid+"/fd/"+fd, &file) == nil &&
		file.Mode&unix.S_IFMT == unix.S_IFREG && file.Nlink > 0 && tr.tree.identify(a.path, file.Ino).isUnlinked
}

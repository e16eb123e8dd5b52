//go:build amd64 || arm64

package folders

import (
	"path"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"pytasks/node/internal/outside"
)

// This file has what a trap does beyond its usual work if a tree or an outside.Watch needs to know the reads.

// readingCalls wait only then.
var readingCalls = map[uint32]trapped{
	unix.SYS_NEWFSTATAT: {looks, []operand{{0, 1}}, 3, 0},
	unix.SYS_STATX:      {looks, []operand{{0, 1}}, 2, 0},
	unix.SYS_READLINKAT: {looks, []operand{{0, 1}}, none, 0},
	unix.SYS_GETXATTR:   {looks, []operand{{cwd, 0}}, none, 0},
	unix.SYS_LGETXATTR:  {looks, []operand{{cwd, 0}}, none, 0},
	unix.SYS_LISTXATTR:  {looks, []operand{{cwd, 0}}, none, 0},
	unix.SYS_LLISTXATTR: {looks, []operand{{cwd, 0}}, none, 0},
	unix.SYS_OPEN_TREE:  {looks, []operand{{0, 1}}, none, 0},
	unix.SYS_CHDIR:      {looks, []operand{{cwd, 0}}, none, 0},
	unix.SYS_EXECVE:     {opens, []operand{{cwd, 0}}, none, 0},
	unix.SYS_EXECVEAT:   {opens, []operand{{0, 1}}, none, 0},
}

// installed matches the paths that lead into no folder of a caller. Imports try thousands of them.
var installed = regexp.MustCompile(`^/(?:usr|lib|lib64|etc|sys)/|^/.*/lib/python3`)

// readingOf returns how a call depends on its path at a position.
func readingOf(e effect, position int, flags uint64, name string) reading {
	isOpen := e == opens || e == opensHow
	switch {
	case position > 0 || name == "" || strings.Contains(name, unwatchedMark):
		return 0
	case e == renames:
		return readsContent | readsAll
	case e == names, isOpen && flags&unix.O_EXCL != 0:
		return readsName
	case e == looks && strings.HasSuffix(name, ".py"): // as Path(__file__).resolve() does; the key has the code
		return readsName
	case !isOpen || flags&unix.O_PATH != 0:
		return readsContent
	case flags&unix.O_TRUNC != 0, flags&(unix.O_ACCMODE|unix.O_APPEND) == unix.O_WRONLY|unix.O_APPEND:
		return 0
	}
	return readsContent | readsList
}

func (tr *trap) watchesReads() bool { return tr.outside != nil || tr.tree.reads.isWatched }

// noteRead passes on a path of a process. If a folder on the way is missing, the call depends on that.
func (tr *trap) noteRead(p process, dir int, name string, how reading) error {
	mayCount := tr.tree != nil && strings.Contains(name, tr.tree.path) || tr.outside != nil && tr.outside.Counts(name)
	if how == 0 || installed.MatchString(name) && !mayCount {
		return nil
	}
	if !path.IsAbs(name) {
		start, _, err := p.resolve(dir, "", false)
		if name = start + "/" + name; err != nil || !path.IsAbs(start) {
			return err
		}
	}
	for ; name != "/"; name, how = path.Dir(name), readsContent {
		if real, _, err := p.resolve(dir, name, true); real != "" || err != nil {
			if tr.tree != nil {
				tr.tree.noteRead(path.Clean(name), real, how)
			}
			tr.noteOutside(path.Clean(name), real, how)
			return err
		}
	}
	return nil
}

func (tr *trap) isInTree(name string) bool { return tr.tree != nil && tr.tree.nameOf(name+"/.") != "" }

func (tr *trap) noteOutside(given, real string, how reading) {
	if tr.outside == nil || tr.isInTree(real) {
		return
	}
	if tr.isInTree(given) { // the tree notes that link
		given = real
	}
	switch source := sourceOf(real); {
	case source != "":
		tr.outside.NoteRead(source, source, outside.Content)
	case how&readsList != 0:
		tr.outside.NoteRead(given, real, outside.Content)
	case how&readsContent != 0:
		tr.outside.NoteRead(given, real, outside.Status)
	default:
		tr.outside.NoteRead(given, real, outside.Existence)
	}
}

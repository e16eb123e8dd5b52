package launch

import (
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"pytasks/taskpacks/sandbox"
)

// This file finds what a process writes outside of its caller's folder, where nothing comes back. HOME shows what is left
// in it. Other writes fail, often without a word, so only the system call shows them. For a worker,
// runner/checks/outside.py reads HOME and outsideFile. What a process reads there is left to a taskpacks.OutsideWatch.

const (
	// maxLost limits the paths of one call. Messages name a few of them.
	maxLost = 20
	// outsideFile is beside a worker's HOME. It has the paths of the running call, each with a zero byte.
	outsideFile = "/outside"
)

// machineFolders are temporary, or belong to the system. Libraries try to write there, and do without.
var machineFolders = []string{"/dev", "/dev/shm", "/etc", "/proc", "/run", "/sys", "/tmp", "/usr", "/var", "/var/tmp"}

// writeReporter is a taskpacks.FolderCopy that can see system calls.
type writeReporter interface {
	// ReportWrites must come before Watch. report runs while a process waits to write a file. The path is absolute and has
	// no links. hasParent is false if its folder is missing.
	ReportWrites(report func(path string, hasParent bool))
}

// outsideWrites collects the lost writes of one process and its children.
type outsideWrites struct {
	home       string
	own        []string        // what the node has opened to this process
	shared     func() []string // and what the operator has
	hasSandbox bool
	file       *os.File // see outsideFile; nil unless the process is a worker

	mu    sync.Mutex
	paths []string // as the caller knows them; guarded by mu
}

// watchOutside starts to collect the lost writes of a process that is about to start.
func (f *CallerFolder) watchOutside(a *sandbox.Access, box *sandbox.Sandbox) {
	o := &f.outside
	o.home, o.own = a.Home, ownPaths(a)
	o.shared, o.hasSandbox = sync.OnceValue(box.Shared), box != nil
	if reporter, ok := f.FolderCopy.(writeReporter); ok {
		place := f.Place()
		folder := f.pathOf(place.Path)
		reporter.ReportWrites(func(file string, hasParent bool) {
			if !isBelow(file, folder) && !isBelow(file, place.Top+place.Path) {
				o.add(o.lostName(place.Top, place.Path, file, hasParent))
			}
		})
	}
}

// ownPaths returns what the node has opened to one process.
func ownPaths(a *sandbox.Access) []string {
	own := slices.Concat(a.Read, a.Write, []string{a.Cache, a.CacheAt})
	for _, data := range a.ReadOnly {
		own = append(own, data.Dir, data.At)
	}
	return own
}

// lostName returns the caller's name for a file outside of the folder, or "" if writing it needs no message. top and
// folder are those of taskpacks.FolderPlace.
func (o *outsideWrites) lostName(top, folder, file string, hasParent bool) string {
	isIn := func(dir string) bool { return isBelow(file+"/", dir) }
	switch {
	case isIn(top):
		file = file[len(top):]
	case isIn(o.home) && !hasParent && !isHidden(file[len(o.home):]):
		return "~" + file[len(o.home):]
	case slices.ContainsFunc(o.own, isIn), hasParent && !o.hasSandbox, slices.ContainsFunc(o.shared(), isIn):
		return ""
	}
	// The folder itself may be in /tmp, /usr/src or a hidden folder. Then its neighbors count.
	near := folder
	for near != "/" && !isIn(near) {
		near = path.Dir(near)
	}
	isOfMachine := func(dir string) bool { return isIn(dir) && !isBelow(near, dir) }
	if slices.ContainsFunc(machineFolders, isOfMachine) || isHidden("/"+file[len(near):]) {
		return ""
	}
	return file
}

func isBelow(file, dir string) bool { return dir != "" && strings.HasPrefix(file, dir+"/") }

// isHidden reports whether a path that begins with a slash is where libraries keep their caches and settings.
func isHidden(file string) bool {
	return strings.Contains(file, "/.") || strings.Contains(file, "/__pycache__/")
}

func (o *outsideWrites) add(name string) {
	o.mu.Lock()
	isNew := name != "" && len(o.paths) < maxLost && !slices.Contains(o.paths, name)
	if isNew {
		o.paths = append(o.paths, name)
	}
	o.mu.Unlock()
	if isNew && o.file != nil {
		_, _ = o.file.WriteString(name + "\x00") // the write that waits must not fail for this
	}
}

// take returns the paths so far, and forgets them.
func (o *outsideWrites) take() (paths []string) {
	o.mu.Lock()
	paths, o.paths = o.paths, nil
	o.mu.Unlock()
	if len(paths) > 0 && o.file != nil {
		_ = o.file.Truncate(0) // at worst, the next call names them again
	}
	return paths
}

// ShareOutside creates outsideFile in the folder of a worker that has not started.
func (f *CallerFolder) ShareOutside(base string, user sandbox.User, box *sandbox.Sandbox) (err error) {
	o := &f.outside
	o.file, err = os.OpenFile(base+outsideFile, os.O_WRONLY|os.O_APPEND|os.O_CREATE|os.O_EXCL, 0o400)
	if err == nil && user != 0 {
		err = o.file.Chown(box.Owner(user))
	}
	return err
}

// LostFiles returns Output.Lost for a program that has ended.
func (p *Spec) LostFiles() (names []string) {
	if root, err := os.OpenRoot(p.Home); err == nil {
		defer root.Close()
		_ = (&Folder{Root: root, user: p.User}).Walk(func(name string, info fs.FileInfo) error {
			switch {
			case len(names) == maxLost:
				return fs.SkipAll
			case isHidden("/" + name):
				return fs.SkipDir
			case info.Mode().IsRegular():
				names = append(names, "~/"+name)
			}
			return nil
		})
	}
	if p.Folder != nil {
		names = append(names, p.Folder.outside.take()...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

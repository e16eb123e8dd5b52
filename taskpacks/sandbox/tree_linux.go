package sandbox

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/quick"
)

// place is a file, or a folder with everything inside, and what a process may do there.
type place struct {
	path   string
	access uint64
}

// tree is a list of allowed places without what is private. Landlock can only allow a folder with
// everything inside. So if a folder contains something private, its other entries are allowed one
// by one, and the list must be made again when the folder changes.
type tree struct {
	from  func() (places []place, private []string)
	watch func() []string // the list is also made again when these folders change; may be nil

	mu      sync.Mutex
	private []string               // guarded by mu
	changes map[string]*lastChange // when watched folders, and those with private entries, last changed; guarded by mu
	version uint64                 // changes with the list; guarded by mu
	list    []rule                 // never changed, only replaced; the garbage collector closes the files; guarded by mu
}

// lastChange is when a folder last changed.
type lastChange struct {
	at     time.Time
	lookup quick.Path
}

// current returns the list and its version.
func (t *tree) current() ([]rule, uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.version > 0 && !t.changed() {
		return t.list, t.version
	}
	t.version++
	var places []place
	places, t.private = t.from()
	t.list, t.changes = nil, map[string]*lastChange{}
	if t.watch != nil {
		for _, path := range t.watch() {
			if info, err := os.Stat(path); err == nil {
				t.remember(path, info.ModTime())
			}
		}
	}
	for _, p := range places {
		t.add(p)
	}
	return t.list, t.version
}

// clockTick is more than the precision of a folder's time, which is up to 10 ms.
const clockTick = 20 * time.Millisecond

// remember stores when a folder last changed. If that was just now, another change may get the same
// time. So the time is forgotten, and the list is made again at the next call. mu is held.
func (t *tree) remember(path string, modified time.Time) {
	if time.Since(modified).Abs() < clockTick {
		modified = time.Time{}
	}
	t.changes[path] = &lastChange{at: modified}
}

// changed reports whether the list must be made again. mu is held.
func (t *tree) changed() bool {
	for path, was := range t.changes {
		var info unix.Stat_t
		if was.lookup.Stat(path, &info, 0) != nil || !time.Unix(info.Mtim.Unix()).Equal(was.at) {
			return true
		}
	}
	return false
}

// add adds a path, or its entries if some of them are private. Paths that do not exist are left
// out. mu is held.
func (t *tree) add(p place) {
	real, err := filepath.EvalSymlinks(p.path)
	if err != nil || isInside(t.private, real) {
		return
	}
	if !slices.ContainsFunc(t.private, func(p string) bool { return contains(real, p) }) {
		if r, err := newRule(place{real, p.access}); err == nil {
			t.list = append(t.list, r)
		}
		return
	}
	info, err := os.Stat(real)
	if err != nil {
		return
	}
	entries, _ := os.ReadDir(real)
	t.remember(real, info.ModTime())
	for _, e := range entries {
		if e.Type()&(fs.ModeSymlink|fs.ModeSocket) == 0 { // the target of a link may be anywhere
			t.add(place{filepath.Join(real, e.Name()), p.access})
		}
	}
}

// inside returns rules for a place that only some processes may use. It may itself be inside of a
// private folder.
func (t *tree) inside(p place) []rule {
	real, err := filepath.EvalSymlinks(p.path) // the private paths have no links either
	if err != nil {
		return nil
	}
	p.path = real
	t.mu.Lock()
	var private []string
	for _, path := range t.private {
		if path != p.path && contains(p.path, path) {
			private = append(private, path)
		}
	}
	t.mu.Unlock()
	if private == nil {
		if r, err := newRule(p); err == nil {
			return []rule{r}
		}
		return nil
	}
	parts := &tree{from: func() ([]place, []string) { return []place{p}, private }}
	rules, _ := parts.current()
	return rules
}

// isPrivate reports whether a path without links is private, or inside of a private folder.
func (t *tree) isPrivate(real string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return isInside(t.private, real)
}

// isInside reports whether path is one of the folders or inside of one.
func isInside(folders []string, path string) bool {
	return slices.ContainsFunc(folders, func(folder string) bool { return contains(folder, path) })
}

// contains reports whether path is a folder or inside of it.
func contains(folder, path string) bool {
	return path == folder || strings.HasPrefix(path, strings.TrimSuffix(folder, "/")+"/")
}

// Package outside lets a named run and the cache tell whether the files that a task has read on a node's disks have
// changed since. These are the files outside of the caller's folder. The caller may be unable to see them, so nodes
// compare them, by git's rule: a file is unchanged if its inode, size and times are, or else its hash.
//
// The trap of package folders reports to a Watch, which writes a record for each task. Disk.Check reads it.
package outside

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// maxPaths limits what a Watch remembers between two records.
	maxPaths = 200_000
	// The process waits while the node hashes a file. So that reads at most maxHashed bytes for one record, and each
	// file counts as at least leastHashed.
	maxHashed, leastHashed = 32 << 20, 256 << 10
	// maxKept limits the records that a Watch keeps for IsOutdated, in bytes.
	maxKept = 1 << 20
	// A record that stands alone outdates a result for any file of the calls before it. So if later calls add paths,
	// their worker is replaced after maxGrowth of those, or after maxAge times what its start and first call took.
	maxGrowth, maxAge = 1000, 10
)

// system matches the paths of the machine and of installed packages. Keys have the versions of those.
var system = regexp.MustCompile(`^/(?:bin|dev|etc|lib|lib64|proc|run|sbin|sys|usr)(?:/|$)|/lib/python3|/__pycache__(?:/|$)`)

// Some folders of the system have users' data, and libraries keep their semaphores and the like among that.
var (
	dataInSystem = regexp.MustCompile(`^/(?:dev/shm|run/media)/`)
	sharedMemory = regexp.MustCompile(`^/dev/shm/(?:__KMP_|nccl-|psm_|pym-|sem\.|torch_)`)
)

// Watch collects the reads of one process and its children. It is safe for concurrent use.
type Watch struct {
	disk *Disk
	own  []string
	// standsAlone makes each record repeat the paths of those before it. A cached result outlives their tasks.
	standsAlone bool

	mu      sync.Mutex
	stamps  map[read]string   // since the last task that has succeeded; guarded by mu, like the rest
	written map[string]bool   // in the same time
	roots   map[string]bool   // those of the Disk that have these paths
	hashes  map[string]string // of some files, by their stamps
	hashed  int64             // bytes since the last record
	prior   string            // the name of the last record with paths
	isBlind bool
	records []record // of the tasks that have succeeded, until kept exceeds maxKept
	kept    int

	first int           // the size of stamps in the first record that stands alone
	left  time.Duration // for later calls: see maxAge
	began time.Time     // the time that left does not count yet

	checking sync.Mutex // held by IsOutdated, and guards its state
	start    string
	isOld    bool
}

// NewWatch returns the Watch for a process that is about to start. own are the paths that the node has given it.
func (d *Disk) NewWatch(own []string, standsAlone bool) *Watch {
	own = slices.DeleteFunc(slices.Concat(own, d.cfg.Own), func(dir string) bool {
		return dir == "" || slices.ContainsFunc(d.cfg.Roots, func(root string) bool { return isIn(root, dir) })
	})
	return &Watch{
		disk: d, own: own, stamps: map[read]string{}, written: map[string]bool{}, roots: map[string]bool{},
		hashes: map[string]string{}, standsAlone: standsAlone, began: time.Now(),
	}
}

// Inherit gives the Watch of a fork what its template has read. That has had no call.
func (w *Watch) Inherit(from *Watch) {
	from.mu.Lock()
	defer from.mu.Unlock()
	w.stamps, w.written, w.roots = maps.Clone(from.stamps), maps.Clone(from.written), maps.Clone(from.roots)
	w.hashes, w.isBlind = maps.Clone(from.hashes), from.isBlind
}

// Counts reports whether an absolute path without links is one of the Disk.
func (w *Watch) Counts(real string) bool { return w.rootOf(real) != "" }

// NoteRead runs before a process uses a path. given is the absolute path that it has named, and real the same without
// links. Both count, because a link may lead elsewhere later.
func (w *Watch) NoteRead(given, real string, how Aspect) {
	root := cmp.Or(w.rootOf(real), w.rootOf(given))
	if root == "" {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.roots[root] = true
	for _, name := range []string{given, real} {
		r := read{name, how}
		if _, isKnown := w.stamps[r]; isKnown || w.isIgnored(name) || len(w.stamps) > maxPaths {
			continue
		}
		if w.written[real] { // Describe takes another stamp
			w.stamps[r], w.written[name] = r.stamp(), true
		} else if w.stamps[r] = r.settledStamp(); w.stamps[r] == denied && os.Geteuid() == 0 {
			w.isBlind = true // as on NFS, the process may see more than root
		} else if how == Content && w.hashes[w.stamps[r]] == "" && w.hashed < maxHashed {
			hash, size := hashOf(name, maxHashed-w.hashed)
			w.hashes[w.stamps[r]], w.hashed = hash, w.hashed+max(size, leastHashed)
		}
	}
}

// NoteWrite runs before a process changes a path. A reused call writes nothing, so what it has left must still be
// there. Only a file to which calls append may go on growing.
func (w *Watch) NoteWrite(given, real string, onlyAppends bool) {
	w.mu.Lock()
	if w.Counts(real) && len(w.written) <= maxPaths {
		w.written[given], w.written[real] = true, true
	}
	w.mu.Unlock()
	if onlyAppends {
		w.NoteRead(real, real, Existence)
	} else {
		w.NoteRead(real, real, Status)
	}
}

// IsOutdated runs before each call, and reports whether that needs a new process. If start differs from that of the call
// before, it looks whether the process may remember a file that has changed.
func (w *Watch) IsOutdated(start string) bool {
	w.checking.Lock() // calls that share a process all wait for the answer
	defer w.checking.Unlock()
	w.mu.Lock()
	records, isUnknown := w.records, w.kept > maxKept
	growth := len(w.stamps) - w.first
	isFull := w.first > 0 && (growth > maxGrowth || growth > 0 && w.left < 0)
	if w.first > 0 {
		w.began = time.Now()
	}
	w.mu.Unlock()
	hasChanged := func(r record) bool { return r.firstChanged() != "" }
	w.isOld = w.isOld || isFull || start != w.start && (isUnknown || slices.ContainsFunc(records, hasChanged))
	w.start = start
	return w.isOld
}

// LoseSight notes that the process may read something that nobody reports.
func (w *Watch) LoseSight() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isBlind = true
}

// Describe returns fsm.Measured.Outside for an attempt that has ended. A worker may remember what it has read, so each
// record names the one before it. An attempt that fails may not be the last one, so the next record repeats its paths.
func (w *Watch) Describe(task string, hasSucceeded bool) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.isBlind:
		return ""
	case len(w.stamps) == 0 && w.prior == "":
		return Nothing
	case len(w.stamps) == 0:
		return w.prior
	}
	for r, was := range w.stamps { // what it has done itself is no reason to run it again
		if w.hashes[was] != "" && r.stamp() != was { // the process may have read another content
			delete(w.hashes, was)
		}
		if !w.written[r.path] {
			continue
		}
		// Many calls try to make a folder that exists. Names that others add to it still count.
		if now := r.stamp(); !strings.HasPrefix(was, listed) || !strings.HasPrefix(now, listed) {
			w.stamps[r] = now
		}
	}
	name := rand.Text()[:12] + " " + task
	r := record{Node: w.disk.cfg.NodeID, Prior: w.prior, Roots: slices.Sorted(maps.Keys(w.roots))}
	r.fill(w.stamps, w.hashes)
	text, _ := json.Marshal(r) // cannot fail
	if w.hashed = 0; len(w.hashes) > maxHashed/leastHashed && !w.standsAlone {
		clear(w.hashes)
	}
	if w.standsAlone {
		took := time.Since(w.began)
		if w.left -= took; w.first == 0 {
			w.first, w.left = len(w.stamps), maxAge*took
		}
		w.records, w.written, w.began = []record{r}, map[string]bool{}, time.Now()
	} else if hasSucceeded {
		w.prior, w.stamps, w.written = name, map[read]string{}, map[string]bool{}
		if w.kept += len(text); w.kept <= maxKept {
			w.records = append(w.records, r)
		}
	}
	return name + "\n" + string(text)
}

// rootOf returns the root of the Disk that has a path without links, or "" if the path does not count.
func (w *Watch) rootOf(real string) string {
	i := slices.IndexFunc(w.disk.cfg.Roots, func(root string) bool { return isIn(real, root) })
	if i < 0 || w.isIgnored(real) {
		return ""
	}
	return w.disk.cfg.Roots[i]
}

// isIgnored reports whether a path belongs to the node or to its system. An operator may share a folder in there.
func (w *Watch) isIgnored(name string) bool {
	inside := name
	for _, root := range w.disk.cfg.Roots {
		if root != "/" && isIn(name, root) {
			inside = "." + name[len(root):]
		}
	}
	isSystem := system.MatchString(inside) && (!dataInSystem.MatchString(inside) || sharedMemory.MatchString(inside))
	return isSystem || slices.ContainsFunc(w.own, func(dir string) bool { return isIn(name, dir) })
}

func isIn(name, dir string) bool {
	return strings.HasPrefix(name+"/", strings.TrimSuffix(dir, "/")+"/")
}

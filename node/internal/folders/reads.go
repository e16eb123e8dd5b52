package folders

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"math/bits"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/crypto/blake2b"
)

// A later start of a named run may use a result if the files that its call has read are the same. The node describes them,
// and the client compares: see pytasks/_folder/reuse.py.

// reading says on which parts of a path a call may depend.
type reading uint8

const (
	readsName    reading = 1 << iota // whether it exists
	readsContent                     // its kind and its content
	readsList                        // the names in a folder
	readsAll                         // the content of everything at and below it
	readsTime                        // beside readsContent: when the file was last changed
)

const (
	// maxReads limits the description of a task's reads, in bytes. Beyond that, folders stand for their files.
	maxReads = 32 << 10
	// readCost is about what a path takes of that beside its name. termCost is for each term, timeCost for a time.
	readCost, termCost, timeCost = 20, 42, 27
	// unwatchedMark is in the paths that a worker uses for itself, and not for a call.
	unwatchedMark = "/./././"
)

// readsRecord is the field reads of a task. A worker may remember what it has read for earlier calls, so the record
// names the last of their tasks that has read anything. That has the previous serial number.
type readsRecord struct {
	Tree   string     `json:"tree"`
	Serial int        `json:"serial"`
	Prior  string     `json:"prior,omitempty"`
	Paths  []readPath `json:"paths,omitempty"`
	// Times says that a path without a Time does not depend on it. Nodes up to 0.5.0 did not note times.
	Times bool `json:"times"`
	// Grown has the files to which the call has appended, before and after that. Its changes have only their new ends.
	Grown map[string][2]term `json:"grown,omitempty"`
}

type readPath struct {
	Path string  `json:"path"`
	How  reading `json:"how"`
	Was  term    `json:"was,omitzero"`
	Left term    `json:"left,omitzero"` // the content that the call has given to a path that it did not find
	Time int64   `json:"time,omitzero"` // entry.mtime, if the call may have looked at it
}

// term is Entry.term of the client, or a sum of them. It is zero for a path that does not exist.
type term struct{ high, low uint64 }

func (t term) MarshalText() ([]byte, error) { return fmt.Appendf(nil, "%x%016x", t.high, t.low), nil }

func (t *term) add(other term) {
	low, carry := bits.Add64(t.low, other.low, 0)
	t.high, t.low = t.high+other.high+carry, low
}

func termOf(text []byte) term {
	hash, _ := blake2b.New(16, nil) // cannot fail
	hash.Write(text)
	sum := hash.Sum(nil)
	return term{binary.BigEndian.Uint64(sum), binary.BigEndian.Uint64(sum[8:])}
}

// term returns what stands for the name of an entry, or also for its content. e may be nil.
func (e *entry) term(how reading) term {
	switch {
	case e == nil || strings.HasSuffix(e.path, ".pytasksignore"):
		return term{}
	case how&(readsName|readsList) != 0:
		return termOf([]byte(e.path))
	}
	text := fmt.Appendf(nil, "%s\x00%c%d%s", e.path, e.kind, e.mode>>6&1, e.target)
	for _, b := range e.blocks {
		text = binary.BigEndian.AppendUint32(append(text, b.hash[:]...), uint32(b.size))
	}
	return termOf(text)
}

// reads is what a tree knows about the reads of its worker.
type reads struct {
	isWatched bool // the trap reports them
	serial    int
	prior     string

	paths    map[string]reading // since the last record; guarded by the tree's mu
	ever     map[string]reading // since the worker's start; guarded by the tree's mu
	hasLinks bool               // one of them was reached through a link; guarded by the tree's mu
	hadLinks bool               // the same for ever; guarded by the tree's mu

	first map[readPath]term // what each path was in the first record that has it

	sums   map[readPath]term // for sumsOf
	sumsOf *version
}

// noteRead takes a path as a process has written it, and the same without links.
func (t *tree) noteRead(given, real string, how reading) {
	name := t.nameOf(real)
	if strings.TrimPrefix(real, t.top) == t.path {
		name = "."
	}
	if how == readsContent { // it has not opened the file, but asked about it
		how |= readsTime
	}
	if source := sourceOf("/" + name); source != "" {
		t.addRead(source[1:], readsContent)
	} else if name != "" && !strings.Contains("/"+name+"/", "/__pycache__/") {
		t.addRead(name, how)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reads.hasLinks = t.reads.hasLinks || given != real && name+t.nameOf(given) != ""
}

// sourceOf returns the source of an absolute path in a __pycache__, or "". Python has only asked about that.
func sourceOf(file string) string {
	dir, cached, _ := strings.Cut(file, "/__pycache__/")
	if module, _, _ := strings.Cut(cached, "."); strings.HasSuffix(cached, ".pyc") {
		return dir + "/" + module + ".py"
	}
	return ""
}

func (t *tree) addRead(name string, how reading) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.reads.isWatched {
		t.reads.paths[name] |= how
		t.reads.ever[name] |= how
	}
}

// noteOpenReads notes the files that a worker can read without opening them again, such as a database.
func (t *tree) noteOpenReads(pid int) {
	handles, _ := t.handles(pid)
	for _, h := range handles {
		if !h.onlyWrites {
			t.addRead(h.name, readsContent)
		}
	}
}

// describeReads returns the record for a call, before its changes count as the worker's own. With isLast, the attempt is
// sure to be the one whose record the task keeps.
func (t *tree) describeReads(u *Use, w *changesWriter, isLast bool) string {
	r, changes := &t.reads, w.entries
	t.mu.Lock()
	paths, hasLinks, isKnown := maps.Clone(r.paths), r.hasLinks, r.isWatched && !t.isBlind
	if isLast {
		r.paths, r.hasLinks, r.hadLinks = map[string]reading{}, false, r.hadLinks || r.hasLinks
	}
	t.mu.Unlock()
	if hasLinks {
		t.eachKnown(func(name string) {
			if e := t.lookup(name); e != nil && e.kind == kindLink {
				paths[name] |= readsContent
			}
		})
	}
	for name := range paths {
		if name != "." && !t.lookup(name).isFolder() {
			paths[name] &= readsName | readsContent | readsTime
		}
	}
	if !isKnown || u.task.Saved != nil { // another worker has made the checkpoint
		paths = map[string]reading{".": readsAll}
	}
	paths["."] &= readsList | readsAll
	for name := range changes { // whether a call finds the folder for its output or makes it is a matter of timing
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			paths[dir] &= readsList | readsAll
		}
	}
	record := readsRecord{Tree: t.id, Serial: r.serial + 1, Prior: r.prior, Times: true, Grown: map[string][2]term{}}
	room := maxReads / 4
	for _, name := range w.order {
		if w.marks[name]&^altered == appended && room > 0 {
			record.Grown[name] = [2]term{t.lookup(name).term(readsContent), changes[name].term(readsContent)}
			room -= len(name) + 2*termCost
		}
	}
	paths = coarsen(paths, func(name string) bool { return t.lookup(name) != nil || changes[name] != nil })
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		for how := readsName; how <= readsAll; how <<= 1 {
			if p := (readPath{Path: name, How: paths[name] & how}); p.How != 0 {
				if p.Was = t.termAt(p); t.lookup(name) == nil {
					p.Left = changes[name].term(readsContent)
				} else if how == readsContent && paths[name]&readsTime != 0 {
					p.Time = t.lookup(name).mtime
				}
				record.Paths = append(record.Paths, p)
				if _, ok := r.first[readPath{Path: name, How: how}]; !ok {
					r.first[readPath{Path: name, How: how}] = p.Was
				}
			}
		}
	}
	if isLast && len(record.Paths)+len(changes) > 0 {
		r.serial, r.prior = record.Serial, u.task.ID()
	}
	text, _ := json.Marshal(record) // cannot fail
	return string(text)
}

// hasReadOld reports whether a worker has read something that is different now. The records of its next start would
// name the new content, although the worker may answer from the old one.
func (t *tree) hasReadOld() bool {
	for p, was := range t.reads.first {
		if t.reads.isWatched && t.termAt(p) != was {
			return true
		}
	}
	return false
}

// coarsen replaces the deepest paths with their folders, until all fit into a record.
func coarsen(paths map[string]reading, hasTerm func(name string) bool) map[string]reading {
	for {
		size, depth := 0, 0
		for name, how := range paths {
			cost := len(name) + readCost
			if hasTerm(name) {
				cost += termCost
				size += timeCost * bits.OnesCount8(uint8(how&readsTime))
			}
			size, depth = size+cost*bits.OnesCount8(uint8(how&^readsTime)), max(depth, strings.Count(name, "/"))
			if !utf8.ValidString(name) { // JSON cannot have it
				size += maxReads
			}
		}
		if size <= maxReads {
			return paths
		}
		fewer := map[string]reading{}
		for name, how := range paths {
			if strings.Count(name, "/") < depth {
				fewer[name] |= how
			} else if how != 0 {
				fewer[path.Dir(name)] |= readsAll
			}
		}
		paths = fewer
	}
}

// termAt returns what stands for the part of the tree that a call has read.
func (t *tree) termAt(p readPath) term {
	if p.How < readsList {
		return t.lookup(p.Path).term(p.How)
	}
	if t.reads.sumsOf != t.version {
		t.reads.sums, t.reads.sumsOf = map[readPath]term{}, t.version
	}
	sum, isKnown := t.reads.sums[p]
	if !isKnown {
		for e := range t.version.entries() {
			if (p.Path == "." || isInside(e.path, p.Path)) && (p.How == readsAll || path.Dir(e.path) == p.Path) {
				sum.add(e.term(p.How))
			}
		}
		t.reads.sums[p] = sum
	}
	return sum
}

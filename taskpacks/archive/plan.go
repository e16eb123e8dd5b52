package archive

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// header describes an entry of an archive.
type header struct {
	name    string
	dir     bool
	mode    fs.FileMode // permissions only
	size    int64
	problem string // why the entry is refused, as the rest of a sentence; "" for files and folders
	link    string // where a link in a tar file leads, from the link's folder
}

// entry is an entry that passed all checks.
type entry struct {
	header
	path string // where to write it, relative to the target, with slashes; "" skips the entry
}

// plan lists what to unpack. It checks all entries before the first one is written.
type plan struct {
	limits  Limits
	bytes   int64 // how many more bytes the archive may contain
	entries []entry
	seen    map[string]seenPath // all files and folders by case-folded path, including folders without an entry
}

// seenPath is a path that an earlier entry uses.
type seenPath struct {
	path string
	dir  bool
}

// newPlan returns a plan for files with up to this many bytes in total.
func newPlan(l Limits, bytes int64) *plan {
	return &plan{limits: l, bytes: bytes, seen: make(map[string]seenPath)}
}

// add checks an entry and adds it to the plan.
func (p *plan) add(h header) error {
	refuse := func(reason string) error { return &Error{Entry: h.name, Reason: reason} }
	if len(p.entries) == p.limits.Files {
		return tooMany(p.limits.Files)
	}
	e := entry{header: h}
	name := strings.TrimPrefix(h.name, "./")
	if h.dir {
		name = strings.TrimSuffix(name, "/")
	}
	switch {
	case h.dir && (name == "" || name == "."): // "./", the folder itself
	case p.pathProblem(name) != "":
		return refuse(p.pathProblem(name))
	case name == macFolder || strings.HasPrefix(name, macFolder+"/"):
	case h.problem != "":
		return refuse(h.problem)
	case h.size < 0 || h.size > p.bytes:
		return refuse(fmt.Sprintf("makes the archive too large: it has %d bytes, but only %d are left", h.size, p.bytes))
	default:
		p.bytes -= h.size
		e.path = name
		if err := p.addPath(name, h.dir); err != nil {
			return err
		}
	}
	p.entries = append(p.entries, e)
	return nil
}

// macFolder contains files that macOS adds to archives and only macOS needs.
const macFolder = "__MACOSX"

// addPath records the path of a file or folder, and those of its parents.
func (p *plan) addPath(name string, dir bool) error {
	key := Fold(name)
	earlier, taken := p.seen[key]
	switch {
	case !taken && len(p.seen) == p.limits.Files:
		return tooMany(p.limits.Files)
	case !taken:
		p.seen[key] = seenPath{path: name, dir: dir}
		if above := path.Dir(name); above != "." {
			return p.addPath(above, true)
		}
		return nil
	case earlier.path != name:
		return &Error{Entry: name, Reason: fmt.Sprintf("differs from %q only in upper and lower case, "+
			"which some disks do not distinguish", earlier.path)}
	case earlier.dir != dir:
		return &Error{Entry: name, Reason: "is both a file and a folder"}
	case !dir:
		return &Error{Entry: name, Reason: "appears twice"}
	}
	return nil
}

// Fold returns the same text for names that differ only in upper and lower case. An archive cannot have both.
func Fold(name string) string { return strings.ToLower(strings.ToUpper(name)) }

func tooMany(limit int) error {
	return &Error{Reason: fmt.Sprintf("has more than %d files and folders", limit)}
}

// finish checks the whole plan. If there is a top folder, finish removes it from all paths and
// returns its name.
func (p *plan) finish() (root string, err error) {
	if !p.hasFile() {
		return "", &Error{Reason: "has no files"}
	}
	root = p.common()
	if root == "" {
		return "", nil
	}
	for i := range p.entries {
		e := &p.entries[i]
		e.path = strings.TrimPrefix(strings.TrimPrefix(e.path, root), "/")
	}
	return root, nil
}

func (p *plan) hasFile() bool {
	return slices.ContainsFunc(p.entries, func(e entry) bool { return e.path != "" && !e.dir })
}

// common returns the name of the top folder if everything is inside it, or "".
func (p *plan) common() string {
	common := ""
	for _, at := range p.seen {
		first, _, below := strings.Cut(at.path, "/")
		switch {
		case !below && !at.dir:
			return ""
		case common != "" && common != first:
			return ""
		}
		common = first
	}
	return common
}

// PathProblem returns why an archive cannot have this path, as the rest of a sentence, or "".
func PathProblem(path string) string { return newPlan(Limits{}.withDefaults(), 0).pathProblem(path) }

// pathProblem returns why a path is refused, as the rest of a sentence, or "". It accepts only
// paths that mean the same on every system.
func (p *plan) pathProblem(name string) string {
	const maxElement = 255 // limit of most file systems
	switch {
	case name == "":
		return "has no name"
	case len(name) > p.limits.Path:
		return fmt.Sprintf("has a path of %d bytes, but the limit is %d", len(name), p.limits.Path)
	case !utf8.ValidString(name):
		return "has a path that is not UTF-8"
	case strings.ContainsFunc(name, unicode.IsControl):
		return "has a control character in its path"
	case strings.Contains(name, `\`):
		return `has a \ in its path: use /`
	case name[0] == '/':
		return "has an absolute path"
	case len(name) > 1 && name[1] == ':':
		return "has a drive letter in its path"
	case strings.Count(name, "/") > p.limits.Depth:
		return fmt.Sprintf("is more than %d folders deep", p.limits.Depth)
	}
	for element := range strings.SplitSeq(name, "/") {
		switch {
		case element == "..":
			return "leads out of the pack's folder"
		case element == "" || element == ".":
			return "has an empty folder name or a . in its path"
		case len(element) > maxElement:
			return fmt.Sprintf("has a name of %d bytes, but the limit is %d", len(element), maxElement)
		}
	}
	return ""
}

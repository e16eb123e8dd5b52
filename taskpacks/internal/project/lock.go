package project

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/internal/pep440"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/textfile"
)

const (
	pipenvFile    = "Pipfile"
	pipenvLock    = "Pipfile.lock"
	maxPipenvLock = 4 << 20 // bytes
	maxEntries    = 100     // of one package in a lock file
)

// findWorkspace sets d.top and d.up if the project is a member of a uv workspace.
func (d *dependencies) findWorkspace() error {
	dir := filepath.Dir(d.root)
	for dir != filepath.Dir(dir) && !exists(filepath.Join(dir, pyprojectFile)) { // uv looks no further
		dir = filepath.Dir(dir)
	}
	top, _, err := readPyproject(dir)
	member, _ := filepath.Rel(dir, d.root)
	lists := func(key string) bool {
		return slices.ContainsFunc(listOf(at[any](top.Tool.UV, "workspace", key)), func(item any) bool {
			above, _, isDeep := strings.Cut(path.Clean(at[string](item)), "**")
			ok, _ := path.Match(path.Clean(at[string](item)), member)
			return ok || isDeep && strings.HasPrefix(member, above)
		})
	}
	if err == nil && lists("members") && !lists("exclude") {
		d.top = top
		d.up, err = filepath.Rel(d.root, dir)
	} else if !errors.Is(err, textfile.ErrLimit) {
		return nil
	}
	return err
}

// readBeside decodes the first of some files at the top of the workspace, even if the pack leaves it out.
func (d *dependencies) readBeside(names ...string) (name string, table map[string]any, err error) {
	for _, name := range names {
		file := filepath.Join(d.root, d.up, name)
		if real, err := filepath.EvalSymlinks(file); err == nil && (d.options.Local || d.has(name)) {
			file = real
		}
		data, err := readRegular(file)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue
		case err != nil:
		case name != pipenvLock:
			err = tomlfile.Decode(data, &table)
		case len(data) > maxPipenvLock:
			err = textfile.Limitf("the text has more than %d MiB", maxPipenvLock>>20)
		default:
			err = json.Unmarshal(textfile.DecodeASCII(data), &table)
		}
		if err != nil {
			return "", nil, fmt.Errorf("%s: %w", name, err)
		}
		return name, table, nil
	}
	return "", nil, nil
}

// lockFile is the lock file of any tool. The zero value is for a project without one.
type lockFile struct {
	name     string
	packages map[string][]locked // by normalized name
}

// locked is an entry of a lock file.
type locked struct {
	version, marker string
	needs           []string // the names of other packages
	index           string   // its URL, if the file has that
	isLocated       bool     // it comes from a repository, a URL or a path
	path            string   // such as ./lib; ./. is the project itself
	ref, commit     string   // of git: what the project has asked for, and what that was
}

func (d *dependencies) readLock() (lock lockFile, err error) {
	if d.settings.noLock {
		return lock, nil
	}
	name, table, err := d.readBeside(d.locks...)
	entries := slices.Concat(listOf(table["package"]), listOf(table["packages"]))
	requested := normalized(d.pipfile["packages"])
	for name, value := range normalized(table["default"]) { // Pipenv's entries get the form of PDM's
		if entry := at[map[string]any](value); entry != nil {
			entry["name"], entry["revision"], entry["ref"] = name, entry["ref"], at[any](requested[name], "ref")
			delete(entry, "index") // a name, which only some entries have
			entries = append(entries, entry)
		}
	}
	lock = lockFile{name, map[string][]locked{}}
	for _, entry := range entries {
		name := pep508.Normalize(at[string](entry, "name"))
		if lock.packages[name] = append(lock.packages[name], parseLocked(entry)); len(lock.packages[name]) > maxEntries {
			return lock, textfile.Limitf("%s has more than %d entries for one package", lock.name, maxEntries)
		}
	}
	return lock, err
}

// parseLocked reads an entry. Where it tries several keys, they are those of uv, Poetry, PDM and pylock.toml.
func parseLocked(entry any) (p locked) {
	text := func(keys ...string) (first string) {
		for _, key := range keys {
			first = cmp.Or(first, at[string](entry, strings.Split(key, ".")...))
		}
		return first
	}
	p.version, p.marker = strings.TrimPrefix(text("version"), "=="), text("markers", "markers.main", "marker")
	if markers, _ := textsOf(at[any](entry, "resolution-markers")); len(markers) > 0 {
		p.marker = "(" + strings.Join(markers, ") or (") + ")"
	}
	p.ref = text("source.reference", "ref", "vcs.requested-revision")
	p.commit = text("source.resolved_reference", "revision", "vcs.commit-id")
	if git, err := url.Parse(text("source.git")); err == nil && git.Fragment != "" {
		p.ref, p.commit = git.Query().Get("rev")+git.Query().Get("tag")+git.Query().Get("branch"), git.Fragment
	}
	if folder := text("source.editable", "source.directory", "path", "directory.path"); folder != "" {
		p.path = "./" + path.Clean(folder)
	}
	p.isLocated = at[any](entry, "source") != nil && text("source.registry") == "" && text("source.type") != "legacy" ||
		text("git", "hg", "svn", "url", "file", "path", "vcs.type", "directory.path", "archive.url", "archive.path") != ""
	if files := append(listOf(at[any](entry, "wheels")), nil); !p.isLocated {
		p.index = cmp.Or(text("source.registry", "source.url", "index", "sdist.url"), at[string](files[0], "url"))
	}

	p.needs = slices.Collect(maps.Keys(at[map[string]any](entry, "dependencies"))) // Poetry
	items := slices.Clone(listOf(at[any](entry, "dependencies")))
	for _, extra := range at[map[string]any](entry, "optional-dependencies") { // uv lists those in use
		items = append(items, listOf(extra)...)
	}
	for _, item := range items {
		p.needs = append(p.needs, cmp.Or(at[string](item, "name"), requirementOf(at[string](item)).Name))
	}
	return p
}

// needed returns the names of the packages that the requirements lead to, which leaves out the tools of developers.
func (d *dependencies) needed(lock lockFile) []string {
	queue, seen := slices.Collect(maps.Keys(d.direct)), map[string]bool{}
	if lock.name == pipenvLock || lock.name == "pylock.toml" { // these do not say what a package needs
		queue = slices.AppendSeq(queue, maps.Keys(lock.packages))
	}
	for ; len(queue) > 0; queue = queue[1:] {
		isPackage := queue[0] != "" && !strings.HasPrefix(queue[0], "./")
		if name := pep508.Normalize(queue[0]); isPackage && !seen[name] && !isClient(name) {
			seen[name] = true
			for _, p := range lock.packages[name] {
				queue = append(queue, p.needs...)
			}
		}
	}
	return slices.Sorted(maps.Keys(seen))
}

// gitURL splits the URL of a requirement around its revision.
var gitURL = regexp.MustCompile(`^(git\+\w+://[^/]*/[^@#]*)(?:@([^#]*))?(.*)$`)

// pin makes installers choose what the lock file has for a package. It returns an error if they cannot.
func (d *dependencies) pin(name string, lock lockFile) error {
	all, lines := lock.packages[name], d.direct[name]
	isOpen := func(r listed) bool { return r.URL == "" && !strings.Contains(r.Versions, "==") }
	pins := slices.DeleteFunc(slices.Clone(lines), isOpen)
	fits := len(pins) == 0 || all == nil
	for _, r := range pins { // some may be for other platforms, so one that fits is enough
		fits = slices.ContainsFunc(all, func(p locked) bool { return d.agree(r, p) }) || fits
	}
	if !fits {
		return fmt.Errorf("the requirements ask for another version or source of %s than %s has", name, lock.name)
	}
	isSplit := slices.ContainsFunc(all, func(p locked) bool { return p.version != all[0].version })
	for _, p := range all {
		r := pep508.Requirement{Name: name, Versions: "==" + p.version}
		// Installers find a URL in the metadata of the package that needs it, unless that has uv's sources.
		isInMetadata := lines == nil && (lock.name == "poetry.lock" || lock.name == "pdm.lock") &&
			(p.commit == "" || p.ref != "" && strings.HasPrefix(p.commit, p.ref))
		switch {
		case p.isLocated && len(pins) == 0 && !isInMetadata && p.path != "./." && d.direct[p.path] == nil:
			return fmt.Errorf("%s has a source for %s that nodes cannot follow", lock.name, name)
		case p.isLocated || p.version == "" || isSplit && len(pins) > 0:
			continue
		case isSplit && (p.marker == "" || strings.Contains(p.marker, "extra") || strings.Contains(p.marker, "groups")):
			return fmt.Errorf("%s has several versions of %s, and nodes cannot tell which one is theirs", lock.name, name)
		case isSplit:
			r.Marker = p.marker
		}
		d.constraints = append(d.constraints, r.String())
	}
	return nil
}

// agree reports whether an entry is what a line with a version or a URL asks for. A line for git then gets the commit.
func (d *dependencies) agree(r listed, p locked) bool {
	if r.URL == "" {
		matches, err := pep440.Matches(p.version, r.Versions)
		return !p.isLocated && (matches || err != nil)
	}
	git := gitURL.FindStringSubmatch(r.URL)
	if git == nil || p.commit == "" {
		return p.isLocated && p.commit == ""
	}
	if git[2] != p.ref && !strings.HasPrefix(p.commit, git[2]) {
		return false
	}
	d.lines[r.line] = strings.Replace(d.lines[r.line], r.URL, git[1]+"@"+p.commit+git[3], 1)
	return true
}
